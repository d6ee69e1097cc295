"""Messages and questions to single peers, on an existing link or a new one.

Where a link ends though nothing is amiss with the other end, as when a neighbour makes room for another one, what is
still open is said again on the next link. The other end goes by the numbers, and acts on each once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container

import attrs
import msgspec

from twisted_p2p.core.actions import Answered, Fault, Reason
from twisted_p2p.core.direct.outlets import KEPT, KINDLY, Outlets
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.standing import level_of, standing_of
from twisted_p2p.core.links.link import APART, Link, Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Answer, Ask, Cancel, Record

UNDER_WAY = 64
"""Questions to one peer that are open at a time; the next ones wait here."""
_IDLE = 64
"""How many links that were dialled for a question, and have none now, are kept for the next question."""
_TRIES = 3
"""A question is said on so many links at most."""

_NOBODY = "Nobody of that id is known here."
_GONE = "It has left, or failed."
TOO_OLD = "It runs an older version, which takes no messages of this kind."
_HIDDEN = "It is behind a router, and none of those through whom it takes part can be reached."
_WATCH = 5.0
"""Every so many seconds we look in the directory whether a peer behind a door is still alive."""
_AGAIN = 10.0
"""Seconds after which a question is said again for the first time by a way through a door."""
_LEFT_OUT = "The lists of this peer leave it out."
_IN_VAIN = "It could not be reached a moment ago."
_ANOTHER = "Somebody else is at its address."
_MAY_HAVE_RESTARTED = "The peer may have restarted before it answered."


@attrs.define(eq=False)
class Question:
    """A question of ours, or a message, whose answer says that it has arrived.

    Attributes:
        key: what our application calls it.
        answer: whether the application awaits an answer; else only the word that the message has arrived.
        number: its number on the wire, once it was written.
        tries: on how many links it was written.
        incarnation: the newest incarnation of the peer that we knew when we last wrote it.
        again_at: when it is written again, if it goes through a door.
        pause: seconds between the last two times; the next pause is twice as long.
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
    """All that we have to say to one peer."""

    peer: str
    waiting: deque[Question] = attrs.field(factory=deque)
    open: dict[int, Question] = attrs.field(factory=dict)
    """The questions that were written and not answered yet, by number, the oldest first."""
    link: Link | None = None
    door: str = ""
    """If nobody can dial the peer: the neighbour of the peer that we dial instead, to pass our messages on."""
    vain: set[str] = attrs.field(factory=set)
    """Doors through which we could not reach the peer."""


@attrs.define(eq=False)
class Asking:
    """Our questions to single peers. Each ends in one `Answered`, unless our application cancels it."""

    turn: Turn
    membership: Membership
    links: Links
    overlay: Overlay
    outlets: Outlets
    way_to: Callable[[str, Container[str]], Link | None] = attrs.field(init=False)
    """The way to a hidden peer by a door with which we have a link, other than these."""
    talks: dict[str, Talk] = attrs.field(factory=dict)
    _questions: dict[int, tuple[Talk, Question]] = attrs.field(factory=dict)
    """All open questions, by key, each with the `Talk` that it belongs to."""
    _met: dict[str, dict[int, Link]] = attrs.field(factory=dict)
    """The open links with each peer that may carry messages, by number; the last one that has opened is at the end."""
    _idle: dict[int, Link] = attrs.field(factory=dict)
    """The links that we dialled for a question and that have none now; the one that is unused for longest comes
    first."""
    _number: int = 0
    """The number of the last question."""

    # --- what our application does

    def ask(self, peer: str, question: Question, timeout: float | None = None) -> None:
        """Send this question after all that was said to the same peer before."""
        talk = self.talks.setdefault(peer, Talk(peer))
        self._questions[question.key] = talk, question
        talk.waiting.append(question)
        if timeout is not None:
            question.timer = self.turn.timers.after(timeout, lambda: self._late(question))
        self._go_on(talk)

    def cancel(self, key: int) -> None:
        """Our application does not wait for this answer any more."""
        if key not in self._questions:
            return
        talk, question = self._questions[key]
        if talk.link is not None and question.number in talk.open:
            self.outlets.say(talk.link, Cancel(question.number))
        self._close(question)
        self._go_on(talk)

    def abandon(self) -> list[Answered]:
        """This core ends: returns the ends of all open questions."""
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

    # --- writing the questions

    def _go_on(self, talk: Talk) -> None:
        """Send what may be sent now."""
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
            # The first number is drawn by chance, so that nobody takes a question for one from before our restart.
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
        """Whether there is a link to the peer now; else one is dialled, or all its questions have failed."""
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
        """Look whether a peer behind a door still answers: no link of ours ends when it dies.

        A door drops letters while too many wait for a slow reader. It tells their writer, but not us if that was an
        answer. So we say again now and then what is open; the other end answers again, or goes on with it.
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
        """An open link with this peer."""
        return self.overlay.active.get(peer) or next(reversed(self._met.get(peer, {}).values()), None)

    def _dial(self, talk: Talk) -> None:
        """Dial the address that the directory has of a peer, and no other."""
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
        """Whether a dial to a hidden peer has failed. Peers behind a carrier-grade NAT share only a public address."""
        is_unreachable = standing_of(record.more).is_hidden and self.links.dials.was_in_vain(record)
        return is_unreachable and self.links.access.admits_letters(record.peer)

    def _dial_door(self, talk: Talk, record: Record) -> None:
        """Dial one of the doors of a hidden peer."""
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
        """There is nothing to say to this peer now."""
        del self.talks[talk.peer]
        if talk.link is not None:
            talk.link.end_talk(self.turn.now + KEPT)
            self._keep(talk.link)

    def _keep(self, link: Link) -> None:
        """A link that was dialled for this serves the next question, too, unless there are too many."""
        if link.purpose is Purpose.TALK and not link.talks:
            self._idle[link.id] = link
            if len(self._idle) > _IDLE:
                self.links.hang_up(self._idle.pop(next(iter(self._idle))), Reason.DONE)

    # --- answers, and what goes wrong

    def on_answer(self, link: Link, frame: Answer) -> None:
        """An answer, or the word that a message is there."""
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
        """There is a link, perhaps with somebody else than was expected.

        It may have ended already, or be for something else alone: what has waited for that dial needs another one.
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
        """A peer could not be dialled; but it may be dialled at another address, too."""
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
        """A door could not pass on what we have said; there may be another door."""
        talk = self.talks.get(way.peer)
        if talk is None or talk.link is not way:
            return
        talk.vain.add(door)
        for question in talk.open.values():
            question.tries -= 1
        self.lost(way, Reason.DONE)

    def lost(self, link: Link, reason: Reason) -> None:
        """A link has ended. If the other end has changed meanwhile, nobody knows which messages it has had."""
        self._idle.pop(link.id, None)
        if not link.is_open:
            self.failed(link.attempt.peer, f"It could not be reached: {reason.value}.")
            return
        met = self._met.get(link.peer, {})
        if met.pop(link.id, None) is not None and not met:
            del self._met[link.peer]
        talk = self.talks.get(link.peer)
        if talk is None or talk.link is not link:
            return
        talk.link = None
        # A way through a door may serve again.
        link.end_talk(self.turn.now + KEPT)
        successor = self.link_with(link.peer) if reason is Reason.REPLACED else None
        for question in [*talk.open.values()]:
            # A restarted peer replaces its dead link, too, and would pass the request to its application again.
            may_have_restarted = _incarnation_on(successor) > question.incarnation
            if reason not in KINDLY or may_have_restarted or question.tries >= _TRIES:
                self._close(question)
                self.turn.tell(Answered(question.key, fault=Fault.LOST, why=reason.value))
        # The other end may have replaced this link by another one, which we may hear of only after this.
        self.turn.timers.after(0.0, lambda: self._go_on(talk))

    def _fail(self, talk: Talk, fault: Fault, why: str) -> None:
        """Nothing can be said to this peer. What was said on an earlier link may have arrived."""
        for question in (*talk.open.values(), *talk.waiting):
            self._close(question)
            is_lost = fault is Fault.AWAY and question.tries > 0
            self.turn.tell(Answered(question.key, fault=Fault.LOST if is_lost else fault, why=why))
        self._rest(talk)


def _incarnation_on(link: Link | None) -> int:
    """Return the incarnation in the other end's HELLO; 0 if there is none."""
    return 0 if link is None or link.record is None else link.record.incarnation
