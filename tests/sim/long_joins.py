"""A few plans of the fuzzer for starts and joins."""

import attrs
import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.join_fuzz import MAX_HOSTS, Conditions, generate_plan, play
from twisted_p2p.sim.fault_plan import FaultStep


class JoinFuzzTests(SynchronousTestCase):
    def test_first_messages_follow_the_contract(self):
        for seed in range(sized(16, 200)):
            self.assertEqual((seed, play(generate_plan(seed)).violations), (seed, []))

    def assert_found(self, release, text, first=0):
        seeds = range(first, first + 100)
        plans = (generate_plan(seed, may_grow=False) for seed in seeds)
        self.assertTrue(any(text in each for plan in plans for each in play(plan, release).violations))

    @pytest.mark.nightly
    def test_oracle_finds_the_silent_losses_of_release_1_9(self):
        self.assert_found("1.9.0", "after it was ready")

    @pytest.mark.nightly
    def test_oracle_finds_the_new_messages_that_release_1_10_marks(self):
        self.assert_found("1.10.0", "after its start", first=26)

    @pytest.mark.nightly
    def test_oracle_finds_the_old_messages_that_release_1_10_does_not_mark(self):
        self.assert_found("1.10.0", "has not marked", first=3)

    @pytest.mark.nightly
    def test_oracle_finds_the_history_that_release_1_11_misses_in_a_grown_network(self):
        plans = (plan for plan in map(generate_plan, range(0, 200, 4)) if plan.peers > MAX_HOSTS)
        self.assertTrue(any("lacks the history" in each for plan in plans for each in play(plan, "1.11.1").violations))

    def test_oracle_finds_that_release_1_10_overruns_a_small_log(self):
        seed = next(seed for seed in range(2, 400, 4) if Conditions.of(seed).has_small_logs)
        steps = [FaultStep(at, what, at) for at, what in ((0, "0 genesis"), (1, "1 address"), (9, "1 stop"))]
        plan = attrs.evolve(generate_plan(seed), peers=2, steps=tuple(steps))
        self.assertIn("sent to a healthy neighbour", "".join(play(plan, "1.10.0").violations))
        self.assertEqual(play(plan).violations, [])
