"""`Connections`: makes and ends the connections of one peer. It tells the core what happens on them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted_p2p.core.actions import Actions, Changed, Dial, HandOver, Hangup, Pause, Reason, Relay, Within, Write
from twisted_p2p.core.config import Config
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.shell import Tally
from twisted_p2p.net.dialer import Dialer
from twisted_p2p.net.dialerrors import Misses
from twisted_p2p.net.link import LinkFactory, LinkProtocol
from twisted_p2p.net.pieces import PieceLinks
from twisted_p2p.net.relay import Pace, Tunnel, splice
from twisted_p2p.net.resolver import Resolver
from twisted_p2p.net.tls import Credentials, TLSFactory
from twisted_p2p.net.turns import Turns
from twisted_p2p.net.wrongprotocol import StrangerLog


class Connections:
    """The connections of one peer, each with the number by which the core knows it.

    Args:
        clock: the reactor, with steady timers.
        config: the settings of the peer.
        credentials: what the peer proves its key with; None: nothing is encrypted.
        turns: call the core.
        tally: counts bytes.
        pieces: gets the connections that are for pieces of files alone.
        may_connect: returns whether somebody may connect from an address.
        made: called for each new connection, before the core hears of it.

    Attributes:
        links: the connections by their numbers.
        listener: the factory for connections that others make.
    """

    def __init__(
        self,
        clock: Any,
        config: Config,
        credentials: Credentials | None,
        turns: Turns,
        tally: Tally,
        pieces: PieceLinks,
        *,
        may_connect: Callable[[str], bool],
        made: Callable[[], object],
    ) -> None:
        self.clock, self.config, self.may_connect = clock, config, may_connect
        self._credentials, self._turns, self._tally = credentials, turns, tally
        self._pieces, self._made = pieces, made
        self.links: dict[int, LinkProtocol] = {}
        self._numbers = 0
        self._strangers, self._misses = StrangerLog(), Misses()
        self._relays = Pace(clock, config.relay_rate, tally)
        self._resolver = Resolver(clock)
        self._dialer = self._make_dialer()
        self.listener = self._make_factory(None)
        self._ended: Callable[[], object] | None = None
        """Called once the last connection has ended; None: new ones are welcome."""

    def _make_dialer(self) -> Dialer:
        return Dialer(self.clock, self._make_factory, self._dial_failed, self._resolver, self._misses.missed)

    def _make_factory(self, dial: int | None, answers: bool = False) -> Any:
        """A factory for connections that others make to us, or for one dial of ours.

        Args:
            answers: we play the part of the one who was dialled.
        """
        factory = LinkFactory(self, dial)
        if self._credentials is None:
            return factory
        return TLSFactory(self.clock, self._credentials, dial is not None and not answers, factory, self.stranger)

    def transports(self) -> list[Any]:
        """The transports of all connections."""
        return [link.transport for link in self.links.values()]

    # --- what the core asks for

    def write(self, action: Write) -> None:
        """Send lines."""
        link = self.links.get(action.link)
        if link is not None and link.taker is None:
            self._tally.bytes_out += link.write(action.lines)

    def dial(self, action: Dial) -> None:
        """Connect to an address."""
        self._dialer.dial(action)

    def hang_up(self, action: Hangup) -> None:
        """End a connection."""
        link = self.links.get(action.link)
        if link is not None:
            link.hang_up(action.abort)

    def pause(self, action: Pause) -> None:
        """Read nothing on a connection for a while."""
        link = self.links.get(action.link)
        if link is not None and not link.hung_up:
            link.rest(action.seconds)

    def hand_over(self, action: HandOver) -> None:
        """A connection is for pieces of files from now on, or there is none."""
        link = self.links.get(action.link)
        taken = self._pieces.handed(action, None if link is None else link.transport)
        if link is None:
            return
        link.hand_over(taken)
        known = self._turns.core.links.by_id.get(action.link)
        if taken is not None and known is not None and known.congested:
            taken.pause()

    def relay(self, action: Relay) -> None:
        """Join two connections. Where one has ended already the core is about to hear of that, and ends the other."""
        one, two = self.links.get(action.link), self.links.get(action.other)
        if one is not None and two is not None:
            splice(one, two, self._relays)

    def go_on_within(self, action: Within) -> None:
        """A connection with a door carries another one from now on."""
        link = self.links.get(action.link)
        if link is None or link.hung_up:
            self._dial_failed(action.dial, Reason.CLOSED)
            return
        tunnel = Tunnel(link)
        link.hand_over(tunnel)
        tunnel.begin(self._make_factory(action.dial, action.answers).buildProtocol(None))

    # --- what a `LinkProtocol` tells

    def link_made(self, link: LinkProtocol) -> None:
        """A connection is there."""
        if self._ended is not None or self._turns.failure is not None:
            link.transport.abortConnection()
            return
        self._numbers += 1
        link.begin(self._numbers)
        self.links[self._numbers] = link
        self._made()
        # Forwarded letters and relayed connections share one rate limit. Recovery may have replaced the core.
        self._turns.core.letters.throttle.charge = self._relays.carried
        here, there = link.transport.getHost(), link.transport.getPeer()
        host, ports = getattr(there, "host", ""), (getattr(here, "port", 0), getattr(there, "port", 0))
        proves = self._credentials is not None
        self._turns.run(lambda core, now: core.link_up(link.number, link.dial, now, host, proves, ports))

    def link_secured(self, link: LinkProtocol, peer: str, binding: bytes) -> None:
        """The connection has proven whose key the other end holds; `binding` is what only this connection has."""
        self._turns.run(lambda core, now: core.link_secured(link.number, peer, now, binding))

    def is_open(self, link: LinkProtocol) -> bool:
        """Whether the other end has introduced itself and proven its key."""
        known = self._turns.core.links.by_id.get(link.number)
        return known is not None and known.is_open

    def lines_received(self, link: LinkProtocol, lines: list[bytes]) -> None:
        """Whole lines have arrived."""
        self._tally.bytes_in += len(lines) + sum(map(len, lines))
        self._turns.run(lambda core, now: core.lines_received(link.number, lines, now))

    def stranger(self, link: LinkProtocol, spoke: str) -> None:
        """The first bytes of a connection are those of another protocol, and no frame can come of them."""
        if link.dial is None:
            client = link.transport.getPeer()
            self._strangers.met(client.host, client.port, spoke, self.clock.seconds())
        self._turns.run(lambda core, now: core.link_fault(link.number, Reason.BAD_FRAME, now))

    def line_too_long(self, link: LinkProtocol) -> None:
        """The other end does not keep to the protocol."""
        self._turns.run(lambda core, now: core.link_fault(link.number, Reason.LINE_TOO_LONG, now))

    def congested(self, link: LinkProtocol) -> None:
        """The buffer of a connection is full: perhaps by the last frames before it becomes one for pieces."""

        def tell(core: PeerCore, now: float) -> Actions:
            if link.taker is not None:
                link.taker.pause()
            return core.congested(link.number, now)

        self._turns.run(tell)

    def drained(self, link: LinkProtocol) -> None:
        """The buffer of a connection is empty."""
        self._turns.run(lambda core, now: core.drained(link.number, now))

    def link_lost(self, link: LinkProtocol, reason: Reason) -> None:
        """A connection is gone."""
        was_known = self.links.pop(link.number, None) is not None
        if self._ended is None:
            if was_known:
                self._turns.run(lambda core, now: core.link_down(link.number, reason, now))
        elif not self.links:
            self._ended()

    def _dial_failed(self, dial: int, reason: Reason) -> None:
        self._turns.run(lambda core, now: core.dial_failed(dial, now, reason))

    def explain(self, changed: Changed) -> Changed:
        """Add what the last dial has met to a change that says that nobody could be reached."""
        return self._misses.explain(changed)

    def was_refused(self, address: tuple[str, int]) -> bool:
        """Whether there is a machine at this address, and no peer, as far as dials have met."""
        return self._misses.was_refused(address)

    # --- the end

    def cut(self) -> None:
        """End all connections at once, and give up all dials: the core that knows them is dropped."""
        links = [*self.links.values()]
        self.links.clear()
        self._dialer.stop()
        self._dialer = self._make_dialer()
        for link in links:
            link.transport.abortConnection()

    def close(self, ended: Callable[[], object]) -> None:
        """Dial nobody any more, and take no new connections. `ended` is called once all that there are have ended."""
        self._ended = ended
        self._dialer.stop()
        if not self.links:
            ended()

    def stop(self) -> None:
        """Look up no more names."""
        self._resolver.stop()

    def forsake(self) -> None:
        """This process was forked from that of the peer, which goes on there: close our copies of the connections.

        A connection whose end is held open here would not end for the others where that process is killed.
        """
        for transport in self.transports():
            if hasattr(transport, "socket"):
                transport.socket.close()
