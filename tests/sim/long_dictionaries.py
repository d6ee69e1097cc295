"""A few plans of the dictionary fuzzer."""

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.dictionary_fuzz import generate_plan, play


class FuzzTests(SynchronousTestCase):
    def test_all_copies_are_equal_once_the_network_is_quiet(self):
        for seed in range(sized(2, 100)):
            self.assertEqual(play(generate_plan(seed)).violations, [], f"seed {seed}")
