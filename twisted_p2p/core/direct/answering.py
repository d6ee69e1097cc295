"""Server side of RPC: delivers requests and direct messages to the application once each, and sends the responses."""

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
"""The limits on open requests: the number per peer, the total number, and the total bytes of requests and responses."""
_SAID, _SAID_BYTES = 1_000, 8 * 2**20
"""The number and total bytes of cached responses. A link may close before a written response arrives."""
_ASKERS, _NUMBERS = 1_000, 2 * OPEN
"""The number of peers whose recent request numbers are kept, and how many numbers are kept for each."""
_PACKED = 50_000
"""The number of further requesters for which only the highest numbers are kept, at about 300 bytes each."""
_LIFE = 2**32
"""Request numbers that are at least this far apart belong to different runs of the requester."""
_LIVES = 16
"""The number of runs per peer whose highest numbers are kept."""

BUSY = "It has too many questions at the moment."
_LOST = "It has answered, but the answer is lost."
"""Wire format, like `BUSY`: peers compare these error texts, so they must never be reworded."""


@attrs.define(eq=False, repr=False)
class Held:
    """A request that the application is handling, or whose response is waiting to be written.

    Attributes:
        link: The link on which the request last arrived, and on which the response is expected.
        size: The bytes of the request, plus those of its response once it exists.
    """

    link: Link
    size: int
    answer: Answer | None = None
    waits: Outgoing | None = None
    """The response, while it is in a send queue."""


@attrs.define(eq=False, repr=False)
class _Numbers:
    """The request numbers received from one peer. A relay may drop requests, so retries can arrive out of order."""

    last: deque[int] = attrs.field(factory=deque)
    highest: tuple[int, ...] = ()
    """For each run of the peer, oldest first, the highest number that is no longer in `last`.

    Every lower request has either been received or been abandoned by the peer.
    """

    def add(self, number: int) -> None:
        """Record a received request."""
        self.last.append(number)
        self.pack(_NUMBERS)

    def pack(self, rest: int = 0) -> tuple[int, ...]:
        """Keep `rest` individual numbers, fold the others into `highest`, and return `highest`."""
        while len(self.last) > rest:
            number = self.last.popleft()
            others = [high for high in self.highest if abs(high - number) >= _LIFE]
            same = [high for high in self.highest if abs(high - number) < _LIFE]
            self.highest = (*others[1 - _LIVES :], max([number, *same]))
        return self.highest

    def has(self, number: int) -> bool:
        """Return whether this request has been received, in any run of the peer."""
        return number in self.last or any(0 <= high - number < _LIFE for high in self.highest)


@attrs.define(eq=False, repr=False)
class Answering:
    """Tracks and deduplicates the requests of other peers."""

    turn: Turn
    links: Links
    outlets: Outlets
    on_forgotten: Callable[[], None] = lambda: None
    """Called after old request numbers have been forgotten, which would let a relay replay those requests."""
    open: dict[str, dict[int, Held]] = attrs.field(factory=dict)
    """The open requests, by requester and number."""
    _count: int = 0
    _bytes: int = 0
    _said: dict[tuple[str, int], Answer] = attrs.field(factory=dict)
    """The most recent responses, oldest first."""
    _said_bytes: int = 0
    _had: dict[str, _Numbers] = attrs.field(factory=dict)
    """The request numbers of recent requesters, with the most recent requester last."""
    _packed: dict[str, tuple[int, ...]] = attrs.field(factory=dict)
    """`_SeenRequests.highest` for the requesters that have dropped out of `_seen`."""

    def on_ask(self, link: Link, frame: Ask) -> None:
        """Handle a request. For a duplicate, only redirect the response to this link."""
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
        """Redirect a response to another link. It is queued on one link at a time, so retries cost no extra memory."""
        if held.link is link:
            return
        held.link.end_talk(held.link.kept_until)
        link.begin_talk()
        held.link = link
        if held.answer is not None:
            self._say(peer, held, held.answer)

    def _say_again(self, peer: str, number: int, link: Link) -> None:
        """Resend a cached response, because its link closed and it may not have arrived."""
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
        """Send the application's response, unless the request has been withdrawn."""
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
        """Cache a response that was written, or whose link closed first. In that case the peer retries."""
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
        """Withdraw a request that the peer has cancelled."""
        self._withdraw(link.peer, frame.n)

    def _withdraw(self, peer: str, number: int) -> None:
        held = self._close(peer, number)
        if held is not None and held.answer is None:
            self.turn.tell(Withdrawn(peer, number))

    def lost(self, link: Link, reason: Reason) -> None:
        """Withdraw the requests of a closed link, after a grace period if the peer may retry them.

        A restarted peer does not retry. On a relayed link, the reason does not show whether the peer restarted.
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
