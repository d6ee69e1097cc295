"""Tests for syncing and checkpointing in the background."""

import sqlite3
import threading
from pathlib import Path
from typing import Any
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.core.config import LAN
from twisted_p2p.store.log import writer
from twisted_p2p.store.log.index import JOURNAL_BYTES
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.store.log.writer import Checkpointer
from twisted_p2p.system import disk

A = ("a" * 64, 1)
MIB = 2**20


class SlowThread(threading.Thread):
    """A fake thread that stays alive until it is joined."""

    waited = 0

    def is_alive(self) -> bool:
        return not self.waited

    def join(self, timeout: float | None = None) -> None:
        """Count the calls."""
        self.waited += 1


class CheckpointCase(SynchronousTestCase):
    """The fixture of `CheckpointTests`, which the long tests share."""

    def setUp(self) -> None:
        """Open a log, and record the threads that call fsync."""
        self.path = Path(self.mktemp())
        self.log = SqliteLog(self.path, LAN, has_group_commit=False)
        self.log.load()
        self.addCleanup(self.log.close)
        self.threads = list[str]()
        sync = disk.sync

        def noted(file: int) -> None:
            self.threads.append(threading.current_thread().name)
            sync(file)

        self.patch(disk, "sync", noted)

    def write(self, first: int, last: int) -> None:
        """Commit the seqs `first` to `last`, as lines of 1 MiB, one per turn."""
        for seq in range(first, last + 1):
            self.log.append(A, seq, bytes([seq]) * MIB, 0.0)
            self.log.commit()

    def checkpoint(self) -> list[bool]:
        """Do the work of the thread. Return, for each checkpoint, whether a write transaction would have waited."""
        found, connect = list[bool](), sqlite3.connect

        def trace(statement: str) -> None:
            if "wal_checkpoint" in statement:
                found.append(self.log._checkpoints._lock.locked())

        def traced(*arguments: Any, **options: Any) -> Any:
            database = connect(*arguments, **options)
            database.set_trace_callback(trace)
            return database

        with patch.object(sqlite3, "connect", traced), patch.object(writer, "_LOCK_TIMEOUT", 0.0):
            self.log._checkpoints._sync_and_checkpoint("NORMAL")
        return found


class CheckpointTests(CheckpointCase):
    """Commits leave syncing to a background thread."""

    def test_background_thread_syncs_commits_without_blocking_them(self) -> None:
        self.write(1, 7)
        self.assertEqual(self.threads, [])
        self.write(8, 9)
        self.log._checkpoints.wait()
        self.assertEqual(set(self.threads), {"p2p checkpoint"})
        self.write(10, 20)
        self.log._checkpoints.wait()
        self.assertGreater(self.log._checkpoints.first_unsynced, 1)
        self.assertEqual([line[0] for line in self.log.read(A, 1, 100 * MIB)], [*range(1, 21)])

    def test_synchronous_off_disables_background_fsync(self) -> None:
        self.log.synchronous = "OFF"
        self.write(1, 9)
        self.log._checkpoints.wait()
        self.assertEqual(self.threads, [])

    def test_no_checkpoint_overlaps_a_write_transaction(self) -> None:
        """SQLite's WAL-reset bug can't corrupt the index. However a transaction ends, checkpoints then continue."""
        for end in (self.log.commit, self.log.rollback, self.log.load):
            self.write(1, 1)
            self.log.withdraw(A, 1)
            self.assertEqual(self.checkpoint(), [])
            end()
            self.assertEqual(self.checkpoint(), [True])

    def test_commit_waits_once_slow_checkpoint_falls_too_far_behind(self) -> None:
        checkpoints = Checkpointer(self.path)
        checkpoints._thread = slow = SlowThread()
        for _ in range(3):
            checkpoints.on_commit(JOURNAL_BYTES // 2, "NORMAL")
        self.assertEqual(slow.waited, 0)
        checkpoints.on_commit(JOURNAL_BYTES // 2, "NORMAL")
        self.assertEqual(slow.waited, 1)

    def test_commit_succeeds_if_thread_cannot_start_and_later_commit_retries(self) -> None:

        def refuse(thread: threading.Thread) -> None:
            raise RuntimeError("can't start new thread")

        patched = self.patch(threading.Thread, "start", refuse)
        self.write(1, 9)
        patched.restore()
        self.assertEqual((len(self.log), self.threads), (9, []))
        self.write(10, 10)
        self.log._checkpoints.wait()
        self.assertEqual((len(self.log), set(self.threads)), (10, {"p2p checkpoint"}))

    @posix_only("Windows cannot rename a file that SQLite has open")
    def test_exclusive_locking_starts_no_thread(self) -> None:
        self.path.with_name(self.path.name + "-shm").unlink()
        self.log.close()
        self.path.with_name(self.path.name + "-shm").mkdir()
        self.log.load()
        self.write(1, 9)
        self.assertIsNone(self.log._checkpoints._thread)
