"""Relay circuits and tunnels, which connect two peers that cannot dial each other.

Both peers dial the relay, where a pair of `CircuitEnd`s forwards bytes between the two connections. At each peer, a
`Tunnel` is the transport of the end-to-end link. That link has its own TLS session, so the relay cannot read it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IConsumer, IDelayedCall, IPushProducer, ITCPTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from twisted_p2p.core.buckets import Bucket
from twisted_p2p.core.shell import Tally
from twisted_p2p.net.tlswrites import MUCH

if TYPE_CHECKING:
    from twisted_p2p.net.link import LinkProtocol

_LITTLE = 2**14
_TURN = 0.25
"""The duration in seconds of one read at the total relay rate. It is short, so that all circuits get a fair share."""
IDLE = 120.0
"""Seconds without traffic after which the relay closes a circuit. A peer that is still alive times out earlier."""
_BEHIND_DOOR = IPv4Address("TCP", "", 0)
"""The placeholder address of a relayed peer, whose real address is unknown."""


def _below(transport: Any) -> Any:
    """Return the transport below TLS, or the transport itself if it has no TLS."""
    return getattr(transport, "transport", None) or transport


class Pace:
    """A token bucket that limits the total bandwidth of all relay circuits of one peer.

    Args:
        rate: The limit in bytes per second; 0 means unlimited.
    """

    def __init__(self, clock: Any, rate: int, tally: Tally) -> None:
        self.clock, self._tally = clock, tally
        self.read_size = round(min(MUCH, max(_LITTLE, _TURN * rate))) if rate else MUCH
        self._bucket = Bucket(self.read_size, rate) if rate else None

    def carried(self, size: int) -> float:
        """Account for `size` forwarded bytes, and return the seconds to wait before reading more from their source."""
        self._tally.relayed += size
        return 0.0 if self._bucket is None else self._bucket.spend(size, self.clock.seconds())


def splice(one: LinkProtocol, two: LinkProtocol, pace: Pace) -> None:
    """Forward bytes between two links in both directions, until one of them closes."""
    first, second = Splice(one, pace), Splice(two, pace)
    first.other, second.other = second, first
    first.watch()
    one.hand_over(first)
    two.hand_over(second)


class Splice:
    """One of the two links of a relay circuit. `other` is the opposite end."""

    other: Splice

    def __init__(self, link: LinkProtocol, pace: Pace) -> None:
        self._link: LinkProtocol | None = link
        self._pace = pace
        self._rests = self._is_held = False
        """`_is_throttled`: this end has exceeded the rate limit. `_is_blocked`: the other end's write buffer is full.
        """
        self._has_come = False
        self._watching: IDelayedCall | None = None
        _below(link.transport).bufferSize = pace.read_size

    def received(self, data: bytes) -> None:
        """Forward received bytes, and pause reading if they exceed the rate limit."""
        self._has_come = True
        self.other.write(data)
        rest = self._pace.carried(len(data))
        if rest and not self._rests:
            self._rests = True
            self._pace.clock.callLater(rest, self._rested)
            self._read_or_not()

    def watch(self) -> None:
        """Start the timer that closes both links once the circuit is idle."""
        self._watching = self._pace.clock.callLater(IDLE, self._look)

    def _look(self) -> None:
        self._watching = None
        if self._has_come or self.other._has_come:
            self._has_come = self.other._has_come = False
            self.watch()
        else:
            self.end()
            self.other.end()

    def write(self, data: bytes) -> None:
        """Send bytes that were received at the other end."""
        if self._link is not None:
            self._link.transport.write(data)

    def _rested(self) -> None:
        self._rests = False
        self._read_or_not()

    def hold(self, is_held: bool) -> None:
        """Pause or resume reading, as the other end's write buffer fills or drains."""
        self._is_held = is_held
        self._read_or_not()

    def _read_or_not(self) -> None:
        if self._link is None:
            return
        if self._rests or self._is_held:
            IPushProducer(self._link.transport).pauseProducing()
        else:
            IPushProducer(self._link.transport).resumeProducing()

    def pause(self) -> None:
        """Stop reading from the other end, because this link's write buffer is full."""
        self.other.hold(True)

    def go_on(self) -> None:
        """Resume reading from the other end."""
        self.other.hold(False)

    def lost(self) -> None:
        """Close the other end once its pending writes are flushed."""
        self._link = None
        for each in (self, self.other):
            if each._watching is not None:
                each._watching.cancel()
                each._watching = None
        self.other.end()

    def end(self) -> None:
        """Close this link after flushing its pending writes."""
        if self._link is not None:
            self._link.hang_up(abort=False)


@implementer(ITCPTransport, IConsumer, IPushProducer)
class Tunnel:
    """The transport of a relayed link. `link` is the connection to the relay."""

    def __init__(self, link: LinkProtocol) -> None:
        self._link: LinkProtocol | None = link
        self._inside: Any = None
        self._producer: Any = None
        self._write = link.transport.write
        self._connection = _below(link.transport)
        self.disconnecting = False

    def begin(self, inside: Any) -> None:
        """Connect the protocol that communicates with the remote peer."""
        self._inside = inside
        inside.makeConnection(self)

    # --- events from the link to the relay

    def received(self, data: bytes) -> None:
        """Pass bytes from the remote peer to the inner protocol."""
        self._inside.dataReceived(data)

    def pause(self) -> None:
        """Pause the inner producer, because the link's write buffer is full."""
        if self._producer is not None:
            self._producer.pauseProducing()

    def go_on(self) -> None:
        """Resume the inner producer."""
        if self._producer is not None:
            self._producer.resumeProducing()

    def lost(self) -> None:
        """Notify the inner protocol that the link to the relay has closed."""
        self._link = None
        self._inside.connectionLost(Failure(ConnectionDone()))

    # --- the transport interface for the inner protocol

    @property
    def bufferSize(self) -> int:
        """The read size and write buffer limit of the underlying connection, in bytes."""
        size: int = self._connection.bufferSize
        return size

    @bufferSize.setter
    def bufferSize(self, size: int) -> None:
        self._connection.bufferSize = size

    def write(self, data: bytes) -> None:
        """Send bytes to the remote peer."""
        if self._link is not None:
            self._write(data)

    def writeSequence(self, parts: Any) -> None:
        """Send a sequence of byte strings."""
        self.write(b"".join(parts))

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register the producer to pause while the link's write buffer is full."""
        self._producer = producer

    def unregisterProducer(self) -> None:
        """Unregister the producer."""
        self._producer = None

    def pauseProducing(self) -> None:
        """Pause reading."""
        if self._link is not None:
            IPushProducer(self._link.transport).pauseProducing()

    def resumeProducing(self) -> None:
        """Resume reading."""
        if self._link is not None:
            IPushProducer(self._link.transport).resumeProducing()

    def stopProducing(self) -> None:
        """Close the connection, because the consumer wants no more data."""
        self.loseConnection()

    def loseConnection(self) -> None:
        """Close the connection after flushing pending writes."""
        self.disconnecting = True
        if self._link is not None:
            self._link.hang_up(abort=False)

    def loseWriteConnection(self) -> None:
        """Close the whole connection, because relay circuits do not support half-close."""
        self.loseConnection()

    def abortConnection(self) -> None:
        """Close the connection immediately."""
        self.disconnecting = True
        if self._link is not None:
            self._link.transport.abortConnection()

    def getTcpNoDelay(self) -> bool:
        """Return True: `LinkProtocol` has set TCP_NODELAY on the link to the relay."""
        return True

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing: the link to the relay already has this option."""

    def getTcpKeepAlive(self) -> bool:
        """Return True: `LinkProtocol` has set SO_KEEPALIVE on the link to the relay."""
        return True

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing: the link to the relay already has this option."""

    def getPeer(self) -> IPv4Address:
        """Return a placeholder, because the remote peer's address is unknown."""
        return _BEHIND_DOOR

    def getHost(self) -> IPv4Address:
        """Return a placeholder, because a tunnel has no local address."""
        return _BEHIND_DOOR
