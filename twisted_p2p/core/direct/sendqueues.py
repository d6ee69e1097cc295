"""Writes messages to single peers only as fast as their links take them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import attrs

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Answer, Ask, Cancel

KEPT = 30.0
"""Seconds for which both ends keep a link after the last question on it."""
KINDLY = (Reason.DONE, Reason.DISPLACED, Reason.REPLACED, Reason.TOO_MANY)
"""A peer that ends a link for one of these reasons goes on as it was."""
_WAITING = 1_000
"""Frames that others have us write and that may wait for one link: several times as many as two peers need that talk to
each other. More of them end the link."""
_PASSED_ON, _PASSED_ON_BYTES = _WAITING // 2, 4 * 2**20
"""A letter of others is passed on by a link only if fewer such frames, and fewer bytes in all, wait for the link."""


@attrs.define(eq=False, repr=False)
class Outgoing:
    """A frame that its link has not taken yet.

    Attributes:
        on_written: called once it has, or never will.
        is_caused: others have us write it.
    """

    line: bytes
    on_written: Callable[[], object]
    is_caused: bool = False

    def take_back(self) -> None:
        """Do not write the frame: it is sent on another link instead."""
        self.line, self.on_written = b"", lambda: None


@attrs.define(eq=False, repr=False)
class _Queue:
    """The frames that wait for one link, in order. `caused`: how many of these frames others have us write."""

    link: Link
    frames: deque[Outgoing] = attrs.field(factory=deque)
    caused: int = 0


@attrs.define(eq=False, repr=False)
class Outlets:
    """For each link, the frames that it has not taken yet, in order."""

    turn: Turn
    links: Links
    put: Callable[[Link, bytes], tuple[Link, bytes] | None] = attrs.field(init=False)
    """Puts a line for a peer behind a door into a letter, and says by which link the letter goes."""
    _waiting: dict[int, _Queue] = attrs.field(factory=dict)
    _next: Timer | None = None

    def say(
        self, link: Link, frame: Ask | Answer | Cancel, on_written: Callable[[], object] = lambda: None
    ) -> Outgoing:
        """Write a frame after all those before it; `on_written` is called once it is, or never will be."""
        written = link, wire.encode(frame)
        put = written if link.id >= 0 else self.put(*written)
        if put is not None and put[0].end is None:
            return self._write(*put, on_written, is_caused=isinstance(frame, Answer))
        on_written()
        return Outgoing(b"", on_written)

    def pass_on(self, link: Link, line: bytes) -> None:
        """Write a letter that two other peers exchange."""
        self._write(link, line, lambda: None, is_caused=True)

    def has_room(self, link: Link) -> bool:
        """Whether more letters of others may wait for this link."""
        queue = self._waiting.get(link.id)
        if queue is None:
            return True
        return queue.caused < _PASSED_ON and sum(len(frame.line) for frame in queue.frames) < _PASSED_ON_BYTES

    def _write(self, link: Link, line: bytes, on_written: Callable[[], object], is_caused: bool) -> Outgoing:
        queue, frame = self._waiting.setdefault(link.id, _Queue(link)), Outgoing(line, on_written, is_caused)
        queue.frames.append(frame)
        queue.caused += is_caused
        self.drained(link)
        if queue.caused > _WAITING:
            self.links.give_up(link)
        return frame

    def drained(self, link: Link) -> None:
        """The link may take more: write a part of the rest in each turn, so that pings get through."""
        queue = self._waiting.get(link.id)
        if queue is None:
            return
        while queue.frames and not link.congested and self.turn.room(link.id) > 0:
            frame = queue.frames.popleft()
            queue.caused -= frame.is_caused
            if frame.line:
                self.turn.write_payload(link.id, frame.line)
                link.wrote(len(frame.line))
            frame.on_written()
        if not queue.frames:
            self._waiting.pop(link.id, None)
        elif not link.congested and self._next is None:
            self._next = self.turn.timers.after(0.0, self._go_on)

    def _go_on(self) -> None:
        self._next = None
        for queue in [*self._waiting.values()]:
            self.drained(queue.link)

    def lost(self, link: Link) -> None:
        """The link has ended."""
        queue = self._waiting.pop(link.id, None)
        for frame in () if queue is None else queue.frames:
            frame.on_written()
