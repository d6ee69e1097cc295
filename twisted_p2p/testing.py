"""A network in memory, with a clock of its own, so that you can test your application without sockets or waiting.

    from twisted_p2p.testing import MemoryNetwork

    network = MemoryNetwork()
    alice, bob = network.node(), network.node()     # the first is the genesis, the others join through it
    heard = []
    bob.on_message(lambda message: heard.append(message.message))
    network.settle()
    alice.broadcast("hello")
    network.settle()
    assert heard == ["hello"]

The nodes and the protocol are the real ones. Only the sockets, the keys and the time are simulated. The same seed and
the same calls always give the same result.
"""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.shell import IPeerShell
from twisted_p2p.core.wire import History
from twisted_p2p.nodes.node import Node
from twisted_p2p.settings import Settings
from twisted_p2p.sim.checks import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.process import Process
from twisted_p2p.sim.world import World


class MemoryNetwork:
    """A network of nodes in virtual time.

    Args:
        seed: the same seed gives the same random numbers.
        config: the settings of all nodes.
        latency: the shortest and the longest time, in seconds, that data takes from one node to another.
    """

    def __init__(self, seed: int = 0, config: Config = LAN, latency: tuple[float, float] = (0.0005, 0.005)) -> None:
        self.world = World(seed, config, network="p2p", latency=latency)
        self._peers: dict[Node, SimPeer] = {}
        self._processes: dict[Node, tuple[Process, dict[str, Any]]] = {}
        """For each node that was not started again: its process, and its settings."""

    def node(
        self,
        *,
        genesis: bool = False,
        join: Sequence[Node] = (),
        start: bool = True,
        about: Mapping[str, str] | None = None,
        history: History | None = None,
    ) -> Node:
        """Create a node, and start it.

        Args:
            genesis: the node starts a new network. The first node always does.
            join: the nodes through which it joins; by default the first node.
            start: False to add callbacks before you call its `startService`.
            about: the facts that it publishes about itself.
            history: which of the earlier messages it gets; by default none.
        """
        through = list(join) or list(self._peers)[:1]
        addresses = [] if genesis else [self._peers[other].address for other in through]
        peer = self.world.add()
        if history is not None:
            peer.history = history
        return self._make(peer, start, genesis=genesis or not through, join=addresses, about=about)

    def restart(self, node: Node, *, start: bool = True) -> Node:
        """Start a node again that was killed or has stopped, as a new process does on the same data directory.

        Args:
            start: as for `node`.
        Returns:
            The new node. It has the id of the old one, but none of its callbacks. The old one is told nothing more, and
            does nothing more.
        Raises:
            ValueError: the old one is still running, or was started again before.
        """
        peer = self._peers[node]
        if peer.running or peer.address in self.world.listening:
            raise ValueError("The node is still running. Call kill(node) or node.stopService() first.")
        if node not in self._processes:
            raise ValueError("The node was started again before. Use the node that this has returned.")
        process, settings = self._processes.pop(node)
        process.end()
        peer.load()
        return self._make(peer, start, **settings)

    def _make(self, peer: SimPeer, start: bool, **settings: Any) -> Node:
        process = Process(peer)

        def shell(clock: Any, settings: Settings) -> IPeerShell:
            return process

        node = Node(process.clock, config=self.world.config, shell=shell, **settings)
        self._peers[node], self._processes[node] = peer, (process, settings)
        if start:
            node.startService()
        return node

    # --- time

    def advance(self, seconds: float) -> None:
        """Let this much virtual time pass."""
        self.world.run(seconds)

    def settle(self, limit: float = 60.0) -> None:
        """Let time pass until every running node knows all others and has all messages.

        Raises:
            AssertionError: this has not happened within `limit` seconds; the text says what is missing.
        """
        self.world.run(0.05)
        left = settles(self.world, limit)
        if left:
            raise AssertionError(f"not settled after {limit} s: " + "; ".join(left[:5]))

    def result(self, deferred: Deferred[Any] | Coroutine[Any, Any, Any], limit: float = 60.0) -> Any:
        """Let time pass until `deferred`, or a coroutine, has a result. Return it, or raise the failure.

        Raises:
            AssertionError: there was none within `limit` seconds.
        """
        if not isinstance(deferred, Deferred):
            deferred = Deferred.fromCoroutine(deferred)
        results: list[Any] = []
        failures: list[Any] = []
        deferred.addCallbacks(results.append, failures.append)
        self.world.run_until(lambda: results or failures, limit)
        if failures:
            failures[0].raiseException()
        if not results:
            raise AssertionError(f"nothing came of it within {limit} s")
        return results[0]

    # --- faults

    def kill(self, node: Node) -> None:
        """Kill a node, as by kill -9: it does not leave properly, and its timers stop."""
        if node in self._processes:
            self._processes[node][0].clock.is_killed = True
        self._peers[node].kill()

    def freeze(self, node: Node) -> None:
        """Stop a node, as by SIGSTOP, until `thaw`."""
        self._peers[node].freeze()

    def thaw(self, node: Node) -> None:
        """Let a stopped node continue, as by SIGCONT."""
        self._peers[node].thaw()

    def partition(self, left: Sequence[Node], right: Sequence[Node]) -> None:
        """Cut all connections between two groups of nodes."""
        self.world.partition([self._peers[node] for node in left], [self._peers[node] for node in right])

    def heal(self) -> None:
        """Remove all cuts that `partition` has made."""
        self.world.heal()
