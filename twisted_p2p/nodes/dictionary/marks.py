"""Marks: 12-byte summaries of writes, with which a peer checks whether a copy has them without knowing their values."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable

from twisted_p2p.nodes.dictionary.lww_map import PARTS, LwwMap

Marks = dict[int, int]
"""The timestamp of each key's latest write, by the CRC-32 of the key."""
SENT_MARKS = 16
"""The number of marks in one field of a reply."""
_MARK = struct.Struct(">IQ")
SENT_MARKS_BYTES = SENT_MARKS * _MARK.size


def add_marks(marks: Marks, writes: Iterable[tuple[str, int]]) -> None:
    """Add a mark for each key and timestamp, unless the key has a later one."""
    for key, stamp in writes:
        checksum = zlib.crc32(key.encode())
        marks[checksum] = max(stamp, marks.get(checksum, 0))


def sample_marks(marks: Marks, count: int = SENT_MARKS) -> Marks:
    """Return up to `count` marks, which must be at least 2.

    A quarter are the oldest, which logs lose first, and a quarter the newest, which outdated copies lack. The rest are
    spread evenly between them.
    """
    if len(marks) <= count:
        return marks
    ordered, ends = sorted(marks, key=marks.__getitem__), max(1, count // 4)
    middle, spread = ordered[ends:-ends], count - 2 * ends
    chosen = [middle[(2 * step + 1) * len(middle) // (2 * spread)] for step in range(spread)]
    return {checksum: marks[checksum] for checksum in (*ordered[:ends], *chosen, *ordered[-ends:])}


def marks_of(entries: LwwMap, except_writer: str = "") -> Marks:
    """Return the marks of a copy's entries."""
    marks: Marks = {}
    for part in entries.parts:
        add_marks(marks, ((key, entry.stamp) for key, entry in part.copy().items() if entry.writer != except_writer))
    return marks


def missing_marks(marks: Marks, entries: LwwMap) -> Marks:
    """Return the marks for which a copy has neither the write nor a later one."""
    held: Marks = {}
    for number in {checksum % PARTS for checksum in marks}:
        add_marks(held, ((key, entry.stamp) for key, entry in entries.parts[number].copy().items()))
    return {checksum: stamp for checksum, stamp in marks.items() if held.get(checksum, -1) < stamp}


def pack_marks(marks: Marks) -> bytes:
    """Encode marks for the wire or the store."""
    return b"".join(_MARK.pack(*mark) for mark in marks.items())


def unpack_marks(packed: bytes) -> Marks:
    """Decode the result of `pack_marks`. An incomplete last mark is ignored."""
    return dict(_MARK.iter_unpack(packed[: len(packed) - len(packed) % _MARK.size]))
