"""Tests fan-out in many random networks."""

from __future__ import annotations

from tests.scale import sized
from tests.sim.test_fanout import WASTE, FanoutCase
from twisted_p2p.sim.scenariohelpers import broadcast_from

SEEDS = range(sized(3, 20))


class ManyNetworksTests(FanoutCase):
    def test_mixed_networks_have_no_duplicates_grafts_prunes_or_waits(self) -> None:
        for seed in SEEDS:
            self.start_mixed(old=1 + seed % 6, first=seed * 3 % 8, seed=seed)
            waste = self.counts(*WASTE)
            self.assertLessEqual(max(self.talk(3)), 7, seed)
            self.assertEqual(self.counts(*WASTE), waste, seed)

    def test_tree_survives_senders_that_keep_switching_to_it_and_back(self) -> None:
        for seed in SEEDS:
            self.start(seed=seed)
            pruned, rng = self.counts("pruned"), self.world.rng
            for _ in range(300):
                broadcast_from([rng.choice(self.members)], text="x" * rng.choice([10] * 30 + [20_000]))
                self.world.run(rng.choice((0.0, 0.001, 0.1)))
            self.world.run(0.05)
            self.assertEqual({len(peer.received) + len(peer.sent) for peer in self.members}, {301}, seed)
            self.assertEqual(self.counts("pruned"), pruned, seed)
            self.assert_tree_is_intact()

    def test_one_hop_returns_after_any_peer_has_crashed_and_restarted(self) -> None:
        for seed in SEEDS:
            self.start(seed=seed)
            victim = self.members[seed % 8]
            victim.kill()
            self.talk(4)
            victim.restart()
            self.world.run(10)
            self.talk(8)
            self.assertEqual(set(self.talk(1)), {1}, seed)
            self.assert_tree_is_intact()
