"""Models the unread input of a CPU-bound peer."""

from collections import deque
from collections.abc import Callable
from typing import Protocol

import attrs

from twisted_p2p.sim.clocks import VirtualClock

CHUNK = 65_536
"""Bytes that a peer reads from one connection before it reads from the next connection."""

_QueuedWrite = tuple[int, Callable[[], object]]
"""The size of a write in bytes, and the function that delivers it to the peer."""


class _SlowReader(Protocol):
    """The members of `SimPeer` that its backlog uses."""

    read_rate: float

    @property
    def world(self) -> VirtualClock: ...

    def do_due(self) -> None: ...


@attrs.define(eq=False)
class ReadBacklog:
    """The data that a peer's current process has received but not yet read.

    The event loop reads one chunk from each connection in turn, and then runs the timers that are due. Data on a quiet
    connection therefore overtakes data queued on busy ones, and every timer fires late.
    """

    peer: _SlowReader
    is_busy: bool = False
    _waiting: dict[int, deque[_QueuedWrite]] = attrs.field(factory=dict)
    """The queued writes, by connection number."""

    def add(self, connection: int, write: _QueuedWrite) -> None:
        """Queue a write that has arrived on a connection."""
        self._waiting.setdefault(connection, deque()).append(write)
        self._begin_turn()

    def _begin_turn(self) -> None:
        if self._waiting and not self.is_busy:
            self.is_busy = True
            self._read([*self._waiting])

    def _read(self, connections: list[int]) -> None:
        """Read one chunk from each of `connections` in order, charging CPU time for each."""
        if not connections:
            self.is_busy = False
            self.peer.do_due()
            self._begin_turn()
            return
        waiting = self._waiting.pop(connections[0])
        chunk = [waiting.popleft()]
        size = chunk[0][0]
        while waiting and size + waiting[0][0] <= CHUNK:
            chunk.append(waiting.popleft())
            size += chunk[-1][0]
        if waiting:
            self._waiting[connections[0]] = waiting

        def hand_over() -> None:
            for _, go in chunk:
                go()
            self._read(connections[1:])

        self._charge(size, hand_over)

    def _charge(self, size: int, then: Callable[[], None]) -> None:
        """Call `then` after reading `size` bytes. Each chunk of a larger write is read at the rate of its own time."""
        rate = self.peer.read_rate
        if rate and size > CHUNK:
            self.peer.world.callLater(CHUNK / rate, lambda: self._charge(size - CHUNK, then))
        else:
            self.peer.world.callLater(size / rate if rate else 0.0, then)
