"""Long simulations of the Plumtree broadcast tree under load and failures."""

from tests.scale import sized
from tests.sim.broadcast.test_tree import PEERS, TreeCase
from twisted_p2p.sim.core_checks import eager_neighbours, tree_connected
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class TreeTests(TreeCase):
    """A network of a few dozen peers."""

    def test_tree_is_stable_while_all_peers_broadcast_continuously(self) -> None:
        self.talk(self.members, 1)
        tree, duplicates = [eager_neighbours(peer) for peer in self.members], self.count("duplicate")
        self.talk(self.members, 3, 200)
        self.assertEqual([eager_neighbours(peer) for peer in self.members], tree)
        self.assertEqual((self.count("duplicate"), self.links(), self.grafts()), (duplicates, PEERS - 1, 0))

    def test_saturated_links_duplicate_under_half_of_the_bundles_on_average(self) -> None:
        """A queued bundle may be requested elsewhere, because its announcement arrives a second earlier.

        Depending on the network, 0 to 62 % of the deliveries have a duplicate.
        """
        shares = [self.share_of_duplicates(seed, (0.0005, 0.002), 20_000) for seed in range(1, 1 + sized(3, 8))]
        self.assertLess(max(shares), 0.75)
        self.assertLess(sum(shares) / len(shares), sized(0.5, 0.35))

    def test_pulled_bundles_on_saturated_links_are_not_requested_twice(self) -> None:
        for seed in range(1, 1 + sized(1, 4)):
            self.assertLess(self.share_of_duplicates(seed, (0.005, 0.01), 40_000), 0.02)

    def share_of_duplicates(self, seed: int, latency: tuple[float, float], size: int) -> float:
        self.world = World(seed, bandwidth=1e6, latency=latency)
        self.members = build(self.world, 8)
        self.talk(self.members, 1)
        duplicates = self.count("duplicate")
        for _ in range(60):
            for peer in self.members:
                for _ in range(5):
                    if peer.core.unsent() < 8:
                        broadcast_from([peer], text="x" * size)
            self.world.run(0.05)
        self.assertEqual(settles(self.world, 60), [])
        bundles = sum(peer.core.positions.of(peer.core.eager_push.own) - 1 for peer in self.members)
        self.assertGreater(bundles, 500)
        return (self.count("duplicate") - duplicates) / (bundles * (len(self.members) - 1))

    def test_tree_is_repaired_within_seconds_after_a_third_crash(self) -> None:
        self.talk(self.members, 1)
        for peer in self.world.rng.sample(self.members[1:], PEERS // 3):
            peer.kill()
        self.talk(self.members, 10)  # About one network in twenty takes longer than 6 s.
        self.assertEqual(self.links(), len(self.world.running) - 1)
        self.assertEqual(tree_connected(self.world, self.world.running), [])
        self.assertEqual(settles(self.world, 30), [])

    def test_tree_routes_around_paused_peer_which_catches_up_later(self) -> None:
        self.talk(self.members, 1)
        speaker = self.members[0]
        others = [peer for peer in self.members if peer is not speaker]
        stopped = max(others, key=lambda peer: len(eager_neighbours(peer)))
        self.assertGreater(len(eager_neighbours(stopped)), 2)
        stopped.freeze()
        for _ in range(8):
            broadcast_from([speaker], text="x" * 20_000, at_once=10)
            self.world.run(0.5)
        feeding = [peer for peer in self.members if stopped.peer in eager_neighbours(peer)]
        self.assertGreater(self.count("pruned_slow"), 0)
        self.assertLessEqual(len(feeding), 1)
        broadcast_from([speaker])
        self.world.run(0.1)
        position = speaker.core.positions.of(speaker.stream)
        late = [peer for peer in others if peer.core.positions.of(speaker.stream) < position]
        self.assertEqual(late, [stopped])
        stopped.thaw()
        self.talk(self.members, 3)
        self.assertEqual(settles(self.world, 20), [])

    def test_newcomers_are_added_to_the_tree_during_broadcasts(self) -> None:
        self.talk(self.members, 1)
        for _ in range(10):
            self.world.newcomer()
        self.talk(self.members, 6)
        self.assertEqual(self.links(), PEERS + 10 - 1)
        self.assertEqual(settles(self.world, 10), [])
