"""Optimises TLS writes: coalesces small writes, encrypts large ones in bulk, and avoids reactor iterations."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from OpenSSL import SSL
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

_RECORD_SIZE = 2**14
_COALESCE_WINDOW = 0.002
"""Seconds after a write during which further writes are coalesced until the next reactor iteration."""
_MAX_COALESCED_BYTES = 64_000
"""Coalesced data is flushed immediately once it exceeds this number of bytes."""
MAX_BUFFER_SIZE = 2**19
"""The read size and write buffer limit of a high-throughput connection, in bytes."""


class CoalescedWritesMixin:
    """Sends a write on an idle connection immediately, and coalesces the writes that follow soon after.

    A single frame does not wait for further reactor iterations, and many small writes share one TLS record. Large
    writes are encrypted and passed on as a whole. Twisted runs its full write path for each record, which takes twice
    as long for bulk data.
    """

    transport: Any
    _tlsConnection: SSL.Connection
    _lostTLSConnection: bool
    _handshakeDone: bool

    def __init__(self, factory: Any, inner_protocol: Any) -> None:
        self._clock = factory.clock
        self._coalesced: list[bytes] = []
        """The data to send in the next reactor iteration."""
        self._size = 0
        self._flush_timer: IDelayedCall | None = None
        self._last_write = -_COALESCE_WINDOW
        self.is_bulk_mode = False
        """Whether coalescing is disabled, because all writes are large."""
        super().__init__(factory, inner_protocol)  # type: ignore[call-arg]  # provided by the host class

    def write(self, data: bytes) -> None:
        """Send bytes immediately, or queue them for the next flush."""
        if not self._coalesced:
            now = self._clock.seconds()
            if self.is_bulk_mode or now - self._last_write >= _COALESCE_WINDOW:
                self._last_write = now
                super().write(data)  # type: ignore[misc]  # provided by the host class
                return
            self._flush_timer = self._clock.callLater(0, self._flush)
        self._coalesced.append(data)
        self._size += len(data)
        if self._size > _MAX_COALESCED_BYTES:
            self.flush()

    def writeSequence(self, parts: Iterable[bytes]) -> None:
        """Send a sequence of byte strings."""
        self.write(b"".join(parts))

    def flush(self) -> None:
        """Send the coalesced data now."""
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush()

    def _flush(self) -> None:
        data, self._coalesced, self._size, self._flush_timer = b"".join(self._coalesced), [], 0, None
        self._last_write = self._clock.seconds()
        super().write(data)  # type: ignore[misc]  # provided by the host class

    def loseConnection(self) -> None:
        """Close the connection after flushing pending writes."""
        self.flush()
        super().loseConnection()  # type: ignore[misc]  # provided by the host class

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Discard the coalesced data, and cancel its flush."""
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush_timer = None
        self._coalesced = []
        super().connectionLost(reason)  # type: ignore[misc]  # provided by the host class

    def _write(self, data: bytes) -> None:
        """Encrypt and send in bulk. Twisted handles writes before the handshake and after the shutdown."""
        if self._lostTLSConnection or not self._handshakeDone:
            super()._write(data)  # type: ignore[misc]  # provided by the host class
        elif data:
            try:
                write_all(self._tlsConnection, self.transport, data)
            except SSL.Error:
                self._tlsShutdownFinished(Failure())  # type: ignore[attr-defined]  # provided by the host class


def write_all(connection: SSL.Connection, tcp_transport: Any, data: bytes) -> None:
    """Encrypt `data` and write it to the underlying transport. Raises SSL.Error if the connection is closing."""
    connection.sendall(data)
    # Each record adds 22 bytes, and a TLS-level reply to the remote end may be pending.
    _send(tcp_transport, connection.bio_read(len(data) + len(data) // 512 + _RECORD_SIZE))


def has_sent_all(tcp_transport: Any) -> bool:
    """Return whether the transport has passed all written data to the kernel. False if it is not a socket."""
    return not getattr(tcp_transport, "dataBuffer", True) and not getattr(tcp_transport, "_tempDataLen", True)


def _send(tcp_transport: Any, data: bytes) -> None:
    """Write directly to the socket if the transport's buffer is empty, which saves two reactor iterations."""
    if has_sent_all(tcp_transport):
        sent = tcp_transport.writeSomeData(data)
        if sent == len(data):
            return
        # An error is left to the reactor, which encounters it when it writes the rest.
        if isinstance(sent, int):
            data = data[sent:]
    tcp_transport.write(data)


def enable_bulk_mode(transport: Any) -> Callable[[bytes], object]:
    """Configure an open connection for bulk transfer, and return a function that writes to it without coalescing.

    The function raises SSL.Error if the connection is closing.
    """
    tcp_transport = getattr(transport, "transport", None)
    if tcp_transport is None:
        transport.bufferSize = MAX_BUFFER_SIZE
        write: Callable[[bytes], object] = transport.write
        return write
    tcp_transport.bufferSize = MAX_BUFFER_SIZE
    transport.is_bulk_mode = True
    transport.flush()
    return partial(write_all, transport.getHandle(), tcp_transport)
