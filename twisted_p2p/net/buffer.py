"""Adapts a connection's read size and write buffer to its throughput."""

from __future__ import annotations

from typing import Any

import attrs

from twisted_p2p.net.tlswrites import MUCH

LITTLE = 2**16
"""Twisted's default. One 64 KiB message fills it, so later messages would wait and be read back from the log."""
LONG = 2**13
"""The average line length in bytes above which large reads are used. A thousand short lines take 0.1 s to process."""
SOON, LATE = 0.25, 1.0
"""Drain times in seconds below which a full buffer grows, and above which it shrinks, because pings queue behind it."""


@attrs.define(eq=False)
class Buffer:
    """The buffer size of one connection, which doubles up to `MAX_BUFFER_SIZE`. Twisted uses it for both directions.

    Args:
        connection: The transport below TLS.
        clock: The reactor.
    """

    _connection: Any
    _clock: Any
    size: int = LITTLE
    _full_since: float | None = None
    _is_slow: bool = False

    @classmethod
    def of(cls, transport: Any, clock: Any) -> Buffer:
        """Create the buffer for a transport, with or without TLS."""
        return cls(getattr(transport, "transport", None) or transport, clock)

    def read(self, size: int, lines: int) -> None:
        """Adapt the size after a read of `size` bytes that completed `lines` lines."""
        if size * 4 < self.size * 3:
            return
        if lines * LONG > size:
            self._set(LITTLE)
        elif not self._is_slow:
            self._set(2 * self.size)

    def filled(self) -> None:
        """Record that the write buffer is full."""
        self._full_since = self._clock.seconds()

    def emptied(self) -> None:
        """Adapt the size to the time that the write buffer took to drain."""
        if self._full_since is None:
            return
        took, self._full_since = self._clock.seconds() - self._full_since, None
        self._is_slow = took > SOON
        if took <= SOON:
            self._set(2 * self.size)
        elif took > LATE:
            self._set(self.size // 2)

    def _set(self, size: int) -> None:
        self.size = self._connection.bufferSize = min(max(size, LITTLE), MUCH)
