"""`Process`: the shell of a node in a simulated network. It ends when the node is started again."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from twisted_p2p.core.shell import IPeerShell, Told
from twisted_p2p.sim.peer import SimPeer

if TYPE_CHECKING:
    from twisted_p2p.sim.world import Call, World


class Timers:
    """The clock of one process. Its timers end with the process."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.is_over = self.is_killed = False

    def seconds(self) -> float:
        """As IReactorTime has it."""
        return self._world.seconds()

    def callLater(self, delay: float, function: Callable[..., object], *args: Any, **kwargs: Any) -> Call:
        """As IReactorTime has it."""

        def call() -> None:
            if not (self.is_over or self.is_killed):
                function(*args, **kwargs)
            else:
                handle.function = call  # its owner was not called, and may still cancel it

        handle = self._world.callLater(delay, call)
        return handle


@implementer(IPeerShell)
class Process:
    """A process that runs a simulated peer.

    A peer that is started again is the same `SimPeer`, but the node that uses it is another one. So each node has a
    `Process` of its own, which has all attributes of the peer. After `end` the old node is told nothing more, and
    nothing that it does reaches the peer.

    Attributes:
        clock: for everything that belongs to the process.
        listeners: as `IPeerShell` has them.
    """

    def __init__(self, peer: SimPeer) -> None:
        self._peer, self.clock = peer, Timers(peer.world)
        self.listeners: list[Callable[[Told], object]] = []
        peer.listeners.append(self._tell)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._peer, name)

    def _tell(self, told: Told) -> None:
        for listener in self.listeners:
            listener(told)

    def start(self) -> None:
        """Listen. Raises ValueError after `end`."""
        if self.clock.is_over:
            raise ValueError("The node was started again before. Use the node that `restart` has returned.")
        self._peer.start()

    def leave(self) -> Deferred[None]:
        """Leave the network, unless the process has ended."""
        return succeed(None) if self.clock.is_over else self._peer.leave()

    def end(self) -> None:
        """End the process. Its peer must be down."""
        self.clock.is_over = True
        self._peer.listeners.remove(self._tell)
        # A copy of a peer that is down stays down, and can still be asked what it knew.
        self._peer = copy.copy(self._peer)
