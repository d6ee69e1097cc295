"""A door's part where one peer wants to reach another one, and nobody can dial either of them.

The door tells its guest that somebody wants to meet it. If the guest agrees it dials the door, as the other one has
done. Now the door sees from which port each of them comes outside, and tells both at once, so that they can dial each
other; or it joins the two connections. libp2p's Circuit Relay v2 does the latter likewise. Differs: the two need no
reservation, since a guest has a link with its door anyway.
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
"""Seconds that two peers have to reach each other through a door, from the first word on."""
CALLS = 64
"""Pairs that a door may be bringing together at a time."""
ASKED_BURST, ASKED_INTERVAL = 10, 2.0
"""How often one host may ask a door to call others, and one door may call us: so often at once, and then once in so
many seconds. Anybody can make keys without end, so a door counts hosts."""
RELAYS, RELAYS_OF = 64, 4
"""Pairs whose connections a door joins at a time, and those of them that one peer is in."""


@attrs.define(eq=False, repr=False)
class _Call:
    """Two peers that are to be brought together: `first` has asked for `peer`, who may have come, too.

    Attributes:
        relay: one of the two wants their connections to be joined.
    """

    first: Link
    peer: str
    relay: bool
    second: Link | None = None


@attrs.define(eq=False, repr=False)
class Doorkeeper:
    """Brings guests of ours together with others, and carries what they say to each other.

    Attributes:
        is_able: whether our shell can join two connections.
    """

    turn: Turn
    links: Links
    overlay: Overlay
    on_over: Callable[[Link], None]
    """Called with a link that is for this alone: questions and answers that were using it need another one."""
    is_able: bool = False
    _calls: dict[str, _Call] = attrs.field(factory=dict)
    """By the name that the asking peer has given to its attempt."""
    _joined: dict[int, Link] = attrs.field(factory=dict)
    """By the number of each link that is joined to another one: that other one. The eldest pair comes first."""
    _asked: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(ASKED_BURST, ASKED_INTERVAL))

    @property
    def relays(self) -> int:
        """How many pairs of connections are joined now."""
        return len(self._joined) // 2

    def asked(self, link: Link, frame: Punch) -> None:
        """A peer that has dialled us names another one that it wants to reach, or that has called it."""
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
        """Call the guest that somebody wants to reach."""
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
        """Our link with a guest that can be called: its version knows how to meet others through a door."""
        guest, entry = self.overlay.active.get(peer), self.overlay.membership.entries.get(peer)
        if not self.is_able or guest is None or entry is None or level_of(entry.record.more) < PUNCHES:
            return None
        return guest if self.overlay.is_guest(guest) else None

    def _give_up(self, n: str) -> None:
        """The two have not come in time."""
        self._calls.pop(n, None)

    def declined(self, link: Link, frame: Punch) -> None:
        """A guest does not want to meet the peer that it was called for."""
        call = self._calls.get(frame.n)
        if call is not None and call.second is None and call.peer == link.peer:
            del self._calls[frame.n]
            self._refuse(call.first, Punch(frame.n, link.peer))

    def _give_the_word(self, n: str, first: Link, second: Link) -> None:
        """Tell both at once where the other one is.

        No way from one to the other is shorter than the direct one. So each has dialled before the other's dial comes.
        """
        self.links.send(first, Punch(n, second.peer, host=second.host, port=second.ports[1]))
        self.links.send(second, Punch(n, first.peer, host=first.host, port=first.ports[1]))

    def _join(self, n: str, call: _Call, second: Link) -> None:
        """Both are there: from now on what comes from one goes to the other."""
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
        # Only one of the two hears it from us, and tells the other one: so nothing comes before both know.
        self.links.send(second, Punch(n, first.peer, relay=True))
        self.turn.connect(Relay(first.id, second.id))

    def _has_room(self, first: Link, second: Link) -> bool:
        """Whether one more pair can be joined. If all places are taken, one of the host that has most may make room."""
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
        """A link has ended: whoever is at the other end of the pair has nobody to talk to."""
        other = self._joined.pop(link.id, None)
        if other is not None:
            self._joined.pop(other.id, None)
            self.links.hang_up(other, Reason.CLOSED)

    def expire(self) -> None:
        """Forget who has asked for nothing lately."""
        self._asked.expire(self.turn.now)
