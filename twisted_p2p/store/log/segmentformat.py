"""The record format of a segment: a header, the changes of one turn, and its lines verbatim.

The header holds a magic number, the length and checksum of the changes, and the total length of the lines. The magic
number is invalid UTF-8, so it occurs in no line, and a reader can resynchronise after a damaged record.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from twisted_p2p.core.wire import read_bundle
from twisted_p2p.store.log.streamtotals import StreamRow

EntryRow = tuple[int, int, int, int, float, bool, int | None, int | None]
"""A log entry: number, stream id, seq, last seq of a gap (or 0), arrival time, replayed flag, and the checksum and
length of its line. The last two are None for a gap.
"""
StoredPeer = tuple[bytes, bytes | None, float]
"""A stored peer: its signed record, a claim about it, and the time of its last change."""

_HEADER = struct.Struct("<4sIII")
_MAGIC = b"\xf1p2\xf1"


class TurnChanges(msgspec.Struct, array_like=True):
    """The changes of one turn. Streams, peers, values and totals are absolute, so the newest record wins.

    Args:
        number: The turn number. Turns are numbered consecutively.
        is_part: The record counts only if the index has committed the turn too, because it changed older entries.
        totals: The fields of `LogTotals`.
        entries: The appended entries, in the order of their lines.
        withdrawn: Stream ids, each with the first withdrawn seq.
        is_all: The record is a full snapshot of the streams and values, like the first record of each segment.
        forgotten: The ids of forgotten streams.
    """

    number: int
    is_part: bool
    totals: tuple[int, int, int, int]
    entries: Sequence[EntryRow] = ()
    streams: Sequence[StreamRow] = ()
    peers: dict[str, StoredPeer | None] = {}
    values: dict[str, int | None] = {}
    withdrawn: Sequence[tuple[int, int]] = ()
    is_all: bool = False
    forgotten: Sequence[int] = ()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(TurnChanges).decode


def line_checksum(line: bytes) -> int:
    """Return the CRC-32 that is stored with a line to detect disk corruption."""
    return zlib.crc32(line)


def is_line_intact(line: Any, checksum: int | None) -> bool:
    """Return whether a line matches its checksum. A line from an older version has none, and must parse as a bundle."""
    if not line or not isinstance(line, bytes):
        return False
    if checksum is not None:
        return line_checksum(line) == checksum
    try:
        read_bundle(line)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return False
    return True


def encode_record(turn: TurnChanges, lines: Sequence[bytes]) -> tuple[bytes, int]:
    """Return the encoded record, and the offset of its first line."""
    changes = _encode(turn)
    header = _HEADER.pack(_MAGIC, len(changes), zlib.crc32(changes), sum(map(len, lines)))
    return b"".join((header, changes, *lines)), len(header) + len(changes)


class SegmentRecord(msgspec.Struct):
    """A record that was read from a segment.

    Args:
        begin, end: The offsets of its lines.
        damaged: The numbers of the entries whose lines have a wrong checksum.
    """

    turn: TurnChanges
    begin: int
    end: int
    damaged: set[int]


def parse_records(data: bytes) -> Iterator[SegmentRecord | None]:
    """Yield the records in segment data. None marks a damaged region that is followed by a valid record."""
    at = 0
    while at < len(data):
        found = _parse_record(data, at)
        if found is None:
            at = data.find(_MAGIC, at + 1)
            while at >= 0 and (found := _parse_record(data, at)) is None:
                at = data.find(_MAGIC, at + 1)
            if found is None:
                return
            yield None
        yield found
        at = found.end


def _parse_record(data: bytes, at: int) -> SegmentRecord | None:
    """Return the record at offset `at`, or None if it is truncated or its header or changes are invalid."""
    if at + _HEADER.size > len(data):
        return None
    magic, length, checksum, rest = _HEADER.unpack_from(data, at)
    begin = at + _HEADER.size + length
    changes = data[at + _HEADER.size : begin]
    if magic != _MAGIC or begin + rest > len(data) or zlib.crc32(changes) != checksum:
        return None
    try:
        turn = _decode(changes)
    except msgspec.MsgspecError:
        return None
    offset, damaged = begin, set[int]()
    for number, *_, expected_checksum, size in turn.entries:
        if size is not None:
            if line_checksum(data[offset : offset + size]) != expected_checksum:
                damaged.add(number)
            offset += size
    return SegmentRecord(turn, begin, begin + rest, damaged) if offset == begin + rest else None
