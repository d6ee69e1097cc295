"""Marks: 12-byte summaries of writes, with which a peer checks whether a copy has them without knowing their values."""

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


def marks_for(writes: Iterable[tuple[str, int]]) -> Marks:
    """Return the marks for keys and timestamps: of each key, the latest."""
    marks: Marks = {}
    for key, stamp in writes:
        checksum = zlib.crc32(key.encode())
        marks[checksum] = max(stamp, marks.get(checksum, 0))
    return marks


def merge_marks(marks: Marks, others: Marks) -> None:
    """Add other marks, unless their key has a later one."""
    for checksum, stamp in others.items():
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
    items = (item for part in entries.parts for item in part.copy().items())
    return marks_for((key, entry.stamp) for key, entry in items if entry.writer != except_writer)


def missing_marks(marks: Marks, entries: LwwMap) -> Marks:
    """Return the marks for which a copy has neither the write nor a later one."""
    parts = (entries.parts[number].copy() for number in {checksum % PARTS for checksum in marks})
    held = marks_for((key, entry.stamp) for part in parts for key, entry in part.items())
    return {checksum: stamp for checksum, stamp in marks.items() if held.get(checksum, -1) < stamp}


def pack_marks(marks: Marks) -> bytes:
    """Encode marks for the wire or the store."""
    return b"".join(_MARK.pack(*mark) for mark in marks.items())


def unpack_marks(packed: bytes) -> Marks:
    """Decode the result of `pack_marks`. An incomplete last mark is ignored."""
    return dict(_MARK.iter_unpack(packed[: len(packed) - len(packed) % _MARK.size]))
