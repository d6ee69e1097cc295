"""A few plans of the fuzzer for starts and joins."""

import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.join_fuzz import MAX_HOSTS, generate_plan, play


class JoinFuzzTests(SynchronousTestCase):
    def test_first_messages_follow_the_contract(self):
        for seed in range(sized(16, 200)):
            self.assertEqual((seed, play(generate_plan(seed)).violations), (seed, []))

    @pytest.mark.nightly
    def test_oracle_finds_the_history_that_release_1_11_misses_in_a_grown_network(self):
        plans = (plan for plan in map(generate_plan, range(0, 200, 4)) if plan.peers > MAX_HOSTS)
        self.assertTrue(any("lacks the history" in each for plan in plans for each in play(plan, "1.11.1").violations))
