"""Sends messages and questions to single peers, and answers those of others."""

from __future__ import annotations

import contextlib
import re
from collections import deque
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Answered, Asked, Fault, Talked, Withdrawn
from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.direct.asking import Question
from twisted_p2p.core.directory.facts import OURS
from twisted_p2p.core.shell import IPeerShell
from twisted_p2p.core.wire import ERROR_MAX
from twisted_p2p.errors import AskError, LogError, NoAnswer, NotRunning, P2PError, PeerAway, PeerLost
from twisted_p2p.nodes.wireerrors import NO_HANDLER, from_wire, to_wire

LOGGED = 10, 6.0
"""How many failures of callbacks are logged at once, and the seconds after which one more may be logged."""
_FAILED = "The callback there has failed: the log of that peer says why."
_UNREADABLE = "It can't be read there."
_ERRORS: dict[Fault, type[P2PError]] = {
    Fault.AWAY: PeerAway,
    Fault.LOST: PeerLost,
    Fault.LATE: NoAnswer,
    Fault.REFUSED: AskError,
}


class Direct(msgspec.Struct, frozen=True):
    """A message or a question that a peer has sent to this one only.

    Attributes:
        message, value: the JSON value that was sent, by either name.
        origin: the id of the sender.
        topic: its topic, or "".
        time: when it arrived, in seconds since 1970 by this peer's clock.
        is_question: whether the sender waits for an answer. If you have none, raise AskError.
    """

    message: Any
    origin: str
    topic: str
    time: float
    is_question: bool = False

    @property
    def value(self) -> Any:
        """The JSON value that was sent."""
        return self.message


Respond = Callable[[Direct], Any]
"""A function that returns the answer, or a Deferred of the answer."""


def check_peer(peer: object) -> str:
    """Return the id of a peer. Raises TypeError or ValueError if this is none."""
    if not isinstance(peer, str):
        raise TypeError(f"A peer's id is a text, like message.origin, and not {peer!r}.")
    if not re.fullmatch("[0-9a-f]{64}", peer):
        raise ValueError(f"{peer!r} is no peer's id: that has 64 hex digits, like message.origin.")
    return str(peer)


def _error_of(fault: Fault, why: str) -> P2PError:
    """The error for the caller. If the other peer has refused the question, it has exactly the text of that peer."""
    error = _ERRORS[fault]
    if fault is Fault.REFUSED or not why:
        return error(from_wire(why))
    return error(f"{error.__doc__} {why}")


def _decode_answer(data: bytes) -> Any:
    try:
        return msgspec.json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise AskError("Its answer can't be read.") from None


@attrs.define(eq=False, repr=False)
class _Queue:
    """Messages of one peer that wait for the application, each with its number. They are handed over one at a time.

    So a peer that sends faster than the callback can work has to wait.
    """

    waiting: deque[tuple[int, Direct]] = attrs.field(factory=deque)
    is_busy: bool = False


class Directs:
    """The messages and questions of one node to single peers, and those of single peers to the node.

    Args:
        respond: answers for the application. What it returns or raises is sent to the peer that asks.
        encode: converts a value to JSON. Raises NotJSON, MessageTooBig.
        date: returns the time, in seconds since 1970.
        own: functions that answer questions of the protocol itself, by topic. The application never sees these
            questions. The functions may raise AskError.
    """

    log = Logger()

    def __init__(
        self,
        shell: IPeerShell,
        respond: Respond,
        encode: Callable[[Any], bytes],
        date: Callable[[], float],
        own: Mapping[str, Respond] | None = None,
    ) -> None:
        self._answer, self._own = respond, {**(own or {})}
        self._own_prefixes: dict[str, Respond] = {}
        self._shell, self._clock, self._encode, self._date = shell, shell.clock, encode, date
        self._keys = count(1)
        self._asked: dict[int, Deferred[Any]] = {}
        """Our own questions and messages that have no answer yet, by their keys."""
        self._answering: dict[tuple[str, int], Deferred[Any]] = {}
        """Questions of others that are being answered, by the id of the peer and the number of the question."""
        self._queues: dict[str, _Queue] = {}
        self._failures = TokenBuckets(*LOGGED)

    # --- to other peers

    def ask(self, peer: object, value: Any, topic: str, answer: bool, timeout: float | None) -> Deferred[Any]:
        """Send a question or a message to a peer.

        Returns:
            A Deferred of the answer; for a message, it fires with None once the message has arrived.
        """
        return self._send(peer, value, topic, answer, timeout).addCallback(_decode_answer)

    def ask_raw(self, peer: str, value: Any, topic: str, timeout: float | None) -> Deferred[bytes]:
        """Send a request to a peer. Returns a Deferred of the reply as undecoded JSON."""
        return self._send(peer, value, topic, True, timeout)

    def _send(self, peer: object, value: Any, topic: str, answer: bool, timeout: float | None) -> Deferred[bytes]:
        to, question = check_peer(peer), Question(next(self._keys), self._encode(value), topic, answer)
        if to == self._shell.peer:
            raise ValueError("That is this very peer, which can't ask itself.")
        asked = self._asked[question.key] = Deferred(lambda _: self._cancel(question.key))
        try:
            self._shell.run(lambda core, now: core.ask(to, question, timeout, now))
        except P2PError:
            del self._asked[question.key]
            return fail()
        return asked

    def _cancel(self, key: int) -> None:
        self._asked.pop(key, None)
        # If our log can't be written, we have no links, and the other peer has dropped the question.
        with contextlib.suppress(LogError):
            self._shell.run(lambda core, now: core.cancel(key, now))

    def told(self, told: Talked) -> None:
        """The core has news of our questions, or of those of others."""
        if isinstance(told, Answered):
            self._answered(told)
        elif isinstance(told, Asked):
            self._heard(told)
        else:
            self._withdrawn(told)

    def _answered(self, answered: Answered) -> None:
        asked = self._asked.pop(answered.key, None)
        if asked is None:
            return
        if answered.fault is not None:
            asked.errback(_error_of(answered.fault, answered.why))
        else:
            asked.callback(answered.value)

    def end(self) -> None:
        """The node has stopped. All open questions fail."""
        answering, self._answering = self._answering, {}
        self._queues = {}
        for key in [*self._asked]:
            asked = self._asked.pop(key, None)
            if asked is not None:  # a callback of one may have cancelled it
                asked.errback(NotRunning())
        for running in answering.values():
            running.cancel()

    # --- from other peers

    def answer_by(self, respond: Respond) -> None:
        """Let another function answer for the application from now on."""
        self._answer = respond

    def answer_own(self, topic: str, respond: Respond) -> None:
        """Let a function answer questions of the protocol itself about a topic whose name begins with "p2p"."""
        self._own[topic] = respond

    def answer_prefix(self, prefix: str, respond: Respond) -> None:
        """Let a function answer all internal topics that begin with `prefix` and have no function of their own."""
        self._own_prefixes[prefix] = respond

    def remove_own(self, topic: str) -> None:
        """Undo `answer_own`."""
        self._own.pop(topic, None)

    def _heard(self, asked: Asked) -> None:
        try:
            value = msgspec.json.decode(asked.value)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            self._say(asked.peer, asked.number, error=_UNREADABLE)
            return
        direct = Direct(value, asked.peer, asked.topic, self._date(), asked.answer)
        if asked.topic.startswith(OURS):
            self._answer_own(asked, direct)
            return
        if asked.answer:
            self._respond(asked.number, direct, self._answer)
        else:
            queue = self._queues.setdefault(asked.peer, _Queue())
            queue.waiting.append((asked.number, direct))
            self._hand_over(asked.peer, queue)

    def _answer_own(self, asked: Asked, direct: Direct) -> None:
        """Answer a question of the protocol itself."""
        by_prefix = (respond for prefix, respond in self._own_prefixes.items() if asked.topic.startswith(prefix))
        own = self._own.get(asked.topic) or next(by_prefix, None)
        if own is None or not asked.answer:
            self._say(asked.peer, asked.number, error=NO_HANDLER)
        else:
            self._respond(asked.number, direct, own)

    def _respond(self, number: int, direct: Direct, answer: Respond) -> None:
        key = direct.origin, number
        running = self._answering[key] = maybeDeferred(answer, direct)

        def done(result: Any) -> None:
            if self._answering.get(key) is running:
                del self._answering[key]
                self._settle(direct.origin, number, result)

        running.addBoth(done)

    def _settle(self, peer: str, number: int, result: Any) -> None:
        """Send the answer of a callback, or the reason why there is none."""
        if not isinstance(result, Failure):
            try:
                self._say(peer, number, self._encode(result))
                return
            except P2PError:
                result = Failure()
        if result.check(AskError):
            self._say(peer, number, error=str(result.value))
        else:
            self._log_failure("An answer of the application failed", result)
            self._say(peer, number, error=_FAILED)

    def _log_failure(self, what: str, failure: Failure) -> None:
        """Log that a callback has failed, but not too often: other peers decide how often that happens."""
        if self._failures.try_take("", self._clock.seconds()):
            self.log.failure(what, failure)

    def _hand_over(self, peer: str, queue: _Queue) -> None:
        """Give the application the next message. It has arrived as soon as the callback begins."""
        while queue.waiting and not queue.is_busy:
            queue.is_busy = True
            number, direct = queue.waiting.popleft()
            refused: list[str] = []
            running = maybeDeferred(self._answer, direct)
            running.addErrback(self._refuse, refused)
            # A callback can refuse a message only at once. After that the message has arrived.
            self._say(peer, number, error="".join(refused))
            running.addBoth(self._handed_over, peer, queue)
        self._drop_idle(peer, queue)

    def _drop_idle(self, peer: str, queue: _Queue) -> None:
        if not (queue.waiting or queue.is_busy) and self._queues.get(peer) is queue:
            del self._queues[peer]

    def _refuse(self, failure: Failure, refused: list[str]) -> None:
        if failure.check(AskError):
            refused.append(str(failure.value))
        else:
            self._log_failure("A callback of the application failed", failure)

    def _handed_over(self, _: object, peer: str, queue: _Queue) -> None:
        queue.is_busy = False
        if queue.waiting:
            self._clock.callLater(0, self._hand_over, peer, queue)
        self._drop_idle(peer, queue)

    def _say(self, peer: str, number: int, value: bytes = b"null", error: str = "") -> None:
        text = to_wire(error)[:ERROR_MAX].encode(errors="replace").decode()
        # If our log can't be written, we have no links, and the other peer does not wait any more.
        with contextlib.suppress(LogError):
            self._shell.run(lambda core, now: core.answer(peer, number, value, text, now))

    def _withdrawn(self, withdrawn: Withdrawn) -> None:
        """A peer has withdrawn its question. It is dropped, or the callback that answers it is cancelled."""
        queue = self._queues.get(withdrawn.peer)
        if queue is not None:
            queue.waiting = deque(each for each in queue.waiting if each[0] != withdrawn.number)
        running = self._answering.pop((withdrawn.peer, withdrawn.number), None)
        if running is not None:
            running.addErrback(lambda _: None)
            running.cancel()
