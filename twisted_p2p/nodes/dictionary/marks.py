"""Marks: 12-byte summaries of writes, with which a peer checks whether a copy has them without knowing their values."""

from __future__ import annotations

import heapq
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
    """Return up to `count` marks: the oldest, which logs lose first, and the newest, which outdated copies lack."""
    if len(marks) <= count:
        return marks
    oldest = heapq.nsmallest(count // 2, marks, key=marks.__getitem__)
    newest = heapq.nlargest(count - count // 2, marks, key=marks.__getitem__)
    return {checksum: marks[checksum] for checksum in (*oldest, *newest)}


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
