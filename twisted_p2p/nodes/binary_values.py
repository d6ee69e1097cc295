"""Encodes bytes as a marked base64 string, and decodes the values of direct messages, requests and responses.

Released peers re-encode the polls that they forward, and preserve only the text of each value. The mark is therefore
part of that text: the first character of the string is written as an escape, which every JSON parser accepts.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec

UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The exceptions for a value that cannot be decoded."""
MARK_PREFIX = b'"\\u00'
MARK_OVERHEAD = len(b'"\\u0041"') - 1
"""The bytes that a marked string needs in addition to its base64 text."""
_EMPTY = b'"\\u003d"'
"""Empty bytes have no character to escape, so they are written as "=", which is only padding."""
_match_mark = re.compile(rb'"\\u00(?:2[bf]|3[0-9]|[46][1-9a-f]|[57][0-9a])').match
_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder().decode
_decode_bytes = msgspec.json.Decoder(bytes).decode


def base64_capacity(room: int) -> int:
    """Return the most bytes whose base64 text fits in `room` characters."""
    return max(room, 0) // 4 * 3


def encode_marked(data: bytes) -> bytes:
    """Encode bytes as a JSON string that `decode_value` restores."""
    text = _encode(data)
    return b"".join([MARK_PREFIX, b"%02x" % text[1], memoryview(text)[2:]]) if data else _EMPTY


def decode_value(json: bytes) -> Any:
    """Decode JSON, and return bytes for a marked string. Raises one of UNREADABLE, also for invalid base64."""
    if not json.startswith(MARK_PREFIX):
        return _decode(json)
    if json == _EMPTY:
        return b""
    return _decode_bytes(json) if _match_mark(json) else _decode(json)
