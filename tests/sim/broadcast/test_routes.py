"""Tests that small broadcasts take the quickest paths, and the shared tree wherever they cannot or should not."""

from collections import Counter

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.hops import HOP, count_hops, duplicates_per_delivery, form_tree, hops_to_last
from twisted_p2p.core import wire
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.sim.core_checks import eager_neighbours, tree_connected
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

WASTE = ("duplicate", "grafts", "pruned")
"""The counters that stand still while the tree is intact."""


class RoutesCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long tests."""

    def start(self, peers: int = 8, seed: int = 1, config: Config = LAN) -> None:
        """Build a network whose tree has formed."""
        self.world = World(seed, config)
        self.members = build(self.world, peers)
        form_tree(self.world, self.members[1])

    def counts(self, *names: str) -> list[int]:
        """Return the sums of counters over all members."""
        return [sum(peer.core.turn.counts[name] for peer in self.members) for name in names]

    def written(self) -> Counter[str]:
        """Return a counter of the frames that are written from now on, by title."""
        titles = Counter[str]()
        self.world.on_write = lambda write: titles.update(line.split(b'"')[3].decode() for line in write.lines)
        return titles

    def talk(self, rounds: int = 5) -> list[int]:
        """Let all members take turns to broadcast, and return the hops to the last peer for each message."""
        hops = []
        for sender in self.world.running * rounds:
            hops += hops_to_last(self.world, [sender])
            self.world.run(0.05)
        return hops

    def lazy_neighbour(self, peer: SimPeer) -> SimPeer:
        """Return a neighbour of `peer` outside the tree."""
        lazy = peer.core.overlay.active.keys() - eager_neighbours(peer)
        return next(other for other in self.members if other.peer in lazy)

    def leaf(self) -> SimPeer:
        """Return a peer with one eager link."""
        return next(peer for peer in self.members if len(eager_neighbours(peer)) == 1)

    def assert_tree_is_intact(self) -> None:
        """Assert that the network settles, and that its eager links form a spanning tree."""
        self.assertEqual(settles(self.world, 30), [])
        running = self.world.running
        self.assertEqual(tree_connected(self.world, running), [])
        self.assertEqual(sum(len(eager_neighbours(peer)) for peer in running), 2 * (len(running) - 1))


class OneHopTests(RoutesCase):
    def test_burst_of_zero_disables_the_mesh_and_the_routes(self) -> None:
        self.start(config=attrs.evolve(LAN, fanout_burst=0))
        self.assertGreater(min(self.talk(1)), 1)
        self.assertLess(sum(len(peer.core.overlay.active) for peer in self.members), 8 * 7)

    def test_nothing_is_routed_with_sampled_directories(self) -> None:
        self.start(4, config=attrs.evolve(LAN, max_known=50))
        self.talk(1)
        self.assertEqual(self.counts("fanned_out"), [0])

    def test_receivers_announce_only_around_a_ring(self) -> None:
        self.start()
        self.talk(1)
        self.world.run(2)
        written = self.written()
        broadcast_from(self.members[:1])
        self.world.run(1)
        self.assertIn(written["#FRONTIER"], range(7, 15))

    def test_spare_links_stay_out_of_the_tree(self) -> None:
        """Otherwise the first sender would become the hub, and upload every bulk transfer once for each peer."""
        self.start(9)
        for peer in self.members:
            spare = {link.peer for link in peer.core.overlay.spare}
            self.assertEqual(spare.intersection(eager_neighbours(peer)), set())
        self.assertTrue(any(peer.core.overlay.spare for peer in self.members))


class FallbackTests(RoutesCase):
    def test_bundle_that_a_dying_origin_sent_to_one_peer_reaches_all(self) -> None:
        self.start()
        sender = self.leaf()
        lucky = self.lazy_neighbour(sender)
        self.world.partition([sender], [peer for peer in self.members if peer not in (sender, lucky)])
        broadcast_from([sender])
        self.world.run(0.05)
        sender.kill()
        self.world.run(1.5)
        self.assertEqual({peer.core.positions.of(sender.stream) for peer in self.world.running}, {len(sender.sent) + 1})


class DuplicateTests(RoutesCase):
    def test_first_burst_floods_only_its_first_bundle(self) -> None:
        self.start()
        self.world.latency = (HOP, HOP)
        self.assertEqual(duplicates_per_delivery(self.world, self.members[4], 12, 0.001), 6 / 12)
        self.assertEqual({len(peer.received) + len(peer.sent) for peer in self.members}, {13})
        self.assertEqual(self.counts("fanout_missed"), [0])


class FalseFrameTests(RoutesCase):
    """A neighbour sends frames that are not true."""

    def send(self, source: SimPeer, target: SimPeer, frame: wire.Frame) -> None:
        """Write a frame on the neighbour link between two peers."""
        self.world.write(source, WriteLines(source.core.overlay.active[target.peer].id, [wire.encode(frame)]))

    def test_false_announcements_do_not_take_a_peer_off_its_route(self) -> None:
        self.start(4)
        origin, liar, victim = self.members[:3]
        self.talk(1)
        for _ in range(3):
            self.send(liar, victim, wire.Frontier([(*origin.stream, 1_000)], routed=True))
            self.world.run(0.5)
            self.assertEqual(count_hops(self.world, origin)[victim], 1)

    def test_origin_that_omits_a_follower_cannot_withhold_the_bundle(self) -> None:
        self.start()
        origin = self.leaf()
        omitted = self.lazy_neighbour(origin)
        self.talk(1)
        omitted.mask = _DropBundles(omitted.core.overlay.active[origin.peer].id)
        self.assertLess(count_hops(self.world, origin)[omitted] * HOP, LAN.graft_timeout)


@attrs.frozen
class _DropBundles:
    """A traffic filter that loses the bundles that arrive on one link."""

    link: int

    def out(self, link: int, lines: list[bytes]) -> list[bytes]:
        return lines

    def into(self, link: int, lines: list[bytes]) -> list[bytes]:
        return [line for line in lines if link != self.link or not line.startswith(wire.BUNDLE_PREFIX)]
