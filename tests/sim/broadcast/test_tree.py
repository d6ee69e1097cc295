"""Tests that Plumtree builds a spanning tree from one bundle, and repairs it."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.core_checks import eager_neighbours, tree_connected
from twisted_p2p.sim.invariants import violations
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

PEERS = sized(24, 40)
SHARED_TREE = attrs.evolve(LAN, fanout_burst=0)
"""Settings with which small bundles take the shared tree too."""


class TreeCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `TreeTests`."""

    def setUp(self) -> None:
        """Build a network, and wait until the views are stable."""
        self.world = World(1, SHARED_TREE)
        self.members = build(self.world, PEERS)
        self.world.run(5)

    def count(self, what: str) -> int:
        """Return the sum of a counter over all members."""
        return sum(peer.core.turn.counts[what] for peer in self.members)

    def links(self) -> float:
        """Return the number of eager links."""
        return sum(len(eager_neighbours(peer)) for peer in self.world.running) / 2

    def grafts(self) -> int:
        """Return the number of GRAFTs sent on the current links."""
        return sum(flow.grafts_sent for peer in self.world.running for flow in peer.core.eager_push.flows.values())

    def talk(self, speakers: list[SimPeer], seconds: float, rate: int = 50) -> None:
        """Broadcast `rate` bundles a second, each from a random sender."""
        for _ in range(round(seconds * rate)):
            broadcast_from([self.world.rng.choice([peer for peer in speakers if peer.running])])
            self.world.run(1 / rate)


class TreeTests(TreeCase):
    """A network of a few dozen peers."""

    def test_first_bundle_builds_the_tree_and_later_ones_cause_no_duplicates(self) -> None:
        broadcast_from(self.members[5:6])
        self.world.run(1)
        duplicates = self.count("duplicate")
        self.assertGreater(duplicates, 0)
        self.assertEqual(self.links(), PEERS - 1)
        broadcast_from(self.members, 3)
        self.world.run(1)
        self.assertEqual((self.count("duplicate"), self.links(), self.grafts()), (duplicates, PEERS - 1, 0))
        self.assertEqual(violations(self.world), [])

    def test_simultaneous_first_broadcasts_leave_one_spanning_tree(self) -> None:
        """All peers prune after the same bundle."""
        broadcast_from(self.members)
        self.world.run(1)
        self.assertEqual((self.links(), self.grafts()), (PEERS - 1, 0))
        self.assertEqual(tree_connected(self.world, self.members), [])
        self.assertEqual(violations(self.world), [])
