"""Per-link send queues that apply backpressure to requests, responses and relayed messages."""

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
"""The seconds for which both ends keep a link open after its last request."""
KINDLY = (Reason.DONE, Reason.DISPLACED, Reason.REPLACED, Reason.TOO_MANY)
"""The reasons for closing a link which imply that the peer keeps running."""
_WAITING = 1_000
"""The maximum number of remotely triggered frames queued for one link, above which the link is closed. This is several
times what two peers need in normal use.
"""
_PASSED_ON, _PASSED_ON_BYTES = _WAITING // 2, 4 * 2**20
"""A relayed message is forwarded only while the link's queue has fewer remotely triggered frames and fewer total bytes.
"""


@attrs.define(eq=False, repr=False)
class Outgoing:
    """A frame that is waiting for its link.

    Attributes:
        on_written: Called when the frame has been written, or never will be.
        is_remote_triggered: Whether another peer caused the frame, as with responses and forwarded messages.
    """

    line: bytes
    on_written: Callable[[], object]
    is_caused: bool = False

    def take_back(self) -> None:
        """Cancel the frame, because it is being sent on another link."""
        self.line, self.on_written = b"", lambda: None


@attrs.define(eq=False, repr=False)
class _Queue:
    """The frames queued for one link, in order, and the number of them that other peers triggered."""

    link: Link
    frames: deque[Outgoing] = attrs.field(factory=deque)
    caused: int = 0


@attrs.define(eq=False, repr=False)
class Outlets:
    """Queues frames for each link, and writes them in order as fast as the link accepts them."""

    turn: Turn
    links: Links
    put: Callable[[Link, bytes], tuple[Link, bytes] | None] = attrs.field(init=False)
    """Wraps a line for a relayed link in an encrypted message, and returns it with the link to the relay."""
    _waiting: dict[int, _Queue] = attrs.field(factory=dict)
    _next: Timer | None = None

    def say(
        self, link: Link, frame: Ask | Answer | Cancel, on_written: Callable[[], object] = lambda: None
    ) -> Outgoing:
        """Queue a frame. `on_written` is called when it has been written, or never will be."""
        written = link, wire.encode(frame)
        put = written if link.id >= 0 else self.put(*written)
        if put is not None and put[0].end is None:
            return self._write(*put, on_written, is_caused=isinstance(frame, Answer))
        on_written()
        return Outgoing(b"", on_written)

    def pass_on(self, link: Link, line: bytes) -> None:
        """Queue a relayed message between two other peers."""
        self._write(link, line, lambda: None, is_caused=True)

    def has_room(self, link: Link) -> bool:
        """Return whether the link's queue can take another forwarded message."""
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
        """Write queued frames, but only up to the budget of this turn, so that pings get through."""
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
        """Discard the queue of a closed link, and call each frame's `on_written`."""
        queue = self._waiting.pop(link.id, None)
        for frame in () if queue is None else queue.frames:
            frame.on_written()
