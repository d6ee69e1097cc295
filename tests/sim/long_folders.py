"""Plays many random histories of a shared folder."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.busy import play_busy
from tests.nodes.folders.histories import play_history
from tests.scale import sized


class FolderHistoryTests(SynchronousTestCase):
    """`tests.nodes.folders.test_sharing` plays the first seed."""

    def test_random_histories_end_with_equal_trees_and_lose_no_local_edit(self) -> None:
        for seed in range(1, 80):
            play_history(seed)

    def test_copy_stays_close_to_a_folder_that_never_rests(self) -> None:
        seen = sum((play_busy(seed) for seed in range(sized(6, 100))), Counter[str]())
        self.assertEqual({*seen}, {"burst", "incomplete", "receipt"})
