"""Caches the newest long lines of a log, to serve links that are only one or two messages behind."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.interfaces import Stream

MIN_LINE_BYTES = 8_192
"""Minimum bytes of a cached line. Reading such a line from disk takes as long as sending it. Shorter lines are read in
bulk, by links that are hundreds of lines behind.
"""
MAX_CACHE_BYTES = 1_048_576
"""The size of the cache: twice as much as a link may have queued."""


@attrs.define(eq=False, repr=False)
class RecentLineCache:
    """A bounded FIFO cache of lines by stream and seq. It may contain lines that the log has already dropped."""

    _lines: dict[tuple[Stream, int], bytes] = attrs.field(factory=dict)
    _size: int = 0

    def add(self, stream: Stream, seq: int, line: bytes) -> None:
        """Cache an appended line, replacing any withdrawn line with the same seq."""
        if self._lines:
            self._size -= len(self._lines.pop((stream, seq), b""))
        if len(line) < MIN_LINE_BYTES:
            return
        self._size += len(line)
        self._lines[stream, seq] = line
        while self._size > MAX_CACHE_BYTES:
            self._size -= len(self._lines.pop(next(iter(self._lines))))

    def read(self, stream: Stream, seq: int, end: int, max_bytes: int) -> list[bytes]:
        """Return lines of `range(seq, end)` up to `max_bytes`, but at least one. Return [] on any cache miss."""
        lines: list[bytes] = []
        for each in range(seq, end):
            line = self._lines.get((stream, each))
            if line is None:
                return []
            max_bytes -= len(line)
            if lines and max_bytes < 0:
                break
            lines.append(line)
        return lines

    def clear(self) -> None:
        """Empty the cache, because a rollback may have restored lines that the turn had replaced."""
        self._lines.clear()
        self._size = 0
