"""Tests for acquiring and probing the lock of a data directory."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.store.dir_lock import acquire_lock, lock_holder_pid
from twisted_p2p.system import disk


class HolderTests(SynchronousTestCase):
    """A folder with a lock file."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        (self.folder / "lock").write_text("4711\n", encoding="utf-8")

    def opened(self) -> int:
        """Open another descriptor of the lock file."""
        lock = os.open(self.folder / "lock", os.O_RDWR)
        self.addCleanup(os.close, lock)
        return lock

    def test_holder_is_reported_only_while_lock_is_held(self) -> None:
        """A killed process leaves its pid in the file, but no lock."""
        self.assertEqual(lock_holder_pid(self.folder), 0)
        lock = self.opened()
        acquire_lock(lock)
        self.assertEqual(lock_holder_pid(self.folder), 4711)
        disk.unlock(lock)
        self.assertEqual((lock_holder_pid(self.folder), lock_holder_pid(self.folder / "missing")), (0, 0))

    def test_lock_is_acquired_despite_concurrent_probe(self) -> None:
        looking, lock = self.opened(), self.opened()
        disk.lock(looking, is_shared=True)
        acquire_lock(lock, wait=lambda _: disk.unlock(looking))
        self.assertEqual(lock_holder_pid(self.folder), 4711)
        self.assertRaises(BlockingIOError, acquire_lock, looking, wait=lambda _: None)
