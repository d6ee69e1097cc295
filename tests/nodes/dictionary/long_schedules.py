"""Dictionaries under seeded fault schedules. `pytest --long --full` plays a thousand seeds."""

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.schedules import check_seed
from tests.scale import sized


class ScheduleTests(SynchronousTestCase):
    """Honest peers that stop, crash, freeze and are partitioned."""

    def test_confirmed_writes_survive_and_complete_copies_have_them(self):
        """Durability, completeness and convergence hold for each seed."""
        for seed in range(sized(6, 1_000)):
            check_seed(seed)
