"""Tests for what is synced when, for the work of the checkpoint thread, and for starts that fail or find a loss."""

import os
import sqlite3
import threading

import attrs

from tests.logs import logged, texts
from tests.store.log.entries import A, B, filled, seqs
from tests.store.log.test_disk_space import KIB, SpaceCase
from tests.store.log.test_protected import expired, held
from twisted_p2p.core.config import LAN
from twisted_p2p.errors import LogDamaged, LogError
from twisted_p2p.store.log import full_disk, index, numbering, recovery, writer
from twisted_p2p.store.log.memory_log import MemoryLog
from twisted_p2p.store.log.numbering import LOSS_JUMP
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.store.log.writer import Checkpointer
from twisted_p2p.system import disk


class SyncTests(SpaceCase):
    def setUp(self):
        super().setUp()
        self.synced = {}
        self.patch(disk, "sync", lambda file: self.synced.update({os.fstat(file).st_ino: os.fstat(file).st_size}))
        self.patch(disk, "sync_folder", lambda folder: self.synced.update(names=self.segments()))

    def is_on_disk(self):
        """Return whether each segment was synced at its present size, and its folder after its creation."""
        sizes = [(self.synced.get(path.stat().st_ino), path.stat().st_size) for path in self.segments()]
        return all(synced == size for synced, size in sizes) and self.synced.get("names") == self.segments()

    def test_every_turn_and_new_segment_is_synced_only_with_full_or_on_request(self):
        for synchronous, is_required in ("FULL", False), ("NORMAL", True), ("NORMAL", False):
            self.setUp()
            log, found = self.opened(synchronous=synchronous), set()
            for seq in range(1, 8):
                if is_required:
                    log.require_sync()
                filled(log, A, seq, seq, size=KIB)
                found.add(self.is_on_disk())
            self.assertEqual((len(self.segments()), found), (2, {synchronous == "FULL" or is_required}))
            log.close()
            self.assertTrue(self.is_on_disk())

    def test_start_with_full_syncs_what_a_killed_run_has_left_unsynced(self):
        self.kill(filled(self.opened(synchronous="OFF"), A, 1, 2))
        self.opened(synchronous="FULL")
        self.assertTrue(self.is_on_disk())

    def test_index_is_opened_with_full_syncs_and_a_bounded_write_ahead_log(self):
        for self.free, synchronous, values in (2**40, "NORMAL", [1, 0, 250]), (0, "FULL", [2, 1, 125]):
            log = self.opened(attrs.evolve(LAN, retention_bytes=2**20), synchronous=synchronous)
            names = "synchronous", "fullfsync", "wal_autocheckpoint", "journal_size_limit", "temp_store"
            found = [log._database.execute(f"PRAGMA {name}").fetchone()[0] for name in names]
            self.assertEqual(found, [*values, index.MIN_JOURNAL_BYTES, 2])
            log.close()


class CheckpointRuleTests(SpaceCase):
    def test_checkpoint_starts_each_time_half_of_the_journal_size_was_committed(self):
        started, checkpoints = [], Checkpointer(self.path, 100)
        self.patch(threading.Thread, "start", lambda thread: started.append(total))
        for total in range(10, 160, 10):  # noqa: B007  # read by the patch
            checkpoints.on_commit(10, "NORMAL")
        self.assertEqual(started, [50, 100, 150])

    def test_lines_count_towards_the_next_checkpoint_however_their_turn_is_committed(self):
        log, sizes = self.opened(synchronous="OFF"), []
        self.patch(Checkpointer, "on_commit", lambda _, size, synchronous: sizes.append(size))
        filled(log, A, 1, 3, size=KIB)
        self.assertEqual(sizes, [KIB, KIB, KIB + writer.INDEX_BYTES + 3 * writer.ENTRY_BYTES])

    def test_busy_index_is_checkpointed_only_once_it_has_grown_enough(self):
        log = self.opened(synchronous="OFF")
        before = self.path.stat().st_size
        log.keep_peer("peer", bytes(100 * KIB), None, 0.0)
        log.commit()
        log._update_index()
        for limit, has_grown in (150 * KIB, False), (50 * KIB, True):
            self.patch(writer, "_MAX_GROWTH", limit)
            log._checkpoints._checkpoint("OFF", is_busy=True)
            self.assertEqual(self.path.stat().st_size > before, has_grown)

    def test_transaction_during_the_sync_makes_the_index_count_as_busy(self):
        checkpoints, found = Checkpointer(self.path), []
        self.patch(Checkpointer, "_checkpoint", lambda _, synchronous, is_busy: found.append(is_busy))
        for during_sync in lambda _: (checkpoints.pause(), checkpoints.resume()), lambda _: None:
            self.patch(Checkpointer, "sync_index", during_sync)
            checkpoints._sync_and_checkpoint("NORMAL")
        self.assertEqual(found, [True, False])


class StartTests(SpaceCase):
    def fail_with(self, error):
        def fail(*_, **__):
            raise error

        return fail

    def test_start_that_fails_leaves_no_file_open(self):
        filled(self.opened(), A, 1, 3, size=KIB).close()
        for owner, name, error in (
            (recovery, "replay_segments", sqlite3.OperationalError("disk I/O error")),
            (full_disk.Reclaimer, "run", LogError("The disk is full.")),
            (recovery, "replay_segments", sqlite3.DatabaseError("malformed")),
        ):
            self.free, patch = full_disk.LOW_SPACE - 1, self.patch(owner, name, self.fail_with(error))
            log = SqliteLog(self.path, attrs.evolve(LAN, retention_count=1))
            self.assertRaises(LogError, log.load)
            self.assertEqual((log._database, log._segments._files), (None, {}))
            patch.restore()

    def test_lost_end_of_an_open_log_is_reported_until_a_turn_is_committed(self):
        log, events = filled(self.reopen()[0], A, 1, 2), logged(self)
        self.assertTrue(log.load().is_whole)
        filled(log, A, 3, 3)
        os.truncate(self.segment(), self.segment().stat().st_size - 1)
        self.assertEqual((log.load().is_whole, log.last, len(texts(events))), (False, 3 + LOSS_JUMP, 1))
        log.close()
        log, saved = self.reopen()
        self.assertEqual((saved.is_whole, filled(log, A, 3, 3).load().is_whole), (False, True))

    def test_each_stream_is_cut_at_its_first_missing_line_after_a_power_failure(self):
        self.patch(recovery, "_PAGE_LINES", 2)
        log = self.reopen()[0]
        for stream in A, B:
            log.move(stream, 5)
        filled(filled(log, A, 1, 4, size=20), B, 1, 4, size=10)._update_index()
        self.kill(log)
        for seq in 3, 4:
            self.corrupt(b"." * 19 + b"%d" % seq)
        log, saved = self.reopen("another boot")
        self.assertEqual(
            (saved.positions, held(log, A), held(log, B), len(log)), ({A: 3, B: 5}, [1, 2], [1, 2, 3, 4], 6)
        )

    def test_row_that_is_missing_inside_a_stream_is_damage(self):
        filled(self.opened(), A, 1, 3).close()
        log = self.opened()
        log._database.execute("DELETE FROM entries WHERE seq = 2")
        self.assertRaises(LogDamaged, log.read, A, 1, 1_000)

    def test_copy_jumps_by_one_to_two_parts_of_the_remaining_numbers_and_logs_that(self):
        marker, events = self.folder / "marker", logged(self)
        original = filled(self.opened(marker=marker), A, 1, 2)
        last = original.last
        original.close()
        marker.unlink()
        log, part = self.opened(marker=marker), (2**32 - last) // 256
        self.assertTrue(2**24 <= last - 2 < 2**25)
        self.assertTrue(part <= log.last - last < 2 * part)
        self.assertEqual(log.jumps, [(0, last - 2), (last, log.last)])
        self.assertIn("was restored, copied or changed", texts(events)[0])
        self.assertEqual(([*self.folder.glob("marker*")], [*log.load().values]), ([marker], [numbering.COPIED_KEY]))


class ReplacementTests(SpaceCase):
    """Both logs treat a stream that moves back alike."""

    def logs(self):
        return MemoryLog(LAN), self.opened(synchronous="OFF")

    def test_bundle_with_a_lower_seq_replaces_the_later_ones(self):
        for log in self.logs():
            filled(filled(log, A, 1, 4), A, 4, 4, size=20)
            self.assertEqual((len(log.read(A, 4, 1)[0]), log.floor(A, 5)), (20, 0))

    def test_next_bundle_keeps_the_stream_contiguous(self):
        log = filled(self.opened(synchronous="OFF"), A, 1, 3)
        self.patch(SqliteLog, "_reading", None)  # a search in the index would first have to update it
        self.assertEqual((log.floor(A), log.floor(A, 2)), (1, 2))

    def test_expired_bundle_that_a_withdrawal_makes_the_newest_goes_when_the_stream_continues(self):
        for log in self.logs():
            log.protected.origin, log.protected.unconfirmed = A[0], {A: 1}
            expired(filled(log, A, 1, 2)).protected.unconfirmed = {}
            log.withdraw(A, 2)
            self.assertEqual((seqs(log, A, 1), held(filled(log, A, 2, 2), A)), ([1], [2]))
