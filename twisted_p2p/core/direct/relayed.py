"""Relayed messages: end-to-end encrypted frames that reach a peer behind NAT through one of its relays.

A relay is a neighbour listed in the recipient's record. It forwards messages, but can neither read nor store them. To
the request client and server, a route through a relay looks like any other link, except that its id is negative.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Container
from itertools import count

import attrs

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.direct.sendqueues import KEPT, KINDLY, Outlets
from twisted_p2p.core.direct.throttle import LetterThrottle
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability import level_of, standing_of
from twisted_p2p.core.interfaces import ISigner
from twisted_p2p.core.links.link import Attempt, Link, Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Answer, Ask, Cancel, Letter, Returned

_WAYS = 1_000
"""The maximum number of routes. Above it, the oldest route without an open request is dropped; open requests have their
own limits.
"""
_PAIRS = 100
"""The number of correspondent links that a relay remembers for each link, in order to notify them when it closes."""

_LEFT_OUT = "It does not admit this peer."
_RESTARTED = "It was restarted before this arrived. Try again in a moment."
"""Wire format: peers compare these two error texts (see `nodes.summaries`), so they must never be reworded."""


@attrs.define(eq=False)
class _Way:
    """A route to a peer through a relay, used like a link. Messages are valid only for the run with `incarnation`."""

    link: Link
    door: Link
    life: int


@attrs.define(eq=False)
class Letters:
    """Sends and receives relayed messages, and forwards those of other peers."""

    turn: Turn
    network: str
    membership: Membership
    links: Links
    outlets: Outlets
    signer: ISigner
    link_with: Callable[[str], Link | None]
    """Returns an open link to a peer, or None."""
    on_frame: Callable[[Link, Ask | Answer | Cancel], None]
    on_lost: Callable[[Link, Reason], None]
    on_doubt: Callable[[Link, Reason], None]
    """Called when the requests sent on a route may not have arrived."""
    on_no_way: Callable[[Link, str], None]
    """Called with a route and its relay if the relay cannot forward messages to the peer."""
    throttle: LetterThrottle = attrs.field(init=False)
    _ways: dict[int, _Way] = attrs.field(factory=dict)
    _by_end: dict[tuple[str, int], int] = attrs.field(factory=dict)
    """The id of each route, by remote peer and the id of the link to the relay."""
    _numbers: count[int] = attrs.field(factory=lambda: count(1))
    _born: int = 0
    """Our first incarnation in this run."""
    _asked_since: int = 0
    """The lowest incarnation of ours that a relayed request may name."""
    _pairs: dict[int, dict[int, Link]] = attrs.field(factory=dict)
    """For each link id, the links with which it has exchanged forwarded messages, most recently used last."""

    def __attrs_post_init__(self) -> None:
        self.throttle = LetterThrottle(self.turn, self._forward)

    def start(self) -> None:
        """Start accepting messages, but only those addressed to this run."""
        self._born = self._asked_since = self.membership.own.incarnation

    def refuse_old_questions(self) -> None:
        """Accept only requests written from now on, because a relay could replay older ones.

        Senders learn of the new incarnation in the usual way.
        """
        self.membership.begin_incarnation()
        self._asked_since = self.membership.own.incarnation

    # --- routes

    def way_to(self, peer: str, besides: Container[str]) -> Link | None:
        """Return a relayed link to a NATed peer through a connected relay that is not in `exclude`, or None."""
        entry = self.membership.entries.get(peer)
        if entry is None or not self.membership.is_alive(peer):
            return None
        for door in self.membership.where.doors(standing_of(entry.record.more)):
            link = None if door.peer in besides else self.link_with(door.peer)
            if link is not None and link.record is not None and level_of(link.record.more) > 1:
                way = self._way(peer, link, entry.record.incarnation)
                way.link.record = entry.record
                return way.link
        return None

    def _way(self, peer: str, door: Link, life: int) -> _Way:
        known = self._ways.get(self._by_end.get((peer, door.id), 0))
        if known is not None:
            known.life = life
            return known
        number = -next(self._numbers)
        link = Link(number, Attempt(Purpose.INBOUND, ("", 0)), peer=peer, is_open=True)
        way = self._ways[number] = _Way(link, door, life)
        self._by_end[peer, door.id] = number
        if len(self._ways) > _WAYS:
            idle = next(each for each in self._ways.values() if each is way or not each.link.talks)
            if idle is not way:
                self._drop(idle)
        return way

    def _drop(self, way: _Way) -> None:
        del self._ways[way.link.id]
        del self._by_end[way.link.peer, way.door.id]

    def _end(self, way: _Way, reason: Reason) -> None:
        self._drop(way)
        way.link.end = reason
        self.on_lost(way.link, reason)

    def lost(self, link: Link, reason: Reason) -> None:
        """Close the routes that used this link, and notify the peers whose messages we forwarded on it."""
        self.throttle.discard(link)
        for way in [way for way in self._ways.values() if way.door is link]:
            self._end(way, Reason.DONE)
        for other in self._pairs.pop(link.id, {}).values():
            del self._pairs[other.id][link.id]
            self.links.send(other, Returned(link.peer, reason.value))

    # --- our own messages

    def put(self, link: Link, line: bytes) -> tuple[Link, bytes] | None:
        """Encrypt a line for a relayed link. Return the link to the relay and the frame to send on it, or None."""
        way = self._ways.get(link.id)
        if way is None:
            return None
        head = wire.letter_head(self.network, way.life, self.membership.own.incarnation)
        box = self.signer.seal(link.peer, head + line)
        if box is None:
            return None
        way.door.keep(self.turn.now + KEPT)
        text = base64.b64encode(box).decode()
        return way.door, wire.encode(Letter(link.peer, self.signer.peer, text))

    def _open(self, door: Link, letter: Letter) -> None:
        """Decrypt and dispatch a message addressed to us. A damaged message cannot be attributed to any peer."""
        try:
            text = self.signer.unseal(letter.origin, base64.b64decode(letter.box, validate=True))
            life, theirs, line = wire.read_letter(self.network, text or b"")
            frame = wire.decode(line)
        except (ValueError, wire.BadFrame):
            life, theirs, frame = 0, 0, None
        # If our clock was far ahead at start-up and has been corrected, our incarnations restart from the corrected
        # time.
        first = self._asked_since if isinstance(frame, Ask) else self._born
        is_late = life < min(first, self.membership.own.incarnation)
        if is_late or not isinstance(frame, (Ask, Answer, Cancel)):
            self.turn.counts["letters_unread"] += 1
            if not isinstance(frame, Ask):
                return
        way = self._way(letter.origin, door, theirs).link
        if isinstance(frame, Ask) and not self._admits(letter.origin):
            self.outlets.say(way, Answer(frame.n, error=_LEFT_OUT))
        elif isinstance(frame, Ask) and is_late:
            # The request predates our restart. Reply with an error, because the sender may have no timeout.
            self.outlets.say(way, Answer(frame.n, error=_RESTARTED))
        else:
            self.on_frame(way, frame)

    def _admits(self, peer: str) -> bool:
        """Return whether we would accept a link from `peer`. The same rules apply to relayed messages."""
        return self.links.access.admits_letters(peer) and not self.links.conduct.is_banned(peer)

    # --- forwarding

    def on_letter(self, link: Link, letter: Letter) -> None:
        """Receive a message addressed to us, or forward it if its sender or recipient is our neighbour."""
        if letter.to == self.signer.peer:
            self._open(link, letter)
            return
        if letter.origin != link.peer:
            self.links.needless(link)
            return
        other = self._way_back(link, letter.to) or self.link_with(letter.to)
        may = letter.to != link.peer and other is not None and (other.is_neighbour or link.is_neighbour)
        if other is None or not may or not self._is_new(other) or not self.outlets.has_room(other):
            self.links.send(link, Returned(letter.to))
            return
        for end, far in ((link, other), (other, link)):
            end.keep(self.turn.now + KEPT)
            self._pair(end, far)
        if not self.throttle.forward(other, link, wire.encode(letter)):
            self.links.send(link, Returned(letter.to))

    def _forward(self, link: Link, line: bytes) -> None:
        link.keep(self.turn.now + KEPT)
        self.outlets.pass_on(link, line)

    def _way_back(self, link: Link, peer: str) -> Link | None:
        """Return the link on which `peer` last exchanged messages with the peer on `link`.

        A peer may have several links to us, and retries a request only if the link that carried it closes. The response
        must therefore use that link: on another link, it could be lost without the peer noticing.
        """
        others = reversed(self._pairs.get(link.id, {}).values())
        return next((other for other in others if other.peer == peer and other.end is None), None)

    def _pair(self, link: Link, other: Link) -> None:
        others = self._pairs.setdefault(link.id, {})
        others.pop(other.id, None)
        others[other.id] = other
        if len(others) > _PAIRS:
            eldest = next(iter(others))
            del others[eldest], self._pairs[eldest][link.id]

    def _is_new(self, link: Link) -> bool:
        return link.record is not None and level_of(link.record.more) > 1

    def on_returned(self, link: Link, frame: Returned) -> None:
        """Handle a relay's notice that it cannot forward a message, or has lost its link to the peer."""
        way = self._ways.get(self._by_end.get((frame.to, link.id), 0))
        if way is None:
            return
        if frame.reason is None:
            self.on_no_way(way.link, link.peer)
        elif (reason := Reason.of(frame.reason)) in KINDLY:
            # The peer has not restarted. It may already have resent its requests on its next link to the relay, so keep
            # the route. Our own requests may be lost.
            self.on_doubt(way.link, reason)
        else:
            self._end(way, reason)
