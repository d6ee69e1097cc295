"""A simulated host's access line: an uplink and a downlink that all its connections share.

Each direction is a FIFO queue, or a `FairQueue`, in front of a fixed rate. `LineTransfer` reduces TCP to its steady
state: the connections that have data keep the queue full, and get equal shares of it. `LinkTransfer` adds slow start,
and the small lines that overtake a long write. Drops and the bytes of acknowledgements are not modelled.
"""

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import ceil
from typing import ClassVar, Protocol

import attrs

from twisted_p2p.core.wire import lane_of, may_overtake

QUEUE_SECONDS = 0.3
"""The queueing delay on a saturated line. Home routers commonly buffer that much."""
FAIR_QUEUE_SECONDS = 0.04
"""The delay of a connection's own queue under fair queueing, where CoDel makes TCP back off early."""
SEGMENT, HEADERS = 1_400, 80
"""The payload of a packet, and the bytes that IP, TCP and TLS add to it."""
UNSENT_MAX, FIRST_UNSENT_MAX = 16_384, 131_072
"""The unsent bytes above which a connection is congested, after and before its first congestion. These are the values
to which `net.adaptive_buffers` limits the kernel on a slow line.
"""
INITIAL_WINDOW, WINDOW_KEEP = 10 * SEGMENT, 1.0
"""TCP's initial window (RFC 6928), and the seconds after which an unused window has fallen back to it (RFC 2861)."""
_TRAIN, _TRAIN_SECONDS = 5 * SEGMENT, 0.02
"""The most bytes and seconds of a long line that travel as one event. This makes a simulation three times as fast."""


@attrs.define(eq=False)
class FairQueue:
    """Gives each connection its own queue and an equal share of a line, as fq_codel and CAKE do.

    This is self-clocked fair queueing. A packet's tag is the number of bytes that a connection which always had data
    would have sent by the end of that packet, and the lowest tag goes first. An idle connection has a credit of one
    segment, like a new flow in RFC 8290, so its short packet waits only for the packet that is being sent.

    Attributes:
        last_tags: The tag of the last packet of each connection that has a packet here.
    """

    last_tags: dict[object, int] = attrs.field(factory=dict)
    _waiting: list[tuple[int, int, int, object, Callable[[], object]]] = attrs.field(factory=list)
    _order: Iterator[int] = attrs.field(factory=count)
    _current_tag: int = 0

    def add(self, world: Backbone, line: SharedLine, flow: object, size: int, then: Callable[[], object]) -> None:
        """Queue a packet of the connection `flow`, and call `then` when it has crossed `line`."""
        is_idle = not self.last_tags
        tag = self.last_tags[flow] = self.last_tags.get(flow, self._current_tag - SEGMENT) + size
        heappush(self._waiting, (tag, next(self._order), size, flow, then))
        if is_idle:
            self._send_next(world, line)

    def _send_next(self, world: Backbone, line: SharedLine) -> None:
        tag, _, size, flow, then = heappop(self._waiting)
        self._current_tag = max(self._current_tag, tag)

        def on_sent() -> None:
            if self.last_tags[flow] == tag:
                del self.last_tags[flow]
            if self._waiting:
                self._send_next(world, line)
            then()

        world.at(line.carry(size, world.now), on_sent)


@attrs.define(eq=False)
class SharedLine:
    """One direction of an access line.

    Attributes:
        rate: Bytes per second, or 0 for no limit.
        carried: The bytes that have entered the line, with their headers.
        is_fair: Whether the router uses fair queueing instead of one FIFO queue.
    """

    rate: float = 0.0
    carried: int = 0
    users: int = 0
    """The number of connections that have data on the line."""
    is_fair: bool = False
    _fair_queue: FairQueue = attrs.field(factory=FairQueue)
    _free_at: float = 0.0

    def enqueue(self, world: Backbone, flow: object, size: int, then: Callable[[float], object]) -> None:
        """Queue a packet of the connection `flow`. Call `then` with the time at which it has crossed, once known."""
        # After a switch to FIFO, a packet must not overtake those that are still in the fair queue.
        if self.is_fair or self._fair_queue.last_tags:
            self._fair_queue.add(world, self, flow, size, lambda: then(world.now))
        else:
            then(self.carry(size, world.now))

    def carry(self, size: int, now: float) -> float:
        """Queue `size` bytes in full packets, and return the time at which they have crossed the line."""
        size += HEADERS * ceil(size / SEGMENT)
        self.carried += size
        self._free_at = max(self._free_at, now) + (size / self.rate if self.rate else 0.0)
        return self._free_at

    def delay(self, now: float) -> float:
        """Return the seconds that a packet would wait in the queue."""
        return max(0.0, self._free_at - now)

    def window(self, latency: float) -> float:
        """Return the bytes that each connection may have in transit."""
        if self.is_fair and self.rate:
            # A connection that is limited elsewhere has no queue here, and leaves its share to the others.
            share = self.rate / max(1, len(self._fair_queue.last_tags))
            return max(2 * SEGMENT, share * (FAIR_QUEUE_SECONDS + latency))
        return self.rate * (QUEUE_SECONDS + latency) / max(1, self.users) if self.rate else float("inf")


@attrs.frozen(eq=False)
class AccessLine:
    """The line of one host."""

    up: SharedLine = attrs.field(factory=SharedLine)
    down: SharedLine = attrs.field(factory=SharedLine)


class PipeState(Protocol):
    """The members of `SimPipe` that a transfer uses."""

    due: float
    closed: bool


class Backbone(Protocol):
    """The members of `World` that carry packets between access lines."""

    now: float
    latency: tuple[float, float]

    def at(self, when: float, function: Callable[[], object]) -> object:
        """Call `function` at time `when`."""

    def delay(self) -> float:
        """Return a packet's transit time."""


@attrs.define(eq=False)
class LineTransfer:
    """Carries one direction of a connection across its writer's uplink and its reader's downlink, in packets.

    Attributes:
        when_open: Calls its argument once the path is not cut.
        on_sent: Called when data has left the writer's host.
        on_arrived: Called for each packet, with the lines that it completes and the length of the incomplete line.
    """

    min_user: ClassVar[int] = 1
    """The bytes in transit from which a connection takes a share of a line's queue."""

    world: Backbone
    pipe: PipeState
    up: SharedLine
    down: SharedLine
    when_open: Callable[[Callable[[], None]], object]
    on_sent: Callable[[], object]
    on_arrived: Callable[[list[bytes], int], object]
    _lines: deque[bytes] = attrs.field(factory=deque)
    _offset: int = 0
    """The bytes of the first line that have been sent."""
    _unsent: int = 0
    _unsent_max: int = FIRST_UNSENT_MAX
    _in_transit: int = 0
    _is_scheduled: bool = False
    _on_end: Callable[[], object] | None = None

    @property
    def is_full(self) -> bool:
        """Whether the writer should wait."""
        return self._unsent > self._unsent_max

    def write(self, lines: list[bytes], size: int) -> None:
        """Queue lines of `size` bytes in all."""
        self._lines += lines
        self._unsent += size
        if self.is_full:
            self._unsent_max = UNSENT_MAX
        self._schedule()

    def end(self, then: Callable[[], object]) -> None:
        """Call `then` once everything that was written has arrived."""
        self._on_end = then
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self.when_open(self._send)

    def _send(self) -> None:
        self._is_scheduled = False
        if self.pipe.closed:
            self._lines.clear()
        while self._lines and self._has_window():
            lines, size = self._take_packet()
            self._count_in_transit(size)
            self.up.enqueue(self.world, self, size, partial(self._leave_uplink, lines, self._offset, size))
        if self._on_end is not None and not (self._lines or self._in_transit):
            then, self._on_end = self._on_end, None
            then()

    def _has_window(self) -> bool:
        latency = self.world.latency[1]
        return self._in_transit < min(self.up.window(latency), self.down.window(latency))

    def _take_packet(self) -> tuple[list[bytes], int]:
        """Return the lines that the next packet completes, and its size."""
        lines, size = list[bytes](), 0
        while self._lines and size < SEGMENT:
            part = min(len(self._lines[0]) + 1 - self._offset, SEGMENT - size)
            size, self._offset = size + part, self._offset + part
            if self._offset > len(self._lines[0]):
                lines.append(self._lines.popleft())
                self._offset = 0
        self._unsent -= size
        return lines, size

    def _count_in_transit(self, size: int) -> None:
        change = (self._in_transit + size >= self.min_user) - (self._in_transit >= self.min_user)
        self._in_transit += size
        self.up.users += change
        self.down.users += change

    def _leave_uplink(self, lines: list[bytes], incomplete: int, size: int, when: float) -> None:
        self.pipe.due = max(when + self.world.delay(), self.pipe.due)
        self.world.at(self.pipe.due, partial(self._reach_downlink, lines, incomplete, size))

    def _reach_downlink(self, lines: list[bytes], incomplete: int, size: int) -> None:
        arrive = partial(self._arrive, lines, incomplete, size)
        self.down.enqueue(self.world, self, size, lambda when: self.world.at(when, arrive))

    def _arrive(self, lines: list[bytes], incomplete: int, size: int) -> None:
        self._count_in_transit(-size)
        self.on_arrived(lines, incomplete)
        self._schedule()
        self.on_sent()


@attrs.define(eq=False)
class LinkTransfer(LineTransfer):
    """Adds slow start, and lets small lines overtake a long write as `net.send_scheduler` does."""

    min_user: ClassVar[int] = SEGMENT
    """A PING does not make TCP on another connection back off."""

    _inserted: deque[tuple[int, bytes]] = attrs.field(factory=deque)
    """The overtaking lines, each with the value of `_taken` at which the kernel has sent what it held before."""
    _lanes: set[bytes] = attrs.field(factory=set)
    """The lanes of the lines that have waited since nothing was last unsent."""
    _taken: int = 0
    _unacknowledged: int = 0
    _window: int = INITIAL_WINDOW
    _used_at: float = 0.0
    """When data last had to wait for the window."""

    def write(self, lines: list[bytes], size: int) -> None:
        """Queue lines of `size` bytes in all."""
        if not self._lines:
            self._lanes.clear()
        is_full, waiting = self.is_full, list[bytes]()
        for line in lines:
            if is_full and may_overtake(line, self._lanes):
                self._inserted.append((self._taken + self._unsent_max, line))
                size -= len(line) + 1
            else:
                waiting.append(line)
                self._lanes.add(lane_of(line))
        super().write(waiting, size)

    def _send(self) -> None:
        if self.world.now > self._used_at + WINDOW_KEEP:
            self._window = INITIAL_WINDOW
        super()._send()
        if self._lines:
            self._used_at = self.world.now

    def _has_window(self) -> bool:
        return self._unacknowledged < self._window and super()._has_window()

    def _take_packet(self) -> tuple[list[bytes], int]:
        lines, size = list[bytes](), 0
        limit = min(_TRAIN, *(each.rate * _TRAIN_SECONDS or _TRAIN for each in (self.up, self.down)))
        while not lines and self._lines and size < min(limit, self._window - self._unacknowledged):
            lines, more = super()._take_packet()
            size += more
        self._taken += size
        # No inserted line may stay behind the last unsent byte.
        while self._inserted and (self._inserted[0][0] <= self._taken or not self._lines):
            lines.append(self._inserted.popleft()[1])
            size += len(lines[-1]) + 1
        self._unacknowledged += size
        return lines, size

    def _arrive(self, lines: list[bytes], incomplete: int, size: int) -> None:
        if size >= SEGMENT or self._lines:
            self.world.at(self.world.now + self.world.latency[0], partial(self._on_acknowledged, size))
        else:
            self._unacknowledged -= size  # A lone short packet needs no event, and does not open the window.
        super()._arrive(lines, incomplete, size)

    def _on_acknowledged(self, size: int) -> None:
        self._unacknowledged -= size
        self._window += size
        if self._lines:
            self._schedule()
            self.on_sent()
