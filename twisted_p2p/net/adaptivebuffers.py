"""Adapts a connection's read size and write buffer to its throughput."""

from __future__ import annotations

from typing import Any

import attrs

from twisted_p2p.net.tlswrites import MAX_BUFFER_SIZE

MIN_BUFFER_SIZE = 2**16
"""Twisted's default. One 64 KiB message fills it, so later messages would wait and be read back from the log."""
LONG_LINE_BYTES = 2**13
"""The average line length in bytes above which large reads are used. A thousand short lines take 0.1 s to process."""
FAST_DRAIN_SECONDS, SLOW_DRAIN_SECONDS = 0.25, 1.0
"""Drain times in seconds below which a full buffer grows, and above which it shrinks, because pings queue behind it."""


@attrs.define(eq=False)
class AdaptiveBuffer:
    """The buffer size of one connection, which doubles up to `MAX_BUFFER_SIZE`. Twisted uses it for both directions.

    Args:
        connection: The transport below TLS.
        clock: The reactor.
    """

    _connection: Any
    _clock: Any
    size: int = MIN_BUFFER_SIZE
    _full_since: float | None = None
    _is_slow: bool = False

    @classmethod
    def for_transport(cls, transport: Any, clock: Any) -> AdaptiveBuffer:
        """Create the buffer for a transport, with or without TLS."""
        return cls(getattr(transport, "transport", None) or transport, clock)

    def on_read(self, size: int, lines: int) -> None:
        """Adapt the size after a read of `size` bytes that completed `lines` lines."""
        if size * 4 < self.size * 3:
            return
        if lines * LONG_LINE_BYTES > size:
            self._resize(MIN_BUFFER_SIZE)
        elif not self._is_slow:
            self._resize(2 * self.size)

    def on_full(self) -> None:
        """Record that the write buffer is full."""
        self._full_since = self._clock.seconds()

    def on_drained(self) -> None:
        """Adapt the size to the time that the write buffer took to drain."""
        if self._full_since is None:
            return
        took, self._full_since = self._clock.seconds() - self._full_since, None
        self._is_slow = took > FAST_DRAIN_SECONDS
        if took <= FAST_DRAIN_SECONDS:
            self._resize(2 * self.size)
        elif took > SLOW_DRAIN_SECONDS:
            self._resize(self.size // 2)

    def _resize(self, size: int) -> None:
        self.size = self._connection.bufferSize = min(max(size, MIN_BUFFER_SIZE), MAX_BUFFER_SIZE)
