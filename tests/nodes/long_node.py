"""The tests of `test_node.py` that take too long for the unit suite."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred

from tests.forked import in_child
from tests.nodes.test_node import NodeCase
from tests.systems import posix_only
from tests.test_testing import received_by
from twisted_p2p import NotRunning


class LifecycleTests(NodeCase):
    """A node starts, joins and stops."""

    @posix_only("Windows has no fork")
    def test_node_is_usable_in_a_forked_child_only_if_the_reactor_was_not_running(self) -> None:
        """A daemon forks before its reactor runs."""
        one, _ = self.pair()
        self.assertEqual(in_child(lambda: len(one.nodes_in_network), lambda: one.broadcast("x").called), [2, False])
        one._Node__parts._reactor = SimpleNamespace(running=True)
        *results, stopped = in_child(
            lambda: one.broadcast("x"),
            one.join_network,
            one.reload,
            one.messages,
            lambda: one.nodes_in_network,
            lambda: one.connections,
            lambda: one.bans,
            lambda: one.stopService().called,
        )
        for error in results:
            self.assertIsInstance(error, NotRunning)
            self.assertIn("Start a new peer after the fork", str(error))
        self.assertTrue(stopped)
        self.assertEqual(len(one.nodes_in_network), 2)


class BroadcastTests(NodeCase):
    """A broadcast reaches all other peers."""

    def test_backpressure_delays_broadcasts_without_loss_or_reordering(self) -> None:
        one, two = self.pair()
        received = received_by(one)
        self.peers[one].freeze()
        sent: list[Deferred[str]] = []
        for number in range(200):
            sent.append(two.broadcast(f"{number}".rjust(100_000)))
            self.world.run(0.001)
        accepted = sum(broadcast.called for broadcast in sent)
        self.assertLess(accepted, 100)
        self.peers[one].thaw()
        self.world.run(10)
        self.assertEqual([int(text) for text in received], list(range(200)))
        for broadcast in sent:
            self.successResultOf(broadcast)
