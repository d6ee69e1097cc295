"""Tests for the snapshot of a peer's state."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.status_snapshot import BEHIND_MAX, state_of
from twisted_p2p.testing import MemoryNetwork


class SnapshotTests(SynchronousTestCase):
    """Snapshots of peers in a simulated network."""

    def test_snapshot_reports_neighbours_and_then_unreached_peers(self) -> None:
        network = MemoryNetwork()
        first, second = network.node(), network.node()
        network.settle()
        network.advance(10.0)
        states = [state_of(node.shell.core) for node in (first, second)]
        self.assertEqual(
            [(state.is_member, state.is_synchronised, state.unreached) for state in states], [(True, True, 0)] * 2
        )
        self.assertEqual([[*state.neighbours] for state in states], [[second.peer], [first.peer]])
        ends = [neighbour for state in states for neighbour in state.neighbours.values()]
        self.assertEqual({end.has_dialled for end in ends}, {True, False})
        self.assertTrue(all(end.is_in_tree and end.trip is not None and 0 < end.trip < 0.1 for end in ends))
        network.kill(second)
        network.advance(60.0)
        left = state_of(first.shell.core)
        self.assertEqual((left.neighbours, left.unreached, left.is_member), ({}, 1, True))
        self.assertGreater(sum(left.links_ended.values()), 0)


class MissingBundleTests(SynchronousTestCase):
    """One peer with a neighbour that announces bundles."""

    def test_behind_counts_missing_bundles_up_to_a_cap(self) -> None:
        stage, puppet = Stage(), Puppet(0x20)
        line = stage.befriend(puppet)
        self.assertEqual(state_of(stage.core).behind, 0)
        line.send(wire.Frontier([(*puppet.stream, 11)]))
        self.assertEqual(state_of(stage.core).behind, 10)
        line.send_lines(*(puppet.bundle(seq) for seq in range(1, 8)))
        self.assertEqual(state_of(stage.core).behind, 3)
        line.send_lines(*(puppet.bundle(seq) for seq in range(8, 11)))
        self.assertEqual(state_of(stage.core).behind, 0)
        line.send(wire.Frontier([(*puppet.stream, 2**50)]))
        self.assertEqual(state_of(stage.core).behind, BEHIND_MAX)
