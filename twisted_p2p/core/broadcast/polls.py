"""Questions to all peers. Each travels with a wave, and the signed answers return with its echo.

A question is asked again, by further waves, if a link was lost while answers were awaited: peers behind that link may
not have been asked, or their answers may be lost. So a peer remembers which questions its application was handed, and
what it has answered: nobody is handed a question twice.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs
import msgspec

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Asked, Polled, PollState, Withdrawn
from twisted_p2p.core.broadcast.waves import Carried, Waves
from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.directory.facts import OURS
from twisted_p2p.core.interfaces import ISigner, IVerifier
from twisted_p2p.core.turn import Turn

WAVES = 2**64
"""Our application knows a question to everybody by its name and this: no other number is so high."""
AT_ONCE, PAUSE = 10, 1.0
"""Questions that we ask everybody at once, and the seconds until we may ask one more."""
BORNE = 2 * AT_ONCE
"""Questions of one peer that are passed on at once: some may have been under way for longer than others."""
REMEMBERED = 100_000
"""Questions of others that are never handed over again: over a day of one a second."""
REPEATS = 8
"""Waves by which one question is passed on at most: whoever repeats it may be hostile."""
_PROMPT = 0.5
"""The share of a wave's time in which no peer up to six hops away times out, since each hop passes on 90%."""
_AGAIN = 0.5
"""Seconds before a question is repeated for the second time; the pause doubles with each further time."""


@attrs.define(eq=False, repr=False)
class _Poll:
    """A question of ours.

    Attributes:
        caller: whom the answers are for.
        waves: names of the waves that are under way with it.
        repeats: how often it was repeated.
        is_waiting: it is to be asked, or repeated, a little later.
        is_streamed: the caller is notified of answers as they arrive.
        is_cut: a link was lost, and the request was not repeated afterwards.
        prompt_until: an echo after this time may come from a peer that has given up waiting for those behind it.
    """

    caller: int
    inquiry: wire.Inquiry
    began: float
    until: float
    answers: dict[str, bytes] = attrs.field(factory=dict)
    waves: dict[str, None] = attrs.field(factory=dict)
    repeats: int = 0
    is_waiting: bool = False
    is_streamed: bool = False
    is_cut: bool = False
    prompt_until: float = 0.0


@attrs.define(eq=False, repr=False)
class _Heard:
    """A question of another peer that can still be answered.

    Attributes:
        waves: names of the waves that have brought it, and by which the answer returns.
        times: how many there were.
        is_answered: our application has answered, or is not asked; then `reply` is the answer, None if there is none.
    """

    asker: str
    sig: str
    waves: dict[str, None]
    times: int = 1
    is_answered: bool = False
    reply: wire.Reply | None = None


@attrs.define(eq=False, repr=False)
class Polls:
    """Questions of ours to everybody, and those of others to us."""

    turn: Turn
    network: str
    signer: ISigner
    verifier: IVerifier
    waves: Waves
    _polls: dict[str, _Poll] = attrs.field(factory=dict)
    """Our questions, by name."""
    _queue: dict[str, None] = attrs.field(factory=dict)
    """Names of our questions whose turn has not come yet. Others drop what is over their bound, so we wait."""
    _heard: dict[str, _Heard] = attrs.field(factory=dict)
    """Questions of others, by name."""
    _had: dict[str, None] = attrs.field(factory=dict)
    """Names of all questions of others that have come, the latest last."""
    _was_internal: bool = False
    """Whether the last request that left the queue was one of the protocol itself."""
    _since: float = 0.0
    """When this life began."""
    _rates: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(BORNE, PAUSE))
    _pace: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(AT_ONCE, PAUSE))

    def __attrs_post_init__(self) -> None:
        self.waves.carry_questions(self._asked, self._answered, self._cut, self._done, self._late)

    def start(self) -> None:
        """A life begins."""
        self._since = self.turn.now

    # --- ours

    def ask(self, caller: int, topic: str, value: bytes, timeout: float, is_streamed: bool = False) -> None:
        """Ask everybody; one `Polled` has the answers that have come once all have, or the time is up.

        The time begins now, also if the question has to wait for its turn.
        """
        peer, name, now = self.signer.peer, self.waves.new_name(), self.turn.now
        sig = self.signer.sign(wire.inquiry_bytes(self.network, peer, name, topic, value))
        inquiry = wire.Inquiry(peer, msgspec.Raw(value), sig, topic)
        self._polls[name] = _Poll(caller, inquiry, now, now + timeout, is_waiting=True, is_streamed=is_streamed)
        self._queue[name] = None
        if len(self._queue) == 1:
            self._ask_next()
        if name in self._queue:
            self.turn.timers.after(timeout, lambda: self._leave_queue(name))

    def _ask_next(self) -> None:
        """Ask the questions whose turn has come."""
        while self._queue:
            # The application and the protocol take turns, so that neither starves the other.
            others = (name for name in self._queue if self._is_internal(name) != self._was_internal)
            name = next(others, next(iter(self._queue)))
            if self._polls[name].until <= self.turn.now:
                # On a slow machine its turn may come before we notice that its time is up.
                self._leave_queue(name)
                continue
            if not self._pace.try_take("", self.turn.now):
                self.turn.timers.after(PAUSE, self._ask_next)
                return
            del self._queue[name]
            self._was_internal = self._is_internal(name)
            self._send(name, name)

    def _is_internal(self, name: str) -> bool:
        return self._polls[name].inquiry.topic.startswith(OURS)

    def _leave_queue(self, name: str) -> None:
        """The time is up for a question; if its turn has not come until now it is never asked."""
        if name in self._queue:
            del self._queue[name]
            self.turn.counts["polls_not_asked"] += 1
            self.turn.tell(Polled(self._polls.pop(name).caller, {}, PollState.NOT_SENT))

    def _send(self, name: str, wave: str) -> None:
        """Send a question by a wave of this name."""
        poll = self._polls[name]
        poll.is_waiting, poll.is_cut, poll.waves[wave] = False, False, None
        poll.prompt_until = self.turn.now + _PROMPT * (poll.until - self.turn.now)
        age = round(self.turn.now - poll.began, 2) if wave != name else 0.0
        self.waves.poll(wave, Carried(name, poll.inquiry, age), poll.until - self.turn.now)

    def abandon(self) -> list[Polled]:
        """This core ends, and nothing more comes."""
        return [
            Polled(poll.caller, poll.answers, PollState.NOT_SENT if name in self._queue else PollState.UNFINISHED)
            for name, poll in self._polls.items()
        ]

    def _answered(self, name: str, wave: str, answers: Sequence[wire.Reply]) -> None:
        """Answers to a question of ours have come. A peer that has passed them on may have made some up."""
        poll = self._polls.get(name)
        if poll is None:
            return
        new = dict[str, bytes]()
        for peer, value, sig in answers:
            signed = wire.reply_bytes(self.network, peer, name, value)
            if peer not in poll.answers and self.verifier.verify(peer, signed, sig):
                poll.answers[peer] = new[peer] = bytes(value)
        if new and poll.is_streamed:
            self.turn.tell(Polled(poll.caller, new, PollState.RUNNING))

    def _cut(self, name: str) -> None:
        """A link was lost by which answers were to come: ask again, those who know the question repeat their answer."""
        poll = self._polls.get(name)
        if poll is None:
            return
        poll.is_cut = True
        if poll.is_waiting or poll.repeats >= REPEATS - 1:
            return
        poll.is_waiting = True
        pause = _AGAIN * 2 ** (poll.repeats - 1) if poll.repeats else 0.0
        poll.repeats += 1
        self.turn.timers.after(pause, lambda: self._repeat(name))

    def _repeat(self, name: str) -> None:
        poll = self._polls.get(name)
        if poll is not None and self.turn.now < poll.until:
            self._send(name, self.waves.new_name())
        elif poll is not None:
            self._finish(name)

    def _done(self, name: str, wave: str) -> None:
        """No more answers come by this wave."""
        poll = self._polls.get(name)
        if poll is not None:
            poll.waves.pop(wave, None)
            if not (poll.waves or poll.is_waiting):
                self._finish(name)

    def _finish(self, name: str) -> None:
        poll = self._polls.pop(name)
        is_finished = self.turn.now < poll.prompt_until and not poll.is_cut
        self.turn.tell(Polled(poll.caller, poll.answers, PollState.FINISHED if is_finished else PollState.UNFINISHED))

    # --- those of others

    def _asked(self, wave: str, question: Carried, source: str) -> bool:
        """A wave brings a question; whether it is to be passed on. Our application is handed it if it is new."""
        name, inquiry = question.name, question.inquiry
        heard = self._heard.get(name)
        if heard is not None and name != wave and heard.sig == inquiry.sig and heard.times < REPEATS:
            heard.times += 1
            heard.waves[wave] = None
            self._reply_soon(heard, wave)
            return True
        if name in self._had:
            self.turn.counts["polls_repeated"] += 1
            return False
        if not self._is_good(name, inquiry, source):
            return False
        self._had[name] = None
        if len(self._had) > REMEMBERED:
            del self._had[next(iter(self._had))]
        heard = self._heard[name] = _Heard(inquiry.peer, inquiry.sig, {wave: None})
        if name in self.waves.delivered or question.age > self.turn.now - self._since:
            # The question is older than this life of our peer, so our application may have answered it already.
            heard.is_answered = True
            self._reply_soon(heard, wave)
        else:
            self.waves.delivered.add(name)
            self.turn.tell(Asked(inquiry.peer, WAVES + int(name, 16), inquiry.topic, bytes(inquiry.value), answer=True))
        return True

    def _is_good(self, name: str, inquiry: wire.Inquiry, source: str) -> bool:
        """Whether a question is signed by its asker, and is not one too many."""
        now, peer, value = self.turn.now, inquiry.peer, inquiry.value
        # Anybody can make keys without end, so what those ask of whom we do not know counts as of who brings it.
        is_known = self.waves.membership.is_sample or self.waves.membership.is_alive(peer)
        payer = peer if is_known else source
        if peer == self.signer.peer or len(value) > wire.QUESTION_MAX or not self._rates.has(payer, now):
            self.turn.counts["polls_dropped"] += 1
            return False
        if not self.verifier.verify(
            peer, wire.inquiry_bytes(self.network, peer, name, inquiry.topic, value), inquiry.sig
        ):
            self.turn.counts["polls_forged"] += 1
            return False
        self._rates.take(payer, now)
        return True

    def _reply_soon(self, heard: _Heard, wave: str) -> None:
        """Send the answer, if there is one already, by a wave that is just being taken."""
        if heard.is_answered:
            self.turn.timers.after(0, lambda: self.waves.reply(wave, heard.reply))

    def answer(self, number: int, value: bytes, error: str) -> None:
        """Say what our application answers; with an error, nothing."""
        name = f"{number - WAVES:016x}"
        heard = self._heard.get(name)
        if heard is None or heard.is_answered:
            return
        heard.is_answered = True
        if not error and len(value) <= wire.REPLY_MAX:
            sig = self.signer.sign(wire.reply_bytes(self.network, self.signer.peer, name, value))
            heard.reply = self.signer.peer, msgspec.Raw(value), sig
        for wave in heard.waves:
            self.waves.reply(wave, heard.reply)

    def _late(self, name: str, wave: str) -> None:
        """The time of a wave is up; after the last one nobody waits for our answer any more."""
        heard = self._heard.get(name)
        if heard is None:
            return
        heard.waves.pop(wave, None)
        if not heard.waves:
            del self._heard[name]
            if not heard.is_answered:
                self.turn.tell(Withdrawn(heard.asker, WAVES + int(name, 16)))

    def expire(self) -> None:
        """Forget who has asked nothing for a while."""
        self._rates.expire(self.turn.now)
