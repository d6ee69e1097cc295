"""The verdicts, the cache and the draws of `tests.sim.conditions`, with scripted times."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.conditions import comparison
from tests.sim.conditions.broadcasts import BroadcastCase, Deliveries
from tests.sim.conditions.comparison import compare, judge, with_cache
from tests.sim.conditions.environments import describe
from tests.sim.conditions.transfers import TransferCase, fluid_rate
from tests.sim.conditions.verdicts import CaseFailed, Verdict, passes
from tests.sim.conditions.versions import CHECKOUT
from tests.sim.swarm_cases import KBIT, Line
from twisted_p2p.sim.scenario_helpers import build
from twisted_p2p.sim.world import World

CASE = BroadcastCase.draw(0)


def scripted(**times):
    """Return a `measure` that consumes each version's times. None is a failure."""

    def measure(case, seed, version):
        if (seconds := times[version].pop(0)) is None:
            raise CaseFailed("lost")
        return seconds

    return measure


class VerdictTests(SynchronousTestCase):
    def test_limits_are_factors_with_a_slack(self) -> None:
        verdicts = [judge(seconds, 1.0).value for seconds in (0.6, 0.8, 1.39, 1.41, 2.09, 2.11)]
        self.assertEqual(verdicts, ["better", "level", "level", "WORSE", "WORSE", "FAR WORSE"])

    def test_run_tolerates_a_percentage_of_worse_cases_and_nothing_graver(self) -> None:
        level = [Verdict.LEVEL] * 198
        self.assertTrue(passes(level + [Verdict.WORSE] * 2, 1))
        self.assertFalse(passes(level + [Verdict.WORSE] * 3, 1))
        self.assertFalse(passes([*level, Verdict.FAR_WORSE], 1))
        self.assertFalse(passes([*level, Verdict.FAILED], 1))
        self.assertFalse(passes([Verdict.WORSE], 1))

    def verdict(self, **times) -> Verdict:
        finding = compare(CASE, 0, CHECKOUT, ["old", "older"], scripted(**times))
        self.assertEqual([*times.values()], [[], [], []])
        return finding.verdict

    def test_reference_is_the_best_release(self) -> None:
        self.assertEqual(self.verdict(checkout=[3] * 15, old=[9] * 15, older=[2] * 15), Verdict.WORSE)

    def test_one_unlucky_network_is_outvoted(self) -> None:
        self.assertEqual(self.verdict(checkout=[9, 1, 1], old=[1] * 3, older=[1] * 3), Verdict.LEVEL)

    def test_case_that_is_worse_in_five_networks_is_decided_by_the_median_of_all_fifteen(self) -> None:
        for last, expected in ([1, 1, 1], Verdict.LEVEL), ([1.5, 1.5, 1.5], Verdict.WORSE):
            self.assertEqual(self.verdict(checkout=[1.5] * 5 + [1] * 7 + last, old=[1] * 15, older=[1] * 15), expected)

    def test_failure_counts_against_the_measured_version_only(self) -> None:
        self.assertEqual(self.verdict(checkout=[9, None], old=[1], older=[1]), Verdict.FAILED)
        self.assertEqual(self.verdict(checkout=[1], old=[None], older=[1]), Verdict.LEVEL)


class CacheTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.folder = Path(self.mktemp())

    def tree(self, name: str) -> Path:
        model = self.folder / name / "twisted_p2p" / "sim"
        model.mkdir(parents=True)
        (model / "world.py").write_text(name, encoding="utf-8")
        return self.folder / name

    def test_only_releases_are_cached_and_only_while_the_model_is_unchanged(self) -> None:
        measure = scripted(checkout=[1.0, 2.0], old=[3.0, 4.0, 5.0])
        cached = with_cache(self.folder / "cache", measure, self.tree("before"))
        self.assertEqual([cached(CASE, 0, CHECKOUT) for _ in range(2)], [1.0, 2.0])
        self.assertEqual([cached(CASE, seed, "old") for seed in (0, 1, 0)], [3.0, 4.0, 3.0])
        self.assertEqual(with_cache(self.folder / "cache", measure, self.tree("after"))(CASE, 0, "old"), 5.0)

    def test_every_pattern_of_the_model_matches_a_file(self) -> None:
        self.assertEqual([each for each in comparison.MODEL if not any(comparison.ROOT.glob(each))], [])


class DrawTests(SynchronousTestCase):
    def assert_drawn(self, case_class, *expected: str) -> None:
        drawn = {word for seed in range(100) for word in describe(case_class.draw(seed)).split()}
        self.assertEqual({"queue=fair", "nat=symmetric", "jitter=0.5", *expected} - drawn, set())

    def test_default_run_meets_each_kind_of_condition(self) -> None:
        self.assert_drawn(BroadcastCase, "group=True", "older=1.4.0", "work=outbox", "work=chatter", "varying=True")
        self.assert_drawn(TransferCase, "receivers=30", "disk=0.25", "churn=arrive", "churn=vanish", "throttled=1024")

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
