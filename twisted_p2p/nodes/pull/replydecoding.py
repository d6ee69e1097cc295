"""Decodes replies into types with bounded size, nesting and numbers."""

from __future__ import annotations

import zlib
from itertools import accumulate
from typing import Annotated, Any

import msgspec

from twisted_p2p.nodes.jsonvalues import MAX_NESTING_DEPTH
from twisted_p2p.nodes.pull.sourcefailures import BadReply

REPLY_MAX = 262_144
"""The default limit for the size of a reply, in bytes."""
DEPTH_MAX = MAX_NESTING_DEPTH + 8
"""The nesting limit of a reply: that of an application's value, plus room for the structure around it."""
COUNT_MAX = 2**53 - 1

Count = Annotated[int, msgspec.Meta(ge=0, le=COUNT_MAX)]
PeerId = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}\\Z")]

_NOT_BRACKETS = bytes(byte for byte in range(256) if byte not in b"[]{}")


def is_deeper_than(data: bytes, depth: int) -> bool:
    """Return whether a JSON text nests more than `depth` lists and objects. Takes linear time, without recursion."""
    if data.count(b"[") + data.count(b"{") <= depth:
        return False
    outside_strings = b"".join(data.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    steps = (1 if byte in b"[{" else -1 for byte in outside_strings.translate(None, _NOT_BRACKETS))
    return max(accumulate(steps), default=0) > depth


def decode(data: bytes, reply_type: Any, max_bytes: int = REPLY_MAX, depth: int = DEPTH_MAX) -> Any:
    """Decode JSON as a msgspec type. Raises BadReply."""
    if len(data) > max_bytes:
        raise BadReply(f"invalid reply: {len(data):,} bytes, over the limit of {max_bytes:,}")
    if is_deeper_than(data, depth):
        raise BadReply(f"invalid reply: nested more than {depth} levels deep")
    try:
        return msgspec.json.decode(data, type=reply_type)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadReply(f"invalid reply: {error}") from None


def decompress(packed: bytes, max_bytes: int) -> bytes:
    """Decompress a whole zlib stream of at most `max_bytes`. Raises BadReply."""
    reader = zlib.decompressobj()
    try:
        data = reader.decompress(packed, max_bytes)
    except zlib.error as error:
        raise BadReply(f"invalid reply: {error}") from None
    if not reader.eof:
        raise BadReply(f"invalid reply: the compressed data is truncated, or expands to over {max_bytes:,} bytes")
    return data
