"""The Twisted transport of a tunnel connection."""

from collections.abc import Callable, Iterable
from typing import Any

import attrs
from twisted.internet import error
from twisted.internet.interfaces import (
    IAddress,
    IConsumer,
    IHalfCloseableProtocol,
    ILoggingContext,
    IPushProducer,
    ITCPTransport,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from twisted_p2p.core.trunks.trunk import Reset
from twisted_p2p.core.trunks.tunnel_channel import MAX_WINDOW, TunnelChannel
from twisted_p2p.net.logs.log_limits import RateLimitedLog
from twisted_p2p.nodes.tunnels.manager import RESET_TEXTS


@implementer(IAddress)
@attrs.frozen
class TunnelAddress:
    """One end of a tunnel connection, as returned by its transport's `getPeer` and `getHost`.

    Attributes:
        peer: the peer's id, which TLS has authenticated.
        name: the name of the tunnel.
        port: only for code that expects a TCP address. See `TunnelServerEndpoint`.
    """

    peer: str
    name: str
    port: int = 0

    @property
    def host(self) -> str:
        """The same as `peer`, for code that expects a TCP address."""
        return self.peer


@implementer(ITCPTransport, IConsumer, IPushProducer, ILoggingContext)
class TunnelTransport:
    """Behaves like Twisted's TCP transport. Apart from pausing a producer, no method calls the application at once."""

    protocol: Any = None
    producer: Any = None
    bufferSize = MAX_WINDOW
    """A larger write pauses a push producer, even if the connection has taken all of it."""

    def __init__(self, channel: TunnelChannel, host: TunnelAddress, log: RateLimitedLog) -> None:
        self._channel, self._host, self._log, self._clock = channel, host, log, channel.trunk.owner.clock
        self.connected, self.disconnecting, self.disconnected = True, False, False
        self._is_paused = self._is_streaming = self._is_producer_waiting = self._is_due = False
        self._is_half_closing = self._is_half_closed = self._is_aborted = self._ends_with_input = False

    def start(self, protocol: Any, on_finished: Callable[[], object] = bool) -> None:
        """Connect a protocol. If that raises an exception, the connection is reset."""
        self.protocol, self._on_finished = protocol, on_finished
        self._channel.start(self)
        try:
            protocol.makeConnection(self)
        except Exception:
            self.abortConnection()
            raise
        self._call(self._update_reading)

    def _call(self, function: Callable[..., object], *arguments: object) -> None:
        """Run code of the application. Its failure must end only this connection, not the trunk."""
        try:
            function(*arguments)
        except Exception:  # noqa: BLE001  # an application callback
            failure = Failure()
            self._log.failure("A protocol has failed in the tunnel {name}.", failure, name=self._host.name)
            self._channel.abort()
            self._finish(failure)

    def _finish(self, reason: Failure) -> None:
        if self.connected:
            self.connected, self.disconnected = False, True
            self._call(self._stop_producer)
            protocol, self.protocol = self.protocol, None
            self._call(protocol.connectionLost, reason)
            self._call(self._on_finished)

    def _stop_producer(self) -> None:
        producer, self.producer = self.producer, None
        if producer is not None:
            producer.stopProducing()

    def _schedule(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._clock.callLater(0, self._call, self._continue)

    def _continue(self) -> None:
        self._is_due = False
        self._update_reading()
        self._continue_writing()

    def _update_reading(self) -> None:
        self._channel.set_paused(self._is_paused or self.disconnecting)

    def _continue_writing(self) -> None:
        """Once everything is sent, ask the producer for more, or else complete a requested close."""
        channel = self._channel
        if channel.is_congested or self._is_aborted or not self.connected:
            return
        if self.disconnecting and channel.has_lost_data:  # On TCP, that write would have failed.
            self._stop_producer()
        if self._is_producer_waiting and self.producer is not None:
            self._is_producer_waiting = False
            self.producer.resumeProducing()
            if self._is_streaming:
                self._schedule()
        elif self.producer is not None and not self._is_streaming:
            return  # A pull producer delays the close until it is unregistered.
        elif self.disconnecting:
            has_failed = channel.has_lost_data
            channel.send_fin(stops_reading=True)
            self._report_end((channel.reset or Reset.PROGRAM) if has_failed else None)
        elif self._is_half_closing and not self._is_half_closed:
            self._is_half_closed = True
            channel.send_fin()
            if IHalfCloseableProtocol.providedBy(self.protocol):
                self.protocol.writeConnectionLost()

    def _report_end(self, reset: Reset | None) -> None:
        if self._is_aborted:
            self._finish(Failure(error.ConnectionAborted()))
        elif reset is None or self._ends_with_input:
            self._finish(Failure(error.ConnectionDone()))
        else:
            self._finish(Failure(error.ConnectionLost(RESET_TEXTS[reset])))

    # --- TunnelHandler

    def on_data(self, data: bytes) -> None:
        """See `TunnelHandler`."""
        self._call(self.protocol.dataReceived, data)

    def on_end_of_input(self) -> None:
        """See `TunnelHandler`. Most protocols do not support a half-close, so their connection ends."""
        if IHalfCloseableProtocol.providedBy(self.protocol):
            self._call(self.protocol.readConnectionLost)
        else:
            self._ends_with_input = True
            self._call(self._stop_producer)
            self.loseConnection()

    def on_congested(self) -> None:
        """Do nothing: `write` pauses the producer."""

    def on_drained(self) -> None:
        """See `TunnelHandler`."""
        self._call(self._continue_writing)

    def on_connection_lost(self) -> None:
        """See `TunnelHandler`."""
        self._report_end(self._channel.reset)

    # --- ITCPTransport

    def write(self, data: bytes) -> None:
        """Send bytes. They are queued without a limit, so register a producer for bulk data."""
        if not isinstance(data, bytes):
            raise TypeError("Data must be bytes")
        if not (data and self.connected):
            return
        self._channel.write(data)
        if self.producer is not None and not self._is_streaming:
            self._is_producer_waiting = True
            self._schedule()
        elif self.producer is not None and (self._channel.is_congested or self._channel.has_ended):
            self._is_producer_waiting = True
            self.producer.pauseProducing()
        elif self.producer is not None and len(data) > self.bufferSize:
            self._is_producer_waiting = True
            self._schedule()
            self.producer.pauseProducing()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        """Send a sequence of byte strings."""
        parts = [*data]
        try:
            joined = b"".join(parts)
        except TypeError:
            raise TypeError("Data must be bytes") from None
        self.write(joined)

    def loseConnection(self) -> None:
        """Stop reading, and close the connection after the written data."""
        self.disconnecting = True
        self._channel.set_paused(True)
        self._schedule()

    def loseWriteConnection(self) -> None:
        """Send an end of file after the written data, and keep reading."""
        self._is_half_closing = True
        self._schedule()

    def abortConnection(self) -> None:
        """Reset the connection, and discard the queued data."""
        if self.connected:
            self._is_aborted = True
            self._channel.abort()

    def getPeer(self) -> TunnelAddress:  # type: ignore[override]  # the stubs allow only IP addresses
        """Return the address of the remote end."""
        return TunnelAddress(self._channel.trunk.peer, self._host.name)

    def getHost(self) -> TunnelAddress:  # type: ignore[override]  # likewise
        """Return the address of the local end."""
        return self._host

    def logPrefix(self) -> str:
        """Return the name of the connection in logs."""
        return f"{type(self.protocol).__name__},{self._host.name},{self._channel.trunk.peer[:8]}"

    def getTcpNoDelay(self) -> bool:
        """Return True, as does `getTcpKeepAlive`: the trunk has both properties."""
        return True

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing, as does `setTcpKeepAlive`."""

    getTcpKeepAlive, setTcpKeepAlive = getTcpNoDelay, setTcpNoDelay

    # --- IConsumer

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register the source of the written data."""
        if self.producer is not None:
            raise RuntimeError(f"Cannot register the producer {producer}, because {self.producer} is registered.")
        if not self.connected:
            producer.stopProducing()
            return
        self.producer, self._is_streaming, self._is_producer_waiting = producer, streaming, False
        if not streaming:
            # As in TCP, the end of earlier data resumes the producer, even if this call writes nothing.
            self._is_producer_waiting = self._channel.is_congested or self._channel.unacknowledged > 0
            self._schedule()
            producer.resumeProducing()

    def unregisterProducer(self) -> None:
        """Forget the producer."""
        self.producer = None
        self._schedule()

    def stopConsuming(self) -> None:
        """Forget the producer, and close the connection."""
        self.unregisterProducer()
        self.loseConnection()

    # --- IPushProducer

    def pauseProducing(self) -> None:
        """Pause reading from this connection only."""
        self._is_paused = True
        self._channel.set_paused(True)

    def resumeProducing(self) -> None:
        """Resume reading."""
        self._is_paused = False
        self._schedule()

    stopProducing, stopReading, startReading = loseConnection, pauseProducing, resumeProducing
