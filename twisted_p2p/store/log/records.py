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
from twisted_p2p.store.log.holdings import StreamRow

Entry = tuple[int, int, int, int, float, bool, int | None, int | None]
"""A log entry: number, stream id, seq, last seq of a gap (or 0), arrival time, replayed flag, and the checksum and
length of its line. The last two are None for a gap.
"""
Peer = tuple[bytes, bytes | None, float]
"""A stored peer: its signed record, a claim about it, and the time of its last change."""

_HEAD = struct.Struct("<4sIII")
_MARK = b"\xf1p2\xf1"


class Turn(msgspec.Struct, array_like=True):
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
    entries: Sequence[Entry] = ()
    streams: Sequence[StreamRow] = ()
    peers: dict[str, Peer | None] = {}
    values: dict[str, int | None] = {}
    withdrawn: Sequence[tuple[int, int]] = ()
    is_all: bool = False
    forgotten: Sequence[int] = ()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Turn).decode


def sum_of(line: bytes) -> int:
    """Return the CRC-32 that is stored with a line to detect disk corruption."""
    return zlib.crc32(line)


def is_whole(line: Any, known: int | None) -> bool:
    """Return whether a line matches its checksum. A line from an older version has none, and must parse as a bundle."""
    if not line or not isinstance(line, bytes):
        return False
    if known is not None:
        return sum_of(line) == known
    try:
        read_bundle(line)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return False
    return True


def packed(turn: Turn, lines: Sequence[bytes]) -> tuple[bytes, int]:
    """Return the encoded record, and the offset of its first line."""
    said = _encode(turn)
    head = _HEAD.pack(_MARK, len(said), zlib.crc32(said), sum(map(len, lines)))
    return b"".join((head, said, *lines)), len(head) + len(said)


class Record(msgspec.Struct):
    """A record that was read from a segment.

    Args:
        begin, end: The offsets of its lines.
        damaged: The numbers of the entries whose lines have a wrong checksum.
    """

    turn: Turn
    begin: int
    end: int
    damaged: set[int]


def records(data: bytes) -> Iterator[Record | None]:
    """Yield the records in segment data. None marks a damaged region that is followed by a valid record."""
    at = 0
    while at < len(data):
        found = _record(data, at)
        if found is None:
            at = data.find(_MARK, at + 1)
            while at >= 0 and (found := _record(data, at)) is None:
                at = data.find(_MARK, at + 1)
            if found is None:
                return
            yield None
        yield found
        at = found.end


def _record(data: bytes, at: int) -> Record | None:
    """Return the record at offset `at`, or None if it is truncated or its header or changes are invalid."""
    if at + _HEAD.size > len(data):
        return None
    mark, length, known, rest = _HEAD.unpack_from(data, at)
    begin = at + _HEAD.size + length
    said = data[at + _HEAD.size : begin]
    if mark != _MARK or begin + rest > len(data) or zlib.crc32(said) != known:
        return None
    try:
        turn = _decode(said)
    except msgspec.MsgspecError:
        return None
    place, damaged = begin, set[int]()
    for number, *_, known_line, size in turn.entries:
        if size is not None:
            if sum_of(data[place : place + size]) != known_line:
                damaged.add(number)
            place += size
    return Record(turn, begin, begin + rest, damaged) if place == begin + rest else None
