"""Encodes and decodes the pages of entries that peers exchange."""

import base64
import re
import sys
import zlib
from typing import Annotated, Any

import msgspec

from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.wire import compact
from twisted_p2p.core.wire.deflated import ZLIB_LEVEL
from twisted_p2p.nodes.dictionary.lww_map import MAX_STAMP, Entry

KEY_MAX, VALUE_MAX = 1_024, 65_536
"""The maximum size in bytes of a key as UTF-8, and of a value as JSON."""
PAGE_MAX = 180_000
"""The maximum size of a page before compression. In Base64 this is at most 240,000 bytes, which fits in a response."""
MESSAGE_MIN = 131_072
"""The smallest `message_max` with which peers can exchange all entries."""
ROW_BYTES = 32
"""The size of a row in addition to its key and value, in bytes."""

Rows = list[tuple[str, Entry]]
_encode = msgspec.json.encode


class _PageRow(msgspec.Struct, array_like=True):
    """One entry. `writer` is an index into the page's list of writers. Later versions may append fields."""

    key: str
    stamp: int
    writer: Annotated[int, msgspec.Meta(ge=0)]
    value: Any = msgspec.UNSET


class _PageBody(msgspec.Struct, array_like=True):
    writers: list[str]
    rows: list[_PageRow]


_read = msgspec.json.Decoder(_PageBody).decode


def canonical(value: Any) -> bytes:
    """Encode a value as JSON, with the same bytes at every peer. Raises ValueError if that is impossible."""
    try:
        return compact(_encode(value))
    except RecursionError:
        raise ValueError("The value is nested too deeply.") from None


def check(key: object, stamp: object, value: bytes) -> str:
    """Validate a remote write and return its key. Raises ValueError."""
    if type(key) is not str or not 0 < len(key.encode()) <= KEY_MAX:
        raise ValueError("Invalid dictionary key.")
    if type(stamp) is not int or not 0 <= stamp <= MAX_STAMP or len(value) > VALUE_MAX:
        raise ValueError("The entry has an invalid timestamp or an oversized value.")
    return key


class PageBuilder:
    """Collects entries into a page of up to `limit` bytes."""

    def __init__(self, limit: int = PAGE_MAX, config: Config = LAN, compresses: bool = True) -> None:
        # Base64 adds a third to a page that does not shrink.
        self._limit = min(limit, PAGE_MAX, config.message_max * 7 // 10)
        self._zlib_level = ZLIB_LEVEL if compresses else 0
        self._writers: dict[str, int] = {}
        self._rows: list[list[Any]] = []
        self._size = 0

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, key: str, entry: Entry) -> bool:
        """Add an entry if it fits, and return whether it did. The first entry always fits."""
        size = len(_encode(key)) + len(entry.value) + ROW_BYTES + (entry.writer not in self._writers) * 67
        if self._rows and self._size + size > self._limit:
            return False
        self._size += size
        row = [key, entry.stamp, self._writers.setdefault(entry.writer, len(self._writers))]
        self._rows.append([*row, msgspec.Raw(entry.value)] if entry.value else row)
        return True

    def pack(self) -> str:
        """Return the page as a zlib stream in Base64."""
        return base64.b64encode(zlib.compress(_encode([[*self._writers], self._rows]), self._zlib_level)).decode()


def unpack(text: object) -> Rows:
    """Decode the entries of a page. Raises ValueError if the page is invalid."""
    if not isinstance(text, str):
        raise ValueError("The page is not a string.")
    try:
        page = _read(zlib.decompressobj().decompress(base64.b64decode(text), PAGE_MAX + VALUE_MAX))
        if not all(re.fullmatch("[0-9a-f]{64}", writer) for writer in page.writers):
            raise ValueError("A writer in the page is not a valid peer id.")
        writers, rows = [sys.intern(writer) for writer in page.writers], Rows()
        for row in page.rows:
            value = b"" if row.value is msgspec.UNSET else canonical(row.value)
            rows.append((check(row.key, row.stamp, value), Entry(row.stamp, writers[row.writer], value)))
    except (zlib.error, msgspec.DecodeError, IndexError, RecursionError) as error:
        raise ValueError(f"Cannot decode the page: {error}") from None
    return rows
