"""File look-ups, fetches and receipts under seeded fault schedules."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.files.schedules import play
from tests.scale import sized


class ScheduleTests(SynchronousTestCase):
    """The invariants are listed in `schedules.py`."""

    def test_invariants_hold_under_faults(self) -> None:
        """Files arrive whenever an honest peer has them, and an absence is reported only when it is confirmed."""
        happened = sum((play(seed).happened for seed in range(sized(4, 300))), Counter[str]())
        self.assertLessEqual({"bytes", "Receipt", "FileAbsent", "NoAnswer"}, {*happened})
