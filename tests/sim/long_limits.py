"""Neighbours accept what a peer sends with values at the documented limits. See `limit_fuzz`."""

from twisted.trial.unittest import SynchronousTestCase

from tests import withheld
from tests.scale import sized
from tests.sim import limit_cases, limit_fuzz
from tests.systems import posix_only
from twisted_p2p.nodes import members

FEATURES = len(limit_cases.FEATURES)
MEMBERS_SEED, HISTORY_SEED = 5, 9
"""Seeds that draw a nickname which NFC lengthens, and `History(count=sys.maxsize)`."""


class LimitTests(SynchronousTestCase):
    @posix_only("the paths of the folder are too long for Windows")
    def test_each_feature_works_at_its_limits(self) -> None:
        self.assertEqual(limit_fuzz.failing_seeds(range(FEATURES * sized(1, 4))), [])

    def test_planted_fault_in_the_names_of_members_is_found(self) -> None:
        self.assertEqual(limit_fuzz.play(MEMBERS_SEED)[1], [])
        self.patch(members, "_with_id", lambda nick, peer: f"{nick}-{peer[:8]}")
        self.assertIn("would reject", str(limit_fuzz.play(MEMBERS_SEED)[1]))

    def test_planted_fault_in_the_history_is_found(self) -> None:
        self.assertEqual(limit_fuzz.play(HISTORY_SEED)[1], [])
        self.patch(limit_cases, "check_history", lambda history: history)
        self.assertIn("an invalid frame was withheld", limit_fuzz.play(HISTORY_SEED)[1])
        withheld.take()
