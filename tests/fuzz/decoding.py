"""Fuzzes frame decoding, against Python's JSON parser and against a round trip through the encoder."""

import json

import msgspec

from tests.fuzz.sizes import memory
from twisted_p2p.core import wire

FACTOR, CONSTANT = 24, 4096
"""The memory limit for a decoded frame: bytes per byte of its line, plus a constant."""


def fuzz_decoding(data: bytes) -> None:
    """Check that a line decodes to a frame, is ignored, or raises BadFrame."""
    line = data.removesuffix(b"\r")
    if not line or b"\n" in line:
        return
    try:
        frame = wire.decode(line)
    except wire.BadFrame:
        return
    if frame is None:
        check_ignored(line)
        return
    size = memory(frame)
    assert size <= FACTOR * len(line) + CONSTANT, f"{size} bytes from {len(line)}"
    if isinstance(frame, wire.Broadcast):
        check_bundle(frame, line)
    else:
        check_frame(frame, line)


def check_ignored(line: bytes) -> None:
    """Assert that an ignored line has an unknown title."""
    title = msgspec.json.decode(line, type=dict[str, msgspec.Raw])["title"]
    assert msgspec.json.decode(title) not in wire.TITLES, line


def check_frame(frame: wire.Frame, line: bytes) -> None:
    """Assert that the frame agrees with Python's JSON parser, and survives a round trip."""
    again = wire.encode(frame)
    assert b"\n" not in again
    assert wire.decode(again) == frame
    assert wire.encode(wire.decode(again)) == again  # type: ignore[arg-type]
    # The decoder checks the encoding of neither an unknown field nor an application's value, which is decoded later.
    theirs, ours = (json.loads(each.decode(errors="surrogateescape")) for each in (line, again))
    assert theirs["title"] == ours["title"]
    for name, value in ours.items():
        if name in theirs:
            _same(theirs[name], value)


def _same(theirs: object, ours: object) -> None:
    """Assert that both parsers agree on the fields that the frame decoder does not ignore."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for name, value in ours.items():
            if name in theirs:
                _same(theirs[name], value)
    elif isinstance(ours, list) and isinstance(theirs, list):
        assert len(ours) == len(theirs)
        for one, other in zip(theirs, ours, strict=True):
            _same(one, other)
    elif isinstance(ours, float) and isinstance(theirs, int):
        # In a float field, an integer is read as the nearest float.
        assert float(theirs) == ours, (theirs, ours)
    else:
        assert theirs == ours, (theirs, ours)


def check_bundle(frame: wire.Broadcast, line: bytes) -> None:
    """Assert that the bundle is canonically encoded, and decodes to the same values again."""
    messages = bytes(frame.messages)
    assert line == wire.bundle_line(frame.origin, frame.epoch, frame.seq, frame.sig, messages)
    again = wire.read_bundle(line)
    assert (again.stream, again.seq, again.sig) == (frame.stream, frame.seq, frame.sig)
    assert bytes(again.messages) == (b"null" if isinstance(frame, wire.Unreadable) else messages)
