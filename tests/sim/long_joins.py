"""A few plans of the fuzzer for starts and joins."""

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.join_fuzz import generate_plan, play


class JoinFuzzTests(SynchronousTestCase):
    def test_first_messages_follow_the_contract(self):
        for seed in range(sized(16, 200)):
            self.assertEqual((seed, play(generate_plan(seed)).violations), (seed, []))

    def test_oracle_finds_the_silent_losses_of_release_1_9(self):
        violations = (each for seed in range(100) for each in play(generate_plan(seed), "1.9.0").violations)
        self.assertTrue(any("after it was ready" in each for each in violations))
