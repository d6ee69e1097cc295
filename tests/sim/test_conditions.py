"""The verdicts and the draws of `tests.sim.conditions`, with scripted times."""

import random

from twisted.trial.unittest import SynchronousTestCase

from tests.released import PREVIOUS
from tests.sim.conditions.broadcasts import BroadcastCase, Deliveries
from tests.sim.conditions.comparison import compare
from tests.sim.conditions.environments import describe
from tests.sim.conditions.transfers import TransferCase, fluid_rate
from tests.sim.conditions.verdicts import CaseFailed, Finding, Verdict, objection, rank_score
from tests.sim.swarm_cases import KBIT, Line
from twisted_p2p.sim.scenario_helpers import build
from twisted_p2p.sim.world import World


class PairTests(SynchronousTestCase):
    def compare(self, new: list, old: list, min_networks: int = 1) -> Finding:
        """Compare the times of each network, and check that all are used. None is a failure."""
        times = {"new": dict(enumerate(new, 7)), "old": dict(enumerate(old, 7))}

        def measure(network: int, version: str) -> float:
            if (seconds := times[version].pop(network)) is None:
                raise CaseFailed("lost")
            return seconds

        finding = compare(measure, 7, "new", "old", min_networks)
        self.assertEqual(times, {"new": {}, "old": {}})
        return finding

    def test_case_is_repeated_only_above_a_factor_with_a_slack(self) -> None:
        self.assertEqual(self.compare([1.39], [1]).verdict, Verdict.NOT_WORSE)
        self.assertEqual(self.compare([1.41] * 15, [1] * 15).verdict, Verdict.WORSE)

    def test_unlucky_network_is_outvoted_but_counts_for_the_mean_of_the_run(self) -> None:
        finding = self.compare([2, 1, 1], [1, 1, 1])
        self.assertEqual((finding.verdict, finding.ratio), (Verdict.NOT_WORSE, 2))

    def test_slow_case_with_a_wide_spread_is_only_suspect(self) -> None:
        self.assertEqual(self.compare([4, 4, 0.3] * 5, [1] * 15).verdict, Verdict.SUSPECT)

    def test_further_networks_can_be_requested(self) -> None:
        self.assertEqual(self.compare([1, 1], [1, 4], 2).detail, "ratio 0.500, from 1.00/1.00, 1.00/4.00 s")

    def test_failure_is_attributed_to_its_version(self) -> None:
        self.assertEqual(self.compare([9, None], [1, 1]).verdict, Verdict.FAILED)
        self.assertEqual(self.compare([1], [None]).verdict, Verdict.UNPAIRED)
        self.assertEqual(self.compare([None], [None]).verdict, Verdict.BOTH_FAILED)


def objection_to(ratios: list[float], *others: Verdict) -> str:
    return objection([Finding(Verdict.NOT_WORSE, "", each) for each in ratios] + [Finding(each, "") for each in others])


class RunVerdictTests(SynchronousTestCase):
    def test_score_ranks_the_ratios_and_ignores_equal_times(self) -> None:
        self.assertAlmostEqual(rank_score([100, 1, 0.5, 1.1]), (3 - 2 + 1) / 14**0.5)

    def test_mean_must_be_both_high_and_significant(self) -> None:
        self.assertEqual(objection_to([1.06] * 12), "slower on average")
        for ratios in [1.06] * 11, [1.04] * 100, [1.0] * 100, [0.5] * 100, [0.99, 1.01] * 10 + [9]:
            self.assertEqual(objection_to(ratios), "")

    def test_noise_alone_passes_and_does_not_hide_a_slowdown(self) -> None:
        rng = random.Random(0)
        for _ in range(20):
            noise = [rng.lognormvariate(0, 0.3) for _ in range(100)]
            self.assertEqual(objection_to(noise), "")
            self.assertEqual(objection_to([1.2 * each for each in noise]), "slower on average")

    def test_one_case_fails_the_run_if_it_is_worse_or_has_failed(self) -> None:
        self.assertEqual(
            [each for each in Verdict if objection_to([1.0], each)],
            [Verdict.WORSE, Verdict.FAILED, Verdict.BOTH_FAILED],
        )

    def test_run_without_a_working_reference_does_not_pass(self) -> None:
        self.assertEqual(objection_to([1.0], Verdict.UNPAIRED, Verdict.UNPAIRED), "the reference fails in most cases")


class DrawTests(SynchronousTestCase):
    def assert_drawn(self, case_class, *expected: str) -> None:
        drawn = {word for seed in range(100) for word in describe(case_class.draw(seed)).split()}
        self.assertEqual({"queue=fair", "nat=symmetric", "jitter=0.5", *expected} - drawn, set())

    def test_default_run_meets_each_kind_of_condition(self) -> None:
        self.assert_drawn(
            BroadcastCase, "group=True", f"older={PREVIOUS.name}", "work=outbox", "work=chatter", "varying=True"
        )
        self.assert_drawn(TransferCase, "receivers=30", "disk=0.25", "churn=arrive", "churn=vanish", "throttled=1024")

    def test_default_run_has_compressed_live_broadcasts_from_one_and_from_all_peers(self) -> None:
        cases = map(BroadcastCase.draw_compressed, range(20))
        self.assertLessEqual({"stream", "chatter", "burst"}, {case.work for case in cases if case.compressed})

    def test_default_run_has_catch_ups_with_several_senders_with_and_without_compression(self) -> None:
        cases = [BroadcastCase.draw_catch_up(seed) for seed in range(20)]
        self.assertTrue(all(2 <= case.senders < case.peers for case in cases))
        self.assertEqual({case.compressed for case in cases}, {False, True})

    def test_fluid_rate_is_the_tightest_of_seeding_sharing_and_downlinks(self) -> None:
        self.assertEqual(fluid_rate([Line(10)], [Line(100)] * 4), 10 * KBIT)
        self.assertEqual(fluid_rate([Line(100)], [Line(5, 100)] * 4), 30 * KBIT)
        self.assertEqual(fluid_rate([Line(100)], [Line(100), Line(100, 7)]), 7 * KBIT)


class DeliveryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.world = World()
        self.sender, self.receiver = build(self.world, 2)
        self.deliveries = Deliveries(self.world, self.world.peers)
        self.deliveries.send(self.sender, 10)

    def test_repeated_message_fails_the_case(self) -> None:
        self.assertEqual(len(self.deliveries.wait(self.world.peers)), 1)
        self.sender.broadcast([self.sender.sent[-1][1]])
        self.assertRaises(CaseFailed, self.world.run, 1)

    def test_missing_message_fails_the_case(self) -> None:
        self.receiver.kill()
        self.sender.kill()
        self.assertRaises(CaseFailed, self.deliveries.wait, self.world.peers)
