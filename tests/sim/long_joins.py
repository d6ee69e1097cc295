"""A few plans of the fuzzer for starts and joins."""

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.join_fuzz import generate_plan, play


class JoinFuzzTests(SynchronousTestCase):
    def test_first_messages_follow_the_contract(self):
        for seed in range(sized(16, 200)):
            self.assertEqual((seed, play(generate_plan(seed)).violations), (seed, []))

    def assert_found(self, release, text, first=0):
        seeds = range(first, first + 100)
        self.assertTrue(any(text in each for seed in seeds for each in play(generate_plan(seed), release).violations))

    def test_oracle_finds_the_silent_losses_of_release_1_9(self):
        self.assert_found("1.9.0", "after it was ready")

    def test_oracle_finds_the_new_messages_that_release_1_10_marks(self):
        self.assert_found("1.10.0", "after its start")

    def test_oracle_finds_the_old_messages_that_release_1_10_does_not_mark(self):
        self.assert_found("1.10.0", "has not marked")
