"""Measures how deeply a line is nested, so that all decoders agree on which lines are too deep."""

from itertools import accumulate

FRAME_DEPTH, BUNDLE_DEPTH = 500, 1_500
"""The maximum nesting depth of arrays and objects in a frame, and in a bundle.

Python's own limit depends on the size of the thread's stack, but all peers must accept the same frames. A level takes
up to 470 bytes, so a stack of 1 MiB holds 2,200. A lower limit would require more bundles to be scanned.
"""
_SHALLOW_DEPTH = 8
_BRACKETS, _OTHER_BYTES = bytes.maketrans(b"{}", b"[]"), bytes({*range(256)} - {*b'[]{}"'})
_STEPS = {ord("["): 1, ord("]"): -1}


def exceeds_depth(text: bytes, max_depth: int) -> bool:
    """Return whether arrays and objects are nested deeper than `max_depth`, up to the point where the JSON is invalid.

    Most lines have few brackets, or none outside their strings. Those cases are detected at almost no cost.
    """
    if len(text) <= 2 * max_depth:
        return False
    # `count` examines each byte, so `find` is much faster for the few brackets of a bundle of large messages.
    few = max(_SHALLOW_DEPTH, min(max_depth // 2, len(text) // 4_096))
    if not (_has_many(text, b"[", few) or _has_many(text, b"{", few)):
        return False
    if text.count(b"[") + text.count(b"{") <= max_depth:
        return False
    if b"\\" in text:
        text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    brackets = b"".join(text.translate(_BRACKETS, _OTHER_BYTES).replace(b'""', b"").split(b'"')[::2])
    for _ in range(_SHALLOW_DEPTH):
        brackets = brackets.replace(b"[]", b"")
    return max(accumulate(map(_STEPS.__getitem__, brackets)), default=0) + _SHALLOW_DEPTH > max_depth


def _has_many(text: bytes, mark: bytes, count: int) -> bool:
    offset = -1
    for _ in range(count):
        offset = text.find(mark, offset + 1)
        if offset < 0:
            return False
    return True
