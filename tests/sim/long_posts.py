"""A few plans of the fuzzer for posts."""

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.post_fuzz import generate_plan, play
from twisted_p2p.nodes.posts.confirmer import PostConfirmer


class FuzzTests(SynchronousTestCase):
    def test_posts_and_receipts_arrive_through_faults(self):
        for seed in range(sized(5, 100)):
            self.assertEqual(play(generate_plan(seed)).violations, [], f"seed {seed}")

    def test_fuzzer_finds_a_recipient_that_forgets_its_receipts_in_a_kill(self):
        self.patch(PostConfirmer, "_confirm_earlier", lambda confirmer: setattr(confirmer, "_read", confirmer._start))
        self.assertTrue(any(play(generate_plan(seed)).violations for seed in range(60)))
