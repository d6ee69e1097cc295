"""Relay side of NAT traversal: coordinates TCP hole punching and falls back to a relay circuit.

The relay notifies its client that a peer wants to connect. If the client agrees, it dials the relay, as the initiator
has done. The relay then knows the external port of both peers. It either sends each the other's address at the same
time, so that they can dial each other, or joins the two connections into a circuit, like libp2p's Circuit Relay v2.
Unlike there, no reservation is needed, because a client already has a link to its relay.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.core.actions import Reason, Relay
from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.directory.reachability import PUNCHES, level_of
from twisted_p2p.core.links.arrivals import of_largest
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Punch

PATIENCE = 12.0
"""The seconds that two peers have to connect through a relay, counted from the first request."""
CALLS = 64
"""The maximum number of attempts that a relay coordinates at once."""
ASKED_BURST, ASKED_INTERVAL = 10, 2.0
"""The rate limit on punch requests from one host to a relay, and from one relay to a client: the burst size, and the
seconds between further requests. Keys are free to create (Sybil attack), so a relay counts hosts.
"""
RELAYS, RELAYS_OF = 64, 4
"""The maximum number of relay circuits, in total and per peer."""


@attrs.define(eq=False, repr=False)
class _Call:
    """An attempt in progress: the peer on `first` has asked for `peer`, whose link is `second` once it has dialled.

    Attributes:
        relay: Whether either peer has requested a relay circuit.
    """

    first: Link
    peer: str
    relay: bool
    second: Link | None = None


@attrs.define(eq=False, repr=False)
class Doorkeeper:
    """Connects relay clients to other peers, by coordinating a hole punch or by carrying their traffic.

    Attributes:
        is_supported: Whether the shell can join two connections into a circuit.
    """

    turn: Turn
    links: Links
    overlay: Overlay
    on_over: Callable[[Link], None]
    """Called with a link that is now dedicated to an attempt. Requests that were using it need another link."""
    is_able: bool = False
    _calls: dict[str, _Call] = attrs.field(factory=dict)
    """The attempts in progress, by the id that the initiator chose."""
    _joined: dict[int, Link] = attrs.field(factory=dict)
    """For each link in a circuit, by id, the other link of that circuit. The oldest circuit comes first."""
    _asked: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(ASKED_BURST, ASKED_INTERVAL))

    @property
    def relays(self) -> int:
        """The number of open relay circuits."""
        return len(self._joined) // 2

    def asked(self, link: Link, frame: Punch) -> None:
        """Handle a PUNCH from a peer that dialled us, as either the initiator or the target of an attempt."""
        self.on_over(link)
        self.links.pings.forget(link)
        link.keep(self.turn.now + PATIENCE)
        call = self._calls.get(frame.n)
        if call is None:
            self._begin(link, frame)
        elif link is call.first and frame.relay and call.second is not None:
            self._join(frame.n, call, call.second)
        elif call.second is None and (call.peer, call.first.peer) == (link.peer, frame.peer):
            call.second = link
            if call.relay or frame.relay:
                self._join(frame.n, call, link)
            else:
                self._give_the_word(frame.n, call.first, link)
        else:
            self._refuse(link, frame)

    def _refuse(self, link: Link, frame: Punch) -> None:
        self.turn.counts["punch_refused"] += 1
        self.links.send(link, Punch(frame.n, frame.peer))

    def _begin(self, link: Link, frame: Punch) -> None:
        """Forward a new request to the relay client that it names."""
        guest = self._guest(frame.peer)
        if (
            guest is None
            or frame.peer == link.peer
            or len(self._calls) >= CALLS
            or not self._asked.try_take(link.host or link.peer, self.turn.now)
        ):
            self._refuse(link, frame)
            return
        self._calls[frame.n] = _Call(link, frame.peer, frame.relay)
        self.turn.timers.after(PATIENCE, lambda: self._give_up(frame.n))
        self.links.send(guest, Punch(frame.n, link.peer, frame.relay, frame.neighbour))

    def _guest(self, peer: str) -> Link | None:
        """Return our link to a relay client, or None if there is none or its release lacks hole punching."""
        guest, entry = self.overlay.active.get(peer), self.overlay.membership.entries.get(peer)
        if not self.is_able or guest is None or entry is None or level_of(entry.record.more) < PUNCHES:
            return None
        return guest if self.overlay.is_guest(guest) else None

    def _give_up(self, n: str) -> None:
        """Forget an attempt that has timed out."""
        self._calls.pop(n, None)

    def declined(self, link: Link, frame: Punch) -> None:
        """Notify the initiator that the client has declined its request."""
        call = self._calls.get(frame.n)
        if call is not None and call.second is None and call.peer == link.peer:
            del self._calls[frame.n]
            self._refuse(call.first, Punch(frame.n, link.peer))

    def _give_the_word(self, n: str, first: Link, second: Link) -> None:
        """Send both peers each other's observed address at the same time.

        The path through the relay is never shorter than the direct one, so each peer dials before the other's SYN
        arrives.
        """
        self.links.send(first, Punch(n, second.peer, host=second.host, port=second.ports[1]))
        self.links.send(second, Punch(n, first.peer, host=first.host, port=first.ports[1]))

    def _join(self, n: str, call: _Call, second: Link) -> None:
        """Join the links of the two peers into a relay circuit."""
        first = call.first
        del self._calls[n]
        are_free = all(link.end is None and link.id not in self._joined for link in (first, second))
        if not (are_free and self._has_room(first, second)):
            for link, other in ((first, second), (second, first)):
                if link.id not in self._joined:
                    self._refuse(link, Punch(n, other.peer))
            return
        for link, other in ((first, second), (second, first)):
            link.begin_talk()
            self._joined[link.id] = other
        self.turn.counts["relays"] += 1
        # Notify only the target, which notifies the initiator, so that no data arrives before both have switched.
        self.links.send(second, Punch(n, first.peer, relay=True))
        self.turn.connect(Relay(first.id, second.id))

    def _has_room(self, first: Link, second: Link) -> bool:
        """Return whether another circuit fits. If all slots are taken, a circuit of the host with the most may be
        closed.
        """
        joined = [*self._joined.values()]
        if any(sum(link.peer == newcomer.peer for link in joined) >= RELAYS_OF for newcomer in (first, second)):
            return False
        if self.relays < RELAYS:
            return True
        eldest = of_largest(first, joined)
        if eldest is not None:
            self.links.hang_up(eldest, Reason.TOO_MANY)
        return eldest is not None

    def lost(self, link: Link) -> None:
        """Close the other half of a circuit whose link has closed."""
        other = self._joined.pop(link.id, None)
        if other is not None:
            self._joined.pop(other.id, None)
            self.links.hang_up(other, Reason.CLOSED)

    def expire(self) -> None:
        """Drop the rate-limit state of idle hosts."""
        self._asked.expire(self.turn.now)
