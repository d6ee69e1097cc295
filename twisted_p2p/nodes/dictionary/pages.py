"""Pages of a dictionary, as two peers exchange them."""

from __future__ import annotations

import base64
import re
import sys
import zlib
from typing import Annotated, Any

import msgspec

from twisted_p2p.nodes.dictionary.entries import LAST, Entry

KEY_MAX, VALUE_MAX = 1_024, 65_536
"""Bytes that a key may have as UTF-8, and a value as JSON."""
PAGE_MAX = 180_000
"""Bytes of a page before it is packed. In Base64 they are at most 240,000, for which an answer has room."""
ROW_BYTES = 32
"""Bytes of a row besides its key and value."""

Rows = list[tuple[str, Entry]]
_encode, _decode = msgspec.json.encode, msgspec.json.decode


class _Row(msgspec.Struct, array_like=True):
    """An entry. `writer` is its place in the list of the page. Later versions may add fields behind these."""

    key: str
    stamp: int
    writer: Annotated[int, msgspec.Meta(ge=0)]
    value: Any = msgspec.UNSET


class _Page(msgspec.Struct, array_like=True):
    writers: list[str]
    rows: list[_Row]


_read = msgspec.json.Decoder(_Page).decode


def canonical(value: Any) -> bytes:
    """A value as JSON: the same bytes at every peer. Raises ValueError if there are none."""
    try:
        return _encode(value)
    except RecursionError:
        raise ValueError("That is nested too deeply.") from None


def check(key: object, stamp: object, value: bytes) -> str:
    """Check what another peer has written, and return its key. Raises ValueError."""
    if type(key) is not str or not 0 < len(key.encode()) <= KEY_MAX:
        raise ValueError("That is no key.")
    if type(stamp) is not int or not 0 <= stamp <= LAST or len(value) > VALUE_MAX:
        raise ValueError("That is no entry.")
    return key


class Packer:
    """Collects entries for a page, until it has `limit` bytes."""

    def __init__(self, limit: int = PAGE_MAX) -> None:
        self._limit = min(limit, PAGE_MAX)
        self._writers: dict[str, int] = {}
        self._rows: list[list[Any]] = []
        self._size = 0

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, key: str, entry: Entry) -> bool:
        """Add an entry. Returns whether there was room for it; there always is for the first one."""
        size = len(_encode(key)) + len(entry.value) + ROW_BYTES + (entry.writer not in self._writers) * 67
        if self._rows and self._size + size > self._limit:
            return False
        self._size += size
        row = [key, entry.stamp, self._writers.setdefault(entry.writer, len(self._writers))]
        self._rows.append([*row, msgspec.Raw(entry.value)] if entry.value else row)
        return True

    def pack(self) -> str:
        """The page as text."""
        return base64.b64encode(zlib.compress(_encode([[*self._writers], self._rows]), 1)).decode()


def unpack(text: object) -> Rows:
    """The entries of a page. Raises ValueError if it is none."""
    if not isinstance(text, str):
        raise ValueError("That is no page.")
    try:
        page = _read(zlib.decompressobj().decompress(base64.b64decode(text), PAGE_MAX + VALUE_MAX))
        if not all(re.fullmatch("[0-9a-f]{64}", writer) for writer in page.writers):
            raise ValueError("That is no peer.")
        writers, rows = [sys.intern(writer) for writer in page.writers], Rows()
        for row in page.rows:
            value = b"" if row.value is msgspec.UNSET else canonical(row.value)
            rows.append((check(row.key, row.stamp, value), Entry(row.stamp, writers[row.writer], value)))
    except (zlib.error, IndexError, RecursionError) as error:
        raise ValueError(f"That is no page: {error}") from None
    return rows
