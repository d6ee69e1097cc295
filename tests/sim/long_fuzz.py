"""Longer runs of the fuzzer: a sample of plans, each fault, and the shrinking of a failing plan."""

import attrs
import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.test_fuzz import BrokenCoreCase, RegressionPlanCase, command
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep, describe
from twisted_p2p.sim.faults import FAULTS
from twisted_p2p.sim.feeds import draw_feed

SEEDS = sized(10, 100)
"""The number of seeds to run here. Use `python -m twisted_p2p.sim fuzz --seeds 2000` for more."""
SMALL_NETWORK = 4
"""The network size for plans that are run repeatedly."""


class PlanTests(SynchronousTestCase):
    """Randomly generated plans."""

    def test_contract_holds_for_the_first_seeds(self) -> None:
        for seed in range(SEEDS):
            self.assertEqual((seed, list(fuzz.play(fuzz.generate_plan(seed)).violations)), (seed, []))

    def test_same_seed_gives_same_plan_and_run(self) -> None:
        self.assertEqual(fuzz.generate_plan(3), fuzz.generate_plan(3))
        self.assertNotEqual(fuzz.generate_plan(3), fuzz.generate_plan(4))
        one, again = fuzz.play(fuzz.generate_plan(3)), fuzz.play(fuzz.generate_plan(3))
        self.assertEqual((one.events, one.happened), (again.events, again.happened))

    def test_each_fault_can_be_injected_repeatedly(self) -> None:
        for what in FAULTS:
            steps = tuple(FaultStep(at, what, chance) for chance, at in enumerate((1.0, 1.5, 2.0, 9.0)))
            plan = FaultPlan(1, 5, fuzz.generate_plan(1).config, (0.001, 0.01), 0.0, 0.0, steps)
            result = fuzz.play(plan)
            self.assertEqual((what, result.happened[what], list(result.violations)), (what, 4, []))

    def test_sole_survivor_declares_nated_peer_failed_once_a_newcomer_joins(self) -> None:
        """Until then it has no neighbour, and cannot rule out that it is disconnected itself."""
        steps = (FaultStep(19.22, "flapping", 2416070529), FaultStep(27.94, "crash of many", 4224215335))
        result = fuzz.play(attrs.evolve(fuzz.generate_plan(56000618, 5), steps=steps))
        self.assertEqual(list(result.violations), [])
        self.assertEqual(result.happened["sole survivors joined"], 1)


@pytest.mark.nightly
class BrokenCoreTests(BrokenCoreCase):
    """The fuzzer runs a core that drops deliveries."""

    def test_violation_is_printed_with_minimal_plan_and_exits_with_1(self) -> None:
        """Removing any one step from the printed plan makes the contract hold."""
        plans = ((seed, fuzz.generate_plan(seed, SMALL_NETWORK)) for seed in range(20, 400))
        short = (each for each in plans if len(each[1].steps) < 6 and not draw_feed(each[0]))  # one quick plan
        seed = next(seed for seed, plan in short if fuzz.play(plan).violations)
        shrink, shrunk = fuzz.shrink, list[FaultPlan]()

        def note(plan: FaultPlan) -> FaultPlan:
            shrunk.append(shrink(plan))
            return shrunk[0]

        self.patch(fuzz, "shrink", note)
        code, output = command("fuzz", "--seeds", "1", "--first", str(seed), "--peers", str(SMALL_NETWORK))
        self.assertEqual(code, 1)
        for expected in (
            f"seed {seed}\n",
            "VIOLATED silent loss",
            f"fuzz --first {seed} --seeds 1 --peers {SMALL_NETWORK}",
        ):
            self.assertIn(expected, output)
        [plan] = shrunk
        self.assertIn(describe(plan), output)
        self.assertTrue(fuzz.play(plan).violations)
        for n in range(len(plan.steps)):
            fewer = attrs.evolve(plan, steps=plan.steps[:n] + plan.steps[n + 1 :])
            self.assertFalse(fuzz.play(fewer).violations)


class RegressionPlanTests(RegressionPlanCase):
    """Minimal plans that once violated the contract."""

    def test_duplicate_identity_catches_up_after_the_one_ahead_is_killed(self) -> None:
        for chance in (0, 8, 30):
            self.hold(FaultStep(1.0, "two with one key", chance), FaultStep(12.0, "all talk", 1))


class SamplePlanTests(SynchronousTestCase):
    """A generated plan for four peers."""

    def test_contract_holds_for_a_small_plan(self) -> None:
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(0, 4)).violations), [])
