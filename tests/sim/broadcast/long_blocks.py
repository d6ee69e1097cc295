"""Blocks and backlogs on limited lines. `tests.sim.line_rules` compares each rule with its absence."""

from statistics import mean, median

from twisted.trial.unittest import SynchronousTestCase

from tests.sim import line_cases as cases
from tests.sim.blocks import DELAY, MBIT, Workload, bound, flood, simulate, summarise
from tests.sim.conditions.broadcasts import BroadcastCase, measure
from tests.sim.conditions.environments import Environment
from tests.sim.conditions.versions import CHECKOUT
from tests.sim.line_rules import CASES, RULES, compare
from twisted_p2p.sim.hostile import make_hostile
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class BlockTests(SynchronousTestCase):
    def test_blocks_take_one_copy_and_less_time_than_a_flood_at_4_mbit(self) -> None:
        workload = Workload(16, mbit=4, blocks=2, every=8, transactions=0.5)
        ours, flooded = (summarise([system(workload.draw(1))]) for system in (simulate, flood))
        self.assertEqual(ours.missing, 0)
        self.assertLess(ours.copies, 1.1)
        self.assertLess(ours.last_fast, 0.7 * flooded.last_fast)

    def test_large_block_spreads_sooner_in_parts_and_counts_only_when_complete(self) -> None:
        workloads = [Workload(8, mbit=4, size=600_000, blocks=1, transactions=0, parts=parts) for parts in (1, 6)]
        whole, split = (summarise([simulate(workload.draw(1))]) for workload in workloads)
        self.assertLess(split.last, whole.last)
        self.assertGreater(split.half, 600_000 / (4 * MBIT))
        self.assertGreater(split.last, summarise([bound(workloads[1].draw(1))]).last)
        self.assertApproximates(split.copies, 1.05, 0.06)

    def test_neighbours_that_withhold_a_block_delay_it_by_a_timeout_each(self) -> None:
        world = cases.formed_world(1, [20] * 8)
        for peer in world.peers[1:3]:
            make_hostile(peer, "black-hole")
        for miner in world.honest:
            broadcast_from([miner], 1, "x" * 200_000)
            self.assertLess(cases.wait_for(world, [miner], world.honest), 1 + 2 * 1.5)

    def test_slow_miner_behind_fair_queueing_uploads_one_copy_at_a_time(self) -> None:
        cost = CASES["slow-miner"](1)
        self.assertLess(cost.seconds, 3)
        self.assertLess(cost.copies, 1.1)


class StreamTests(SynchronousTestCase):
    def test_stream_between_continents_does_not_lag(self) -> None:
        cost = CASES["camera"](1)
        self.assertLess(cost.seconds, 0.7)
        self.assertLess(cost.copies, 1.1)

    def test_distant_origin_serves_no_more_copies_than_its_uplink_sustains(self) -> None:
        self.assertLess(CASES["far-stream"](1).seconds, 3.5)

    def test_viewer_with_a_slow_uplink_does_not_delay_the_others(self) -> None:
        self.assertLess(CASES["slow-viewer"](1).seconds, 0.3)

    def test_viewers_that_read_a_whole_range_at_once_get_no_second_copy(self) -> None:
        world = World(1, latency=(DELAY, DELAY))  # Without access lines, each write arrives as one read.
        build(world, 4)
        world.run(10)
        for _ in range(20):
            broadcast_from(world.peers[:1], 1, "x" * 40_000)
            world.run(0.1)
        self.assertLess(cases.wait_for(world, world.peers[:1], world.peers), 0.2)
        world.run(1)
        self.assertEqual(sum(peer.core.turn.counts["duplicate"] for peer in world.peers), 0)


class BacklogTests(SynchronousTestCase):
    def test_distant_holder_is_kept_until_its_window_has_opened(self) -> None:
        self.assertLess(cases.far_backlog(1, count=100).seconds, 6)

    def test_distant_receiver_does_not_change_its_source_for_the_last_bundles(self) -> None:
        self.assertLess(CASES["far-burst"](1).seconds, 9)

    def test_returning_peer_does_not_wait_for_a_slow_first_neighbour(self) -> None:
        self.assertLess(max(cases.slow_first_neighbour(seed).seconds for seed in (1, 2)), 6)

    def test_returning_sender_among_equally_slow_peers(self) -> None:
        costs = [cases.returning_sender(seed, others=1) for seed in (1, 2)]
        self.assertLess(mean(cost.seconds for cost in costs), 17)
        self.assertLess(mean(cost.copies for cost in costs), 1.1)

    def test_backlog_moves_from_a_slow_holder_to_a_fast_one(self) -> None:
        """About one seed in ten takes longer. The slow holder alone would take 37 s."""
        times = [cases.backlog_from_slow_holder(seed, count=40, size=30_000).seconds for seed in range(1, 6)]
        self.assertLess(median(times), 15)

    def test_new_block_does_not_wait_for_another_peers_catch_up(self) -> None:
        self.assertLess(cases.block_during_catch_up(1).seconds, 4)


class PathChoiceTests(SynchronousTestCase):
    def test_stream_is_pulled_on_slow_uplinks_with_short_round_trips(self) -> None:
        environment = Environment(lines="adsl", delay=0.001, queue="fair")
        case = BroadcastCase(environment, "stream", peers=6, size=100_000, load=0.25)
        self.assertLess(measure(case, 0, CHECKOUT), 6)

    def test_stream_of_short_and_long_bundles_does_not_lag(self) -> None:
        cost = cases.series(1, rates=[100] * 5, size=range(10_000, 70_000), count=160, every=0.05, delay=0.075)
        self.assertLess(cost.seconds, 0.4)

    def test_viewer_does_not_pull_from_a_slow_uplink_beside_a_fast_origin(self):
        self.assertLess(CASES["adsl-viewers"](1).seconds, 0.7)


class RuleTableTests(SynchronousTestCase):
    def test_every_rule_names_something_that_exists(self) -> None:
        for rule in RULES.values():
            self.assertTrue(hasattr(rule.owner, rule.name))
            self.assertTrue(rule.within is None or hasattr(*rule.within))

    def test_both_kinds_of_switch_make_their_case_worse(self) -> None:
        for name in "first-copy", "ranges":
            [with_rule], [without_rule] = compare(RULES[name], range(1, 2))
            self.assertGreater(without_rule.seconds, 2 * with_rule.seconds, name)
