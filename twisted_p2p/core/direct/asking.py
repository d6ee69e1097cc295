"""Client side of RPC: sends requests and direct messages to a single peer, on an existing link or a new one.

If a link closes although the peer is healthy, for example because it evicted a neighbour, the open requests are resent
on the next link. The receiver deduplicates them by number.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container

import attrs
import msgspec

from twisted_p2p.core.actions import Answered, Fault, Reason
from twisted_p2p.core.direct.sendqueues import KEPT, KINDLY, Outlets
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability import level_of, standing_of
from twisted_p2p.core.links.link import APART, Link, Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Answer, Ask, Cancel, Record

UNDER_WAY = 64
"""The maximum number of requests in flight to one peer. Further requests are queued."""
_IDLE = 64
"""The maximum number of idle request links that are kept open for reuse."""
_TRIES = 3
"""The maximum number of links on which a request is sent."""

_NOBODY = "The peer is not in the directory. Check the peer id."
_GONE = "The peer has left the network or has failed."
TOO_OLD = "The peer runs an older version that does not support direct messages or requests."
_HIDDEN = "The peer is behind NAT, and none of its relays is reachable."
_WATCH = 5.0
"""The seconds between directory checks that a peer reached through a relay is still alive."""
_AGAIN = 10.0
"""The seconds before a relayed request is first resent."""
_LEFT_OUT = "The local allow or deny list excludes the peer."
_IN_VAIN = "A recent attempt to connect to the peer failed."
_ANOTHER = "A different peer responded at the peer's address."
_MAY_HAVE_RESTARTED = "The peer may have restarted before it responded."


@attrs.define(eq=False)
class Question:
    """An outgoing request, or a direct message whose response is only an acknowledgement.

    Attributes:
        key: The application's id for the request.
        answer: Whether the application expects a response rather than an acknowledgement.
        number: The request number on the wire, once it has been sent.
        tries: The number of links on which it has been sent.
        incarnation: The peer's newest known incarnation when the request was last sent.
        resend_at: When to resend the request, if it is relayed.
        pause: The current seconds between resends. The delay doubles each time.
    """

    key: int
    value: bytes
    topic: str = ""
    answer: bool = True
    number: int = 0
    tries: int = 0
    incarnation: int = 0
    pause: float = 0.0
    again_at: float = 0.0
    timer: Timer | None = None


@attrs.define(eq=False)
class Talk:
    """The queued and in-flight requests to one peer."""

    peer: str
    waiting: deque[Question] = attrs.field(factory=deque)
    open: dict[int, Question] = attrs.field(factory=dict)
    """The requests in flight, by number, oldest first."""
    link: Link | None = None
    door: str = ""
    """If the peer is not dialable, the relay that we are dialling instead."""
    vain: set[str] = attrs.field(factory=set)
    """The relays through which the peer could not be reached."""


@attrs.define(eq=False)
class Asking:
    """Sends requests to single peers. Each ends with one `Answered` action, unless the application cancels it."""

    turn: Turn
    membership: Membership
    links: Links
    overlay: Overlay
    outlets: Outlets
    way_to: Callable[[str, Container[str]], Link | None] = attrs.field(init=False)
    """Returns a relayed link to a NATed peer through a connected relay, excluding the given relays."""
    talks: dict[str, Talk] = attrs.field(factory=dict)
    _questions: dict[int, tuple[Talk, Question]] = attrs.field(factory=dict)
    """All open requests by key, each with its `RequestChannel`."""
    _met: dict[str, dict[int, Link]] = attrs.field(factory=dict)
    """The open links that can carry requests, by peer and link id, newest last."""
    _idle: dict[int, Link] = attrs.field(factory=dict)
    """The idle links that were dialled for requests, least recently used first."""
    _number: int = 0
    """The number of the last request."""

    # --- application interface

    def ask(self, peer: str, question: Question, timeout: float | None = None) -> None:
        """Send a request after all earlier requests to the same peer."""
        talk = self.talks.setdefault(peer, Talk(peer))
        self._questions[question.key] = talk, question
        talk.waiting.append(question)
        if timeout is not None:
            question.timer = self.turn.timers.after(timeout, lambda: self._late(question))
        self._go_on(talk)

    def cancel(self, key: int) -> None:
        """Cancel a request, and notify the peer if it has been sent."""
        if key not in self._questions:
            return
        talk, question = self._questions[key]
        if talk.link is not None and question.number in talk.open:
            self.outlets.say(talk.link, Cancel(question.number))
        self._close(question)
        self._go_on(talk)

    def abandon(self) -> list[Answered]:
        """Return a failure for each open request, because this core is stopping."""
        return [Answered(key, fault=Fault.LOST) for key in self._questions]

    def _late(self, question: Question) -> None:
        self.cancel(question.key)
        self.turn.tell(Answered(question.key, fault=Fault.LATE))

    def _close(self, question: Question) -> None:
        talk, _ = self._questions.pop(question.key)
        if talk.open.pop(question.number, None) is None:
            talk.waiting.remove(question)
        if question.timer is not None:
            question.timer.cancel()

    # --- sending requests

    def _go_on(self, talk: Talk) -> None:
        """Send as many queued requests as the in-flight limit allows."""
        if self.talks.get(talk.peer) is not talk:
            return
        if not (talk.open or talk.waiting):
            self._rest(talk)
            return
        if talk.link is None and not self._find_link(talk):
            return
        assert talk.link is not None
        while talk.waiting and len(talk.open) < UNDER_WAY:
            question = talk.waiting.popleft()
            # The first number is random, so that no peer mistakes a request for one from before our restart.
            self._number = self._number + 1 if self._number else 1 + self.turn.rng.getrandbits(51)
            question.number = self._number
            talk.open[question.number] = question
            self._say(talk.link, question)

    def _say(self, link: Link, question: Question) -> None:
        question.tries += 1
        entry = self.membership.entries.get(link.peer)
        question.incarnation = max(_incarnation_on(link), 0 if entry is None else entry.record.incarnation)
        question.pause, question.again_at = _AGAIN, self.turn.now + _AGAIN
        self._write(link, question, again=question.tries > 1)

    def _write(self, link: Link, question: Question, again: bool) -> None:
        value = msgspec.Raw(question.value)
        self.outlets.say(link, Ask(question.number, value, question.topic, question.answer, again))

    def _find_link(self, talk: Talk) -> bool:
        """Return whether a link to the peer is available. If not, dial one or fail all its requests."""
        link = self.link_with(talk.peer)
        if link is None and self.links.access.admits_letters(talk.peer):
            link = self.way_to(talk.peer, talk.vain)
        if link is None:
            self._dial(talk)
            return False
        if link.record is None or level_of(link.record.more) < 2:
            self._fail(talk, Fault.REFUSED, TOO_OLD)
            return False
        talk.link = link
        link.begin_talk()
        self._idle.pop(link.id, None)
        for question in [*talk.open.values()]:
            # A restarted peer would pass the request to its application again. Relayed links are exempt, because a peer
            # behind NAT also raises its incarnation whenever it changes a relay.
            if link.id >= 0 and question.tries and _incarnation_on(link) > question.incarnation:
                self._close(question)
                self.turn.tell(Answered(question.key, fault=Fault.LOST, why=_MAY_HAVE_RESTARTED))
            else:
                self._say(link, question)
        if not (talk.open or talk.waiting):
            self._rest(talk)
            return False
        if link.id < 0:
            self.turn.timers.after(_WATCH, lambda: self._watch(talk, link))
        return True

    def _watch(self, talk: Talk, way: Link) -> None:
        """Check that a peer reached through a relay is alive, because none of our own links closes when it fails.

        A relay drops messages while too many are queued for a slow reader. It notifies their sender, so we do not learn
        of a dropped response. Open requests are therefore resent periodically; the peer resends its response or
        continues working on it.
        """
        if self.talks.get(talk.peer) is not talk or talk.link is not way:
            return
        if not self.membership.is_alive(talk.peer):
            self.lost(way, Reason.CLOSED)
            return
        self.turn.timers.after(_WATCH, lambda: self._watch(talk, way))
        for question in talk.open.values():
            if question.again_at <= self.turn.now:
                question.pause *= 2
                question.again_at = self.turn.now + question.pause
                self._write(way, question, again=True)

    def link_with(self, peer: str) -> Link | None:
        """Return an open link to `peer`, or None."""
        return self.overlay.active.get(peer) or next(reversed(self._met.get(peer, {}).values()), None)

    def _dial(self, talk: Talk) -> None:
        """Dial the peer or one of its relays, using only addresses from the directory."""
        entry = self.membership.entries.get(talk.peer)
        if entry is None:
            self._fail(talk, Fault.AWAY, _NOBODY)
        elif not self.membership.is_alive(talk.peer):
            self._fail(talk, Fault.AWAY, _GONE)
        elif level_of(entry.record.more) < 2:
            self._fail(talk, Fault.REFUSED, TOO_OLD)
        elif not (self.links.may_connect(entry.record) and self._may_write(entry.record)):
            self._fail(talk, Fault.AWAY, _LEFT_OUT)
        elif not self.membership.where.can_dial(entry.record) or self._is_in_other_lan(entry.record):
            self._dial_door(talk, entry.record)
        elif self.links.may_dial(entry.record):
            self.links.dial(Purpose.TALK, (entry.record.ip_addr, entry.record.port), talk.peer)
        elif not self.links.dials.is_dialling(entry.record):
            self._fail(talk, Fault.AWAY, _IN_VAIN)

    def _may_write(self, record: Record) -> bool:
        return self.membership.where.can_dial(record) or self.links.access.admits_letters(record.peer)

    def _is_in_other_lan(self, record: Record) -> bool:
        """Return whether a dial to a NATed peer has failed. Peers behind a carrier-grade NAT share only a public
        address.
        """
        is_unreachable = standing_of(record.more).is_hidden and self.links.dials.was_in_vain(record)
        return is_unreachable and self.links.access.admits_letters(record.peer)

    def _dial_door(self, talk: Talk, record: Record) -> None:
        """Dial one of the relays of a NATed peer."""
        doors = self.membership.where.doors(standing_of(record.more))
        for door in [door for door in doors if door.peer not in talk.vain and level_of(door.more) > 1]:
            talk.door = door.peer
            if self.links.dials.is_dialling(door):
                return
            if self.links.may_dial(door):
                self.links.dial(Purpose.TALK, (door.ip_addr, door.port), door.peer)
                return
        self._fail(talk, Fault.AWAY, _HIDDEN)

    def _rest(self, talk: Talk) -> None:
        """Remove a channel that has no requests left."""
        del self.talks[talk.peer]
        if talk.link is not None:
            talk.link.end_talk(self.turn.now + KEPT)
            self._keep(talk.link)

    def _keep(self, link: Link) -> None:
        """Keep an idle request link for reuse, closing the oldest if there are too many."""
        if link.purpose is Purpose.TALK and not link.talks:
            self._idle[link.id] = link
            if len(self._idle) > _IDLE:
                self.links.hang_up(self._idle.pop(next(iter(self._idle))), Reason.DONE)

    # --- responses and failures

    def on_answer(self, link: Link, frame: Answer) -> None:
        """Handle a response or an acknowledgement."""
        talk = self.talks.get(link.peer)
        question = None if talk is None else talk.open.get(frame.n)
        if talk is None or question is None:
            self.turn.counts["answer_unasked"] += 1
            return
        self._close(question)
        fault = Fault.REFUSED if frame.error else None
        self.turn.tell(Answered(question.key, bytes(frame.value), fault, frame.error))
        self._go_on(talk)

    def opened(self, link: Link) -> None:
        """Resume the requests that were waiting for a link, which may have reached an unexpected peer.

        If the link has already closed or is dedicated to another purpose, those requests need another dial.
        """
        is_of_use = link.end is None and link.purpose not in APART
        if is_of_use:
            self._met.setdefault(link.peer, {})[link.id] = link
        if link.attempt.peer != link.peer:
            self.failed(link.attempt.peer, _ANOTHER)
        for talk in [each for each in self.talks.values() if link.peer in (each.peer, each.door)]:
            self._go_on(talk)
        if is_of_use:
            self._keep(link)

    def failed(self, peer: str, why: str) -> None:
        """Handle a failed dial, unless the peer is connected or is being dialled at another address."""
        entry = self.membership.entries.get(peer)
        is_dialled = entry is not None and self.links.dials.is_dialling(entry.record)
        if not peer or is_dialled or self.link_with(peer) is not None:
            return
        for talk in [each for each in self.talks.values() if each.link is None and peer in (each.peer, each.door)]:
            if talk.peer != peer:
                talk.vain.add(peer)
                self._go_on(talk)
            elif entry is not None and self._is_in_other_lan(entry.record):
                self._go_on(talk)
            else:
                self._fail(talk, Fault.AWAY, why)

    def returned(self, way: Link, door: str) -> None:
        """Try another relay, because `relay` could not forward our messages."""
        talk = self.talks.get(way.peer)
        if talk is None or talk.link is not way:
            return
        talk.vain.add(door)
        for question in talk.open.values():
            question.tries -= 1
        self.lost(way, Reason.DONE)

    def lost(self, link: Link, reason: Reason) -> None:
        """Resend or fail the requests on a closed link. If the peer may have restarted, their delivery is unknown."""
        self._idle.pop(link.id, None)
        if not link.is_open:
            self.failed(link.attempt.peer, f"The peer could not be reached: {reason.value}.")
            return
        met = self._met.get(link.peer, {})
        if met.pop(link.id, None) is not None and not met:
            del self._met[link.peer]
        talk = self.talks.get(link.peer)
        if talk is None or talk.link is not link:
            return
        talk.link = None
        # A relayed link can be reused.
        link.end_talk(self.turn.now + KEPT)
        successor = self.link_with(link.peer) if reason is Reason.REPLACED else None
        for question in [*talk.open.values()]:
            # A restarted peer replaces its dead link, too, and would pass the request to its application again.
            may_have_restarted = _incarnation_on(successor) > question.incarnation
            if reason not in KINDLY or may_have_restarted or question.tries >= _TRIES:
                self._close(question)
                self.turn.tell(Answered(question.key, fault=Fault.LOST, why=reason.value))
        # The peer may have replaced this link with another, which may be reported only after this call.
        self.turn.timers.after(0.0, lambda: self._go_on(talk))

    def _fail(self, talk: Talk, fault: Fault, why: str) -> None:
        """Fail all requests to a peer. A request that was sent on an earlier link may have arrived."""
        for question in (*talk.open.values(), *talk.waiting):
            self._close(question)
            is_lost = fault is Fault.AWAY and question.tries > 0
            self.turn.tell(Answered(question.key, fault=Fault.LOST if is_lost else fault, why=why))
        self._rest(talk)


def _incarnation_on(link: Link | None) -> int:
    """Return the incarnation in the other end's HELLO; 0 if there is none."""
    return 0 if link is None or link.record is None else link.record.incarnation
