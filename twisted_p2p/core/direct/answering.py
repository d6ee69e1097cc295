"""Questions and messages from single peers, which the application answers, within limits."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import islice

import attrs
import msgspec

from twisted_p2p.core.actions import Asked, Reason, Withdrawn
from twisted_p2p.core.direct.sendqueues import KEPT, KINDLY, Outgoing, Outlets
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Answer, Ask, Cancel

OPEN, OPEN_ALL, BYTES_ALL = 64, 1_000, 64 * 2**20
"""How many questions of one peer may be open at a time, how many of all peers, and how many bytes all open questions
and their answers may have."""
_SAID, _SAID_BYTES = 1_000, 8 * 2**20
"""How many answers are kept after they were written, and how many bytes of them: the link may have ended before they
arrived."""
_ASKERS, _NUMBERS = 1_000, 2 * OPEN
"""Peers of whose questions the last numbers are kept, and how many of these."""
_PACKED = 50_000
"""Further peers that have asked, of which only the highest numbers are kept: some 300 bytes for each."""
_LIFE = 2**32
"""Numbers that lie further apart are of two lives of the asking peer."""
_LIVES = 16
"""Lives of one peer whose highest numbers are kept."""

BUSY = "It has too many questions at the moment."
_LOST = "It has answered, but the answer is lost."


@attrs.define(eq=False, repr=False)
class Held:
    """A question that our application is answering, or whose answer waits to be written.

    Attributes:
        link: where the peer has asked last, and awaits the answer.
        size: bytes of the question, and of its answer once there is one.
    """

    link: Link
    size: int
    answer: Answer | None = None
    waits: Outgoing | None = None
    """The answer, while it waits to be written."""


@attrs.define(eq=False, repr=False)
class _Numbers:
    """Which questions of one peer we have had. A door may lose some, and then bring them behind later ones."""

    last: deque[int] = attrs.field(factory=deque)
    highest: tuple[int, ...] = ()
    """The highest number that is not in `last` any more, for each life of the peer, the last life at the end.

    We have had all questions below it, or the peer has given them up.
    """

    def add(self, number: int) -> None:
        """We have had this question now."""
        self.last.append(number)
        self.pack(_NUMBERS)

    def pack(self, rest: int = 0) -> tuple[int, ...]:
        """Keep so many single numbers, and of the others only the highest ones, which are returned."""
        while len(self.last) > rest:
            number = self.last.popleft()
            others = [high for high in self.highest if abs(high - number) >= _LIFE]
            same = [high for high in self.highest if abs(high - number) < _LIFE]
            self.highest = (*others[1 - _LIVES :], max([number, *same]))
        return self.highest

    def has(self, number: int) -> bool:
        """Whether we have had this question, in any life of the peer."""
        return number in self.last or any(0 <= high - number < _LIFE for high in self.highest)


@attrs.define(eq=False, repr=False)
class Answering:
    """The questions of others."""

    turn: Turn
    links: Links
    outlets: Outlets
    on_forgotten: Callable[[], None] = lambda: None
    """Called when we have forgotten the numbers of some old questions: a door could now bring these questions again."""
    open: dict[str, dict[int, Held]] = attrs.field(factory=dict)
    """The open questions, by the peer that asks and by number."""
    _count: int = 0
    _bytes: int = 0
    _said: dict[tuple[str, int], Answer] = attrs.field(factory=dict)
    """The last answers, the oldest first."""
    _said_bytes: int = 0
    _had: dict[str, _Numbers] = attrs.field(factory=dict)
    """The question numbers of the peers that have asked last; the most recent peer is at the end."""
    _packed: dict[str, tuple[int, ...]] = attrs.field(factory=dict)
    """`_Numbers.highest` of the peers that asked before those in `_had`."""

    def on_ask(self, link: Link, frame: Ask) -> None:
        """A peer asks a question. If we had it before, the answer is now awaited on this link."""
        peer, number, size = link.peer, frame.n, len(frame.value)
        mine = self.open.get(peer, {})
        if number in mine:
            self._move(peer, mine[number], link)
        elif (peer, number) in self._said:
            self._say_again(peer, number, link)
        elif (frame.again or link.id < 0) and self._numbers_of(peer).has(number):
            self.outlets.say(link, Answer(number, error=_LOST))
        elif len(mine) >= OPEN or self._count >= OPEN_ALL or self._bytes + size > BYTES_ALL:
            self.turn.counts["questions_over_bound"] += 1
            self.outlets.say(link, Answer(number, error=BUSY))
            if len(mine) >= OPEN:
                self.links.needless(link)
        else:
            self._note(peer, number)
            self._hold(peer, number, Held(link, size))
            self.turn.tell(Asked(peer, number, frame.topic, bytes(frame.value), frame.answer))

    def _numbers_of(self, peer: str) -> _Numbers:
        return self._had.get(peer) or _Numbers(highest=self._packed.get(peer, ()))

    def _note(self, peer: str, number: int) -> None:
        numbers = self._numbers_of(peer)
        numbers.add(number)
        self._had.pop(peer, None)
        self._packed.pop(peer, None)
        self._had[peer] = numbers
        if len(self._had) > _ASKERS:
            eldest = next(iter(self._had))
            self._packed[eldest] = self._had.pop(eldest).pack()
        if len(self._packed) > _PACKED:
            for eldest in [*islice(self._packed, _PACKED // 2)]:
                del self._packed[eldest]
            self.on_forgotten()

    def _hold(self, peer: str, number: int, held: Held) -> None:
        self.open.setdefault(peer, {})[number] = held
        self._count += 1
        self._bytes += held.size
        held.link.begin_talk()

    def _move(self, peer: str, held: Held, link: Link) -> None:
        """The peer awaits the answer on another link now. An answer waits for one link at a time, so asking again costs
        no more memory."""
        if held.link is link:
            return
        held.link.end_talk(held.link.kept_until)
        link.begin_talk()
        held.link = link
        if held.answer is not None:
            self._say(peer, held, held.answer)

    def _say_again(self, peer: str, number: int, link: Link) -> None:
        """The link on which we have answered has ended, perhaps before that came through."""
        answer = self._said.pop((peer, number))
        self._said_bytes -= len(answer.value)
        held = Held(link, len(answer.value), answer)
        self._hold(peer, number, held)
        self._say(peer, held, answer)

    def _say(self, peer: str, held: Held, answer: Answer) -> None:
        if held.waits is not None:
            held.waits.take_back()
        held.waits = self.outlets.say(held.link, answer, lambda: self._written(peer, answer))

    def answer(self, peer: str, number: int, value: bytes, error: str = "") -> None:
        """Say what our application answers. The peer may not wait for it any more."""
        held = self.open.get(peer, {}).get(number)
        if held is None or held.answer is not None:
            return
        if self._bytes + len(value) > BYTES_ALL:
            value, error = b"null", BUSY
        held.answer = Answer(number, msgspec.Raw(value), error)
        held.size += len(value)
        self._bytes += len(value)
        self._say(peer, held, held.answer)

    def _written(self, peer: str, answer: Answer) -> None:
        """The answer is on its way, or the link has ended before: then the peer asks again."""
        if self._close(peer, answer.n) is None:
            return
        self._said[peer, answer.n] = answer
        self._said_bytes += len(answer.value)
        while len(self._said) > _SAID or self._said_bytes > _SAID_BYTES:
            self._said_bytes -= len(self._said.pop(next(iter(self._said))).value)

    def _close(self, peer: str, number: int) -> Held | None:
        held = self.open.get(peer, {}).pop(number, None)
        if held is not None:
            if not self.open[peer]:
                del self.open[peer]
            self._count -= 1
            self._bytes -= held.size
            held.link.end_talk(self.turn.now + KEPT)
        return held

    def on_cancel(self, link: Link, frame: Cancel) -> None:
        """The peer does not wait for the answer any more."""
        self._withdraw(link.peer, frame.n)

    def _withdraw(self, peer: str, number: int) -> None:
        held = self._close(peer, number)
        if held is not None and held.answer is None:
            self.turn.tell(Withdrawn(peer, number))

    def lost(self, link: Link, reason: Reason) -> None:
        """A link has ended. Its peer asks again, unless that was restarted: then nobody awaits the answers any more.

        Of a peer behind a door we do not know whether it was restarted, whatever the reason.
        """
        if link.peer not in self.open:
            return
        if reason in KINDLY or link.id < 0:
            self.turn.timers.after(KEPT, lambda: self._forget(link))
        else:
            self._forget(link)

    def _forget(self, link: Link) -> None:
        for number, held in [*self.open.get(link.peer, {}).items()]:
            if held.link is link:
                self._withdraw(link.peer, number)
