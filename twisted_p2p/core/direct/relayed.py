"""Letters: messages between two peers through a third one, if nobody can connect to the receiver.

The third one is a door of it: a neighbour that its record names. It passes letters on, can't read them, and keeps none.
For whoever asks and answers, the way through a door is a link like any other, but for its number, which is negative.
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
"""How many ways are kept. If there are more, the oldest one without an open question is forgotten; open questions have
limits of their own."""
_PAIRS = 100
"""A door remembers for each link so many others with whose peers it has exchanged letters: when the link ends, it tells
those peers."""

_LEFT_OUT = "It does not admit this peer."
_RESTARTED = "It was restarted before this arrived. Try again in a moment."


@attrs.define(eq=False)
class _Way:
    """A way to a hidden peer, used like a link. `life`: an incarnation of that peer; letters count in no later one."""

    link: Link
    door: Link
    life: int


@attrs.define(eq=False)
class Letters:
    """Our letters, and those of others that pass through us."""

    turn: Turn
    network: str
    membership: Membership
    links: Links
    outlets: Outlets
    signer: ISigner
    link_with: Callable[[str], Link | None]
    """An open link with this peer."""
    on_frame: Callable[[Link, Ask | Answer | Cancel], None]
    on_lost: Callable[[Link, Reason], None]
    on_doubt: Callable[[Link, Reason], None]
    """What we have asked by this way may not have arrived."""
    on_no_way: Callable[[Link, str], None]
    """Called with a way and its door, if that door can't pass letters on to the peer."""
    throttle: LetterThrottle = attrs.field(init=False)
    _ways: dict[int, _Way] = attrs.field(factory=dict)
    _by_end: dict[tuple[str, int], int] = attrs.field(factory=dict)
    """The number of the way to a peer by a door's link."""
    _numbers: count[int] = attrs.field(factory=lambda: count(1))
    _born: int = 0
    """Our first incarnation of this life."""
    _asked_since: int = 0
    """The incarnation of ours that a question in a letter must name, or a later one."""
    _pairs: dict[int, dict[int, Link]] = attrs.field(factory=dict)
    """For each link, by number, the other links between which and this one we have passed letters on; the last used one
    is at the end."""

    def __attrs_post_init__(self) -> None:
        self.throttle = LetterThrottle(self.turn, self._forward)

    def start(self) -> None:
        """Accept letters from now on, but only those that are for this life."""
        self._born = self._asked_since = self.membership.own.incarnation

    def refuse_old_questions(self) -> None:
        """Accept only questions that are written from now on: a door may have kept older ones, to send them again.

        Their writers learn of our new incarnation as of any other.
        """
        self.membership.begin_incarnation()
        self._asked_since = self.membership.own.incarnation

    # --- ways

    def way_to(self, peer: str, besides: Container[str]) -> Link | None:
        """The way to a hidden peer by a door with which we have a link, other than these."""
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
        """A link has ended: with a door, and the peers behind it are still there; or with one to whom we are a door."""
        self.throttle.discard(link)
        for way in [way for way in self._ways.values() if way.door is link]:
            self._end(way, Reason.DONE)
        for other in self._pairs.pop(link.id, {}).values():
            del self._pairs[other.id][link.id]
            self.links.send(other, Returned(link.peer, reason.value))

    # --- our own letters

    def put(self, link: Link, line: bytes) -> tuple[Link, bytes] | None:
        """The letter of a line for the other end of a way, and the link by which it goes; None: there is no way."""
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
        """Read a letter to us. If it is damaged, no peer that we know is to blame."""
        try:
            text = self.signer.unseal(letter.origin, base64.b64decode(letter.box, validate=True))
            life, theirs, line = wire.read_letter(self.network, text or b"")
            frame = wire.decode(line)
        except (ValueError, wire.BadFrame):
            life, theirs, frame = 0, 0, None
        # Where our clock was far ahead when this life began, and was put right, our records count from there anew.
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
            # Its writer has not heard of this life yet, and may wait without a time limit.
            self.outlets.say(way, Answer(frame.n, error=_RESTARTED))
        else:
            self.on_frame(way, frame)

    def _admits(self, peer: str) -> bool:
        """Whether we would take a link with this peer: a way through a door is as good as one."""
        return self.links.access.admits_letters(peer) and not self.links.conduct.is_banned(peer)

    # --- letters of others

    def on_letter(self, link: Link, letter: Letter) -> None:
        """A letter for us, or from one peer that has a link with us to another one; one of the two is a neighbour."""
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
        """The link by which a peer has last exchanged letters with the one at the end of `link`.

        The peer may have several links with us. If it asks by one, and that link ends, it asks again; so its answers go
        there, too. The end of another link would tell it nothing, and an answer that was lost there would be missing.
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
        """A door can't pass a letter on, or has lost its link with the peer behind it: to us that is our own link."""
        way = self._ways.get(self._by_end.get((frame.to, link.id), 0))
        if way is None:
            return
        if frame.reason is None:
            self.on_no_way(way.link, link.peer)
        elif (reason := Reason.of(frame.reason)) in KINDLY:
            # The peer goes on as it was. What it has asked us it may have asked by its next link with the door already,
            # so the way stays. What we have asked it may be lost.
            self.on_doubt(way.link, reason)
        else:
            self._end(way, reason)
