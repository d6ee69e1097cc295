"""Plays many random histories of a shared folder."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.histories import play_history


class FolderHistoryTests(SynchronousTestCase):
    """`tests.nodes.folders.test_sharing` plays the first seed."""

    def test_random_histories_end_with_equal_trees_and_lose_no_local_edit(self) -> None:
        for seed in range(1, 80):
            play_history(seed)
