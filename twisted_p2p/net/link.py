"""Splits what arrives on a connection into lines, up to a limit, and reports if the other end reads too slowly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from twisted.internet.interfaces import (
    IAddress,
    IConsumer,
    IDelayedCall,
    IHandshakeListener,
    IPushProducer,
    ITCPTransport,
)
from twisted.internet.protocol import Factory, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from twisted_p2p.net.buffer import Buffer
from twisted_p2p.net.tls import WholeReads, binding, proven_peer, why_lost
from twisted_p2p.net.wrongprotocol import what_it_spoke

if TYPE_CHECKING:
    from twisted_p2p.net.connections import Connections


LONG = 4_096
"""Bytes from which on a line is long."""
CLOSE_TIMEOUT = 2.0
"""Seconds that a closed connection may take to send what was written; then it is aborted."""
IGNORED_MAX = 4 * 2**20
"""Bytes that are read from a peer that was hung up on, so that it hears why; some seconds of an honest peer's line."""


class Taker(Protocol):
    """Takes a connection over from the core: for pieces of files, or to carry another connection."""

    def received(self, data: bytes) -> None:
        """Bytes have come."""

    def pause(self) -> None:
        """The write buffer is full."""

    def go_on(self) -> None:
        """The write buffer is empty again."""

    def lost(self) -> None:
        """The connection is gone."""


class LineSplitter:
    """Cuts a byte stream into lines, however it arrives, in linear time and with memory for one line.

    Twisted's line receivers take quadratic time for long lines in small reads, and deliver lines after one that was
    too long.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.overflowed = False
        """A line was longer than `limit`, its end excluded; nothing after it is delivered."""
        self._tail = bytearray()

    @property
    def waiting(self) -> int:
        """Bytes of a line whose end has not come."""
        return len(self._tail)

    def feed(self, data: bytes) -> list[bytes]:
        """The lines that `data` completes, without their newlines."""
        if self.overflowed:
            return []
        lines, tail = _cut(data)
        if not lines:
            self._keep(tail)
            return []
        longest = self.waiting + len(data)
        if self._tail:
            self._tail += lines[0]
            lines[0] = bytes(self._tail)
            self.clear()
        if longest > self.limit:
            for number, line in enumerate(lines):
                if self._is_too_long(line):
                    self._overflow()
                    return lines[:number]
        self._keep(tail)
        return lines

    def clear(self) -> None:
        """Drop what is left of a line."""
        self._tail = bytearray()

    def _keep(self, data: bytes) -> None:
        """The line that has begun goes on with this."""
        self._tail += data
        if self._is_too_long(self._tail):
            self._overflow()

    def _is_too_long(self, line: bytes | bytearray) -> bool:
        return len(line) - line.endswith(b"\r") > self.limit

    def _overflow(self) -> None:
        self.overflowed = True
        self.clear()


def _cut(data: bytes) -> tuple[list[bytes], bytes]:
    """Its whole lines, and what is left.

    `split` looks at each byte by itself, so it takes ten times as long for long lines; for short ones it is faster.
    """
    lines, begin = list[bytes](), 0
    while (end := data.find(b"\n", begin)) >= 0:
        lines.append(data[begin:end])
        is_short, begin = end - begin < LONG, end + 1
        if is_short:
            lines += data[begin:].split(b"\n")
            return lines, lines.pop()
    return lines, data[begin:]


@implementer(IPushProducer, IHandshakeListener)
class LinkProtocol(WholeReads):
    """One connection. It decides nothing: lines, pauses and the end go to `Connections`."""

    transport: ITCPTransport
    _buffer: Buffer

    def __init__(self, connections: Connections, dial: int | None) -> None:
        self.connections, self.dial = connections, dial
        self.number = 0
        self.hung_up = False
        self.taker: Taker | None = None
        """The object that reads the connection once it carries no more frames of the core."""
        self._aborting: IDelayedCall | None = None
        """Ends a connection that takes too long to close."""
        self._splitter = LineSplitter(connections.config.line_max)
        self._has_spoken = self._is_open = False
        self._ignored = 0
        self._resting: IDelayedCall | None = None

    def connectionMade(self) -> None:
        """Small frames go out at once, and a full buffer is told to the core."""
        self.transport.setTcpNoDelay(True)
        self.transport.setTcpKeepAlive(True)
        IConsumer(self.transport).registerProducer(self, True)
        self._buffer = Buffer.of(self.transport, self.connections.clock)
        self.connections.link_made(self)

    def begin(self, number: int) -> None:
        """The core knows this connection by this number."""
        self.number = number

    def write(self, lines: list[bytes]) -> int:
        """Write whole lines; how many bytes that were."""
        lines.append(b"")
        data = b"\n".join(lines)
        self.transport.write(data)
        return len(data)

    def hand_over(self, taker: Taker | None) -> None:
        """From now on the connection is for this one alone."""
        self.taker = taker

    def hang_up(self, abort: bool) -> None:
        """Close the connection once all that was written has gone out; `abort`: at once."""
        if self.hung_up:
            return
        self.hung_up = True
        if abort:
            self.transport.abortConnection()
            return
        IConsumer(self.transport).unregisterProducer()
        self.transport.loseConnection()
        self._aborting = self.connections.clock.callLater(CLOSE_TIMEOUT, self._abort)

    def _abort(self) -> None:
        self._aborting = None
        self.transport.abortConnection()

    def handshakeCompleted(self) -> None:
        """TLS has proven which peer is at the other end."""
        peer = proven_peer(self.transport)
        if self.dial is not None and not peer:
            self.connections.stranger(self, "TLS, not p2p")
            return
        self.connections.link_secured(self, peer, binding(self.transport))

    def readReceived(self, data: bytes) -> None:
        """Hand over the whole lines."""
        if self.hung_up:
            self._ignored += len(data)
            if self._ignored > IGNORED_MAX:
                self.transport.abortConnection()
            return
        if self.taker is not None:
            self.taker.received(data)
            return
        if not self._has_spoken:
            self._has_spoken = True
            spoke = what_it_spoke(data)
            if spoke:
                self.connections.stranger(self, spoke)
                return
        lines = self._splitter.feed(data)
        self._buffer.read(len(data), len(lines))
        if lines:
            self.connections.lines_received(self, lines)
        if self._splitter.overflowed or self._is_long_for_a_stranger():
            self.connections.line_too_long(self)

    def _is_long_for_a_stranger(self) -> bool:
        """Whether it keeps us waiting for the end of a long line, though nobody knows yet who it is."""
        if self._is_open or self._splitter.waiting <= self.connections.config.hello_max:
            return False
        self._is_open = self.connections.is_open(self)
        return not self._is_open

    def rest(self, seconds: float) -> None:
        """Read nothing for so long: what comes meanwhile waits at the other end, once the kernel's buffers are full."""
        if self._resting is not None:
            self._resting.reset(seconds)
            return
        IPushProducer(self.transport).pauseProducing()
        self._resting = self.connections.clock.callLater(seconds, self._read_on)

    def _read_on(self) -> None:
        self._resting = None
        IPushProducer(self.transport).resumeProducing()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """The connection is gone. What waits to be read or written is freed at once, not with the next garbage:
        somebody may leave megabytes in each of hundreds of connections before that is collected."""
        self.end_read()
        if self.taker is not None:
            self.taker.lost()
        if self._resting is not None:
            self._resting.cancel()
            self._resting = None
        if self._aborting is not None:
            self._aborting.cancel()
        self.connections.link_lost(self, why_lost(self.transport, reason))
        self._splitter.clear()
        del self.transport, self._buffer

    def pauseProducing(self) -> None:
        """The buffer is full: the other end reads slowly."""
        if self.taker is not None:
            self.taker.pause()
        else:
            self._buffer.filled()
            self.connections.congested(self)

    def resumeProducing(self) -> None:
        """The buffer is empty again."""
        if self.taker is not None:
            self.taker.go_on()
        else:
            self._buffer.emptied()
            self.connections.drained(self)

    def stopProducing(self) -> None:
        """The connection is about to be lost; `connectionLost` tells."""


class LinkFactory(Factory):
    """Builds LinkProtocols: for whoever connects to us, or for one `dial` of ours."""

    noisy = False

    def __init__(self, connections: Connections, dial: int | None = None) -> None:
        self.connections, self.dial = connections, dial

    def buildProtocol(self, addr: IAddress | None) -> LinkProtocol | None:
        """A protocol for one new connection; None, and it is closed, for an address that may not connect to us."""
        if self.dial is None and not self.connections.may_connect(getattr(addr, "host", "")):
            return None
        protocol = LinkProtocol(self.connections, self.dial)
        protocol.factory = self
        return protocol
