"""Tests for removing segments that have little live data."""

from pathlib import Path
from unittest.mock import patch

import attrs

from tests.store.log.entries import NO_BYTE_LIMIT, A, B, C, filled, seqs
from tests.store.log.test_sqlite_log import SqliteLogCase
from twisted_p2p.core.config import LAN
from twisted_p2p.store.log.segments import SegmentFiles, list_segments
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.store.log.writer import Checkpointer

SEGMENT = 20_000


class CompactionCase(SqliteLogCase):
    """The fixture of `CompactionTests`, which the long tests share."""

    def setUp(self) -> None:
        """Start a new segment every 20 kB."""
        super().setUp()
        for name, value in (("segments.MAX_SEGMENT_BYTES", SEGMENT), ("pending.BATCH_BYTES", 5_000)):
            patched = patch(f"twisted_p2p.store.log.{name}", value)
            patched.start()
            self.addCleanup(patched.stop)

    def numbers(self) -> list[int]:
        """Return the numbers of the existing segments."""
        return [*list_segments(self.path)]

    def expire(self, log: SqliteLog) -> None:
        """Expire all entries by age."""
        while log.expire(1e9):
            log.commit()
        log.commit()

    def lowered(self) -> SqliteLog:
        """Return a log whose segments were written under a higher retention limit."""
        with patch("twisted_p2p.store.log.segments.MAX_SEGMENT_BYTES", 20 * SEGMENT):
            filled(filled(self.opened(), B, 1, 1), A, 1, 700, size=1_000).close()
        self.assertEqual(self.numbers()[:2], [1, 2])
        return self.opened(attrs.evolve(LAN, retention_bytes=100_000))

    def clear(self, log: SqliteLog) -> None:
        """Run several rounds of periodic expiry."""
        for _ in range(3):
            while log.expire(0.0):
                log.commit()
            log.commit()


class CompactionTests(CompactionCase):
    """A log with small segments."""

    def test_idle_lines_move_to_index_so_sparse_segments_can_be_removed(self) -> None:
        log = self.opened()
        streams = [(f"{number:064x}", 1) for number in range(40)]
        for number, stream in enumerate(streams):
            filled(log, stream, 1, 3, size=500)
            filled(log, A, 10 * number + 1, 10 * number + 10, size=1_000)
        self.assertGreater(len(self.numbers()), 20)
        self.expire(log)
        filled(log, B, 1, 200, 1e9, size=1_000)
        self.assertLess(len(self.numbers()), 30)
        for _ in range(2):
            for stream in streams:
                self.assertEqual(seqs(log, stream, 3), [3])
            self.assertEqual((seqs(log, B, 1), seqs(log, A, 400)), ([*range(1, 201)], [400]))
            log.close()
            log = self.opened()

    def test_segment_left_by_kill_before_removal_is_removed_after_restart(self) -> None:
        log = filled(self.opened(attrs.evolve(LAN, retention_count=10)), B, 1, 1)
        with patch.object(SegmentFiles, "remove"):
            filled(log, A, 1, 100, size=1_000)
            log.close()
        self.assertEqual(self.numbers()[:3], [1, 2, 3])
        log = self.opened(log.config)
        before = [*log.entries(0, NO_BYTE_LIMIT)]
        self.clear(log)
        self.assertLess(len(self.numbers()), 4)
        self.assertEqual([*log.entries(0, NO_BYTE_LIMIT)], before)

    def test_segment_is_removed_only_after_index_is_synced(self) -> None:
        """The index holds the only other copy of the moved lines."""
        calls = list[str]()
        sync, remove = Checkpointer.sync_index, SegmentFiles.remove

        def synced(checkpoints: Checkpointer) -> bool:
            calls.append("sync")
            return is_working and sync(checkpoints)

        def removed(segments: SegmentFiles, number: int) -> None:
            calls.append("remove")
            remove(segments, number)

        self.patch(Checkpointer, "sync_index", synced)
        self.patch(SegmentFiles, "remove", removed)
        is_working = False
        log = self.lowered()
        self.clear(log)
        log.close()
        self.assertEqual(set(calls), {"sync"})
        self.assertIn(1, self.numbers())
        is_working = True
        log = self.opened(log.config)
        self.clear(log)
        self.assertNotIn(1, self.numbers())
        self.assertEqual((seqs(log, B, 1), seqs(log, A, 700)), ([1], [700]))

    def test_moved_lines_survive_power_failure(self) -> None:
        """Only the synced state of the index survives here."""
        on_disk = dict[Path, bytes]()

        def synced(checkpoints: Checkpointer) -> bool:
            for ending in ("", "-wal"):
                path = self.path.with_name(self.path.name + ending)
                on_disk[path] = path.read_bytes()
            return True

        self.patch(Checkpointer, "sync_index", synced)
        log = self.lowered()
        self.clear(log)
        self.assertNotIn(1, self.numbers())
        log._close_files()
        for path, data in on_disk.items():
            path.write_bytes(data)
        log = self.opened(log.config, boot_id=lambda: "another start")
        self.assertEqual((seqs(log, B, 1), seqs(log, A, 700)), ([1], [700]))

    def test_rollback_removes_segment_that_the_turn_started(self) -> None:
        log = filled(self.opened(), A, 1, 15, size=1_000)
        log.withdraw(A, 15)
        filled(log, A, 15, 15, size=1_000)
        before = self.numbers()
        for seq in range(1, 100):
            log.append(C, seq, bytes(1_000), 0.0)
        log.history(0.0, None, 1)
        log.rollback()
        self.assertEqual((self.numbers(), log.entries(16, NO_BYTE_LIMIT)), (before, []))
        self.assertEqual(filled(log, C, 1, 1).last, 17)

    def test_segment_with_live_entries_is_kept_despite_wrong_counter(self) -> None:
        log = filled(self.opened(), A, 1, 100, size=1_000)
        log.history(0.0, None, 1)
        log.commit()
        before = self.numbers()
        self.assertGreater(len(before), 3)
        with log._open() as database:
            database.execute("UPDATE segments SET held = -5")
        filled(log, A, 101, 200, size=1_000)
        self.assertEqual(seqs(log, A, 1), [*range(1, 201)])
        self.assertEqual(self.numbers()[: len(before)], before)
