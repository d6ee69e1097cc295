"""Tests for recovery after a crash, a power failure or damage, when the segments and the index disagree."""

import os
import shutil
from pathlib import Path
from unittest.mock import patch

import attrs

from tests.logs import logged, texts
from tests.store.log.entries import NO_BYTE_LIMIT, A, B, filled, numbers_and_seqs, seqs
from tests.store.log.test_sqlite_log import SqliteLogCase
from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import LogEntry, SavedState
from twisted_p2p.errors import LogError
from twisted_p2p.store.log.numbering import LOSS_JUMP
from twisted_p2p.store.log.segments import list_segments
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.system import disk

SMALL = attrs.evolve(LAN, retention_count=300)


class ReplayCase(SqliteLogCase):
    """Helpers for killing a log and tampering with its files."""

    def kill(self, log: SqliteLog) -> None:
        """Abandon a log as SIGKILL would."""
        log._turns._turn_start = None
        log._close_files()

    def reopen(self, boot: str | None = "one start") -> tuple[SqliteLog, SavedState]:
        """Open the log as the next run does, with this boot id."""
        log = SqliteLog(self.path, LAN, boot_id=lambda: boot, has_group_commit=False)
        self.addCleanup(log.close)
        return log, log.load()

    def segments(self) -> list[Path]:
        return [*list_segments(self.path).values()]

    def segment(self, number: int = 1) -> Path:
        return list_segments(self.path)[number]

    def corrupt(self, words: bytes, back: int = 0, size: int = 1) -> None:
        """Corrupt `size` bytes of the first segment, starting `back` bytes before the given content."""
        data = bytearray(self.segment().read_bytes())
        at = data.index(words) - back
        data[at : at + size] = bytes(each ^ 0x41 for each in data[at : at + size])
        self.segment().write_bytes(data)


class CrashTests(ReplayCase):
    """After a process crash, the index lags behind the segments."""

    def test_unindexed_turns_are_replayed_after_kill(self) -> None:
        """Until a batch is due, only the segment grows, by less than 1 KiB per message."""
        log = self.opened(boot_id=lambda: "one start")
        wal = self.path.with_name(self.path.name + "-wal")
        before, size = wal.read_bytes(), self.segment().stat().st_size
        filled(log, A, 1, 100, size=400)
        self.assertEqual(wal.read_bytes(), before)
        self.assertLess(self.segment().stat().st_size - size, 100 * 1024)
        self.kill(log)
        log, saved = self.reopen()
        self.assertEqual((seqs(log, A, 1), saved.is_whole, log.last), ([*range(1, 101)], True, 100))

    def test_long_line_is_written_once_even_if_turn_changes_older_entries(self) -> None:
        log = filled(self.opened(), A, 1, 3)
        log.withdraw(A, 3)
        log.append(A, 3, bytes(1_000_000), 0.0)
        log.expire(1e9)
        log.commit()
        sizes = {path.name: path.stat().st_size for path in self.folder.iterdir()}
        self.assertLess(sum(sizes.values()), 1_500_000)

    def test_torn_last_turn_is_discarded(self) -> None:
        log = filled(self.opened(boot_id=lambda: "one start"), A, 1, 3)
        self.kill(log)
        whole = {path: path.read_bytes() for path in self.folder.iterdir()}
        for cut in (1, 30, 100):
            for path, data in whole.items():
                path.write_bytes(data[:-cut] if path == self.segment() else data)
            log, saved = self.reopen()
            self.assertEqual((seqs(log, A, 1), saved.is_whole, log.last), ([1, 2], True, 2))
            self.assertEqual(seqs(filled(log, A, 3, 4), A, 1), [1, 2, 3, 4])
            self.kill(log)

    def test_turn_that_changed_older_entries_is_discarded_unless_index_committed_it(self) -> None:
        log = filled(self.opened(boot_id=lambda: "one start"), A, 1, 5)
        log.withdraw(A, 4)
        log.append(A, 4, b"other", 0.0)
        log.history(0.0, None, 1)
        self.kill(log)
        log, saved = self.reopen()
        self.assertEqual((seqs(log, A, 1), saved.is_whole), ([1, 2, 3, 4, 5], True))
        filled(log, A, 6, 6)
        self.kill(log)
        log, saved = self.reopen()
        self.assertEqual((seqs(log, A, 1), saved.is_whole), ([1, 2, 3, 4, 5, 6], True))


class PowerFailureTests(ReplayCase):
    """After a power failure, any subset of the latest writes may be on disk."""

    def filled(self) -> SqliteLog:
        log = self.opened(boot_id=lambda: "one start")
        for seq in range(1, 301):
            log.append(A, seq, b"%d" % seq, 0.0)
            log.move(A, seq + 1)
            log.commit()
        return log

    def test_stream_is_truncated_where_segment_lost_indexed_lines(self) -> None:
        """The peer then fetches them again."""
        log = filled(self.filled(), B, 1, 3)
        log.history(0.0, None, 1)
        log.commit()
        self.kill(log)
        for seq, size in ((200, 3), (250, 30_000)):
            data = bytearray(self.segment().read_bytes())
            at = data.index(b"%d\xf1" % seq)
            data[at : at + size] = bytes(min(size, len(data) - at))
            self.segment().write_bytes(data)
        log, saved = self.reopen("another start")
        self.assertEqual((saved.positions, saved.is_whole), ({A: 200}, False))
        self.assertEqual((seqs(log, A, 1), log.floor(B), len(log)), ([*range(1, 200)], 0, 199))
        filled(log, A, 200, 210)
        self.kill(log)
        log, saved = self.reopen("another start")
        self.assertEqual((seqs(log, A, 1), saved.is_whole), ([*range(1, 211)], True))

    def test_turns_before_lost_end_of_segment_survive(self) -> None:
        self.kill(self.filled())
        data = self.segment().read_bytes()
        self.segment().write_bytes(data[: data.index(b"200\xf1")] + bytes(5_000))
        log, saved = self.reopen("another start")
        self.assertEqual((saved.positions, saved.is_whole, seqs(log, A, 1)), ({A: 200}, False, [*range(1, 200)]))

    def test_outdated_index_does_not_revive_withdrawn_or_forgotten_bundles(self) -> None:
        """Expired bundles return only until the next turn."""
        config = attrs.evolve(LAN, retention_count=60)
        log = self.opened(config, boot_id=lambda: "one start")
        filled(filled(log, B, 1, 10), A, 1, 50)
        log.history(0.0, None, 1)
        log.commit()
        self.kill(log)
        older = {path: path.read_bytes() for path in self.folder.glob("*sqlite*") if path not in self.segments()}
        log = self.opened(config, boot_id=lambda: "one start")
        log.forget(B)
        filled(filled(log, A, 51, 84), A, 85, 90, size=20)
        log.withdraw(A, 85)
        filled(log, A, 85, 100)
        log.keep("epoch", 1)
        log.commit()
        before = log.read(A, 80, NO_BYTE_LIMIT)
        self.kill(log)
        for path, content in older.items():
            path.write_bytes(content)
        log = self.opened(config, boot_id=lambda: "one start")
        self.assertEqual((log.floor(B), log.last, log.read(A, 80, NO_BYTE_LIMIT)), (0, 116, before))
        self.assertEqual(len(log), len([entry for entry in log.entries(0, NO_BYTE_LIMIT) if entry.line]))
        filled(log, A, 101, 130)
        self.assertEqual((len(log), log.size, log.floor(A)), (60, 600, 71))
        self.assertEqual(seqs(log, A, 71), [*range(71, 131)])

    def test_missing_newest_segment_is_treated_as_lost_end(self) -> None:
        """A new file may not have reached its folder, although the index lists it."""
        with patch("twisted_p2p.store.log.segments.MAX_SEGMENT_BYTES", 10_000):
            log = self.filled()
            log.history(0.0, None, 1)
            log.commit()
            self.kill(log)
        newest = max(list_segments(self.path))
        self.assertGreater(newest, 1)
        self.segment(newest).unlink()
        log, saved = self.reopen("another start")
        self.assertFalse(saved.is_whole)
        self.assertEqual(seqs(log, A, 1), [*range(1, saved.positions[A])])
        filled(log, A, saved.positions[A], 300)
        self.assertEqual(seqs(log, A, 1), [*range(1, 301)])


class DamageTests(ReplayCase):
    """The disk returns wrong data for turns that are not indexed yet."""

    def test_damaged_line_loses_only_that_entry(self) -> None:
        log = self.opened(boot_id=lambda: "one start")
        filled(log, A, 1, 9, size=20)
        self.kill(log)
        self.corrupt(b"....5")
        log, saved = self.reopen()
        self.assertEqual((saved.is_whole, log.last, len(log)), (True, 9, 8))
        self.assertEqual(
            [entry for entry in log.entries(0, NO_BYTE_LIMIT) if entry.line is None], [LogEntry(5, ("", 0), 5, None, 5)]
        )
        self.assertEqual((seqs(log, A, 1), seqs(log, A, 6)), ([1, 2, 3, 4], [6, 7, 8, 9]))

    def test_unreadable_sector_loses_only_its_entries(self) -> None:
        log = self.opened(boot_id=lambda: "one start")
        filled(log, A, 1, 90, size=1_000)
        self.kill(log)
        read = disk.read_at

        def broken(file: int, length: int, begin: int) -> bytes:
            if begin <= 50_000 < begin + length:
                raise OSError(5, "Input/output error")
            return read(file, length, begin)

        self.patch(disk, "read_at", broken)
        log, saved = self.reopen()
        self.assertEqual((saved.is_whole, log.last), (False, 90))
        self.assertGreater(len(log), 84)
        lines = [entry.line for entry in log.entries(0, NO_BYTE_LIMIT) if entry.line]
        self.assertEqual(len(lines), len(log))

    def test_damaged_record_loses_only_its_turn_and_marks_log_incomplete(self) -> None:
        log = self.opened(boot_id=lambda: "one start")
        for seq in range(1, 10):
            log.append(A, seq, b"%d" % seq, 0.0)
            log.keep("epoch", seq)
            log.commit()
        self.kill(log)
        self.corrupt(b"5\xf1p2", back=60)
        log, saved = self.reopen()
        self.assertEqual((saved.is_whole, saved.values, log.last), (False, {"epoch": 9}, 9))
        self.assertEqual(
            numbers_and_seqs(log), [(1, 1), (2, 2), (3, 3), (4, 4), (5, 5), (6, 6), (7, 7), (8, 8), (9, 9)]
        )
        self.assertEqual((seqs(log, A, 1), seqs(log, A, 6)), ([1, 2, 3, 4], [6, 7, 8, 9]))
        filled(log, A, 10, 10)
        self.kill(log)
        log, saved = self.reopen()
        self.assertEqual((saved.is_whole, seqs(log, A, 6)), (True, [6, 7, 8, 9, 10]))

    def test_older_copy_of_index_is_caught_up_from_segments(self) -> None:
        log = filled(self.opened(boot_id=lambda: "one start"), A, 1, 20)
        log.close()
        shutil.copy(self.path, self.folder / "copy")
        log, _ = self.reopen()
        filled(log, A, 21, 30)
        log.withdraw(A, 25)
        filled(log, A, 25, 40)
        log.close()
        shutil.copy(self.folder / "copy", self.path)
        log, _ = self.reopen()
        self.assertEqual(seqs(log, A, 1), [*range(1, 41)])
        self.assertEqual(len(log), 40)


class LostEndTests(ReplayCase):
    """The newest segment has lost turns that the index does not have."""

    def assert_cursor_is_safe(self, log: SqliteLog, cursor: int) -> None:
        """Assert that a reader that had read the lost entries gets all new entries, even after a restart."""
        filled(log, A, 101, 103)
        for _ in range(2):
            self.assertEqual([seq for _, seq in numbers_and_seqs(log, cursor)], [101, 102, 103])
            self.kill(log)
            log, saved = self.reopen()
            self.assertTrue(saved.is_whole)

    def test_missing_segment_skips_numbers(self) -> None:
        """After a kill, a missing segment is logged, and no cursor is used twice, even with FULL."""
        self.kill(filled(self.opened(boot_id=lambda: "one start", synchronous="FULL"), A, 1, 20))
        self.segment().unlink()
        events = logged(self)
        log, saved = self.reopen()
        self.assertEqual((saved.is_whole, log.last), (False, LOSS_JUMP))
        [warning] = texts(events)
        self.assertIn("missing or truncated", warning)
        self.assert_cursor_is_safe(log, 20)

    def test_truncated_segment_skips_numbers(self) -> None:
        """A segment that is shorter than the index expects is treated alike, and keeps its intact entries."""
        log = filled(self.reopen()[0], A, 1, 5)
        size = self.segment().stat().st_size
        filled(log, A, 6, 10).history(0.0, None, 1)
        self.kill(filled(log, A, 11, 20))
        os.truncate(self.segment(), size)
        log, saved = self.reopen()
        self.assertEqual((saved.is_whole, seqs(log, A, 1)), (False, [1, 2, 3, 4, 5]))
        self.assert_cursor_is_safe(log, 20)

    def test_segment_removed_while_open_skips_numbers(self) -> None:
        """A log that is reopened after a failure does not reuse the numbers of a segment that was removed."""
        log = filled(self.reopen()[0], A, 1, 20)
        self.segment().unlink()
        self.assertFalse(log.load().is_whole)
        self.assert_cursor_is_safe(log, 20)

    def test_unindexed_turns_cut_while_open_skip_numbers(self) -> None:
        """A log that is reopened notices that it has fewer entries than it has committed."""
        log = filled(self.reopen()[0], A, 1, 5)
        size = self.segment().stat().st_size
        filled(log, A, 6, 20)
        os.truncate(self.segment(), size)
        self.assertFalse(log.load().is_whole)
        self.assert_cursor_is_safe(log, 20)


class RemovalTests(ReplayCase):
    """The power fails just after retention has removed a segment. The removal is on the disk."""

    def fail_after_removal(self, synchronous: str) -> SqliteLog:
        """Return the log as the next start finds it, with the index as it was last synced, and the other files."""
        log = self.opened(attrs.evolve(LAN, retention_bytes=1_000_000), synchronous=synchronous, boot_id=lambda: "a")
        log._checkpoints.is_possible = False  # the thread would sync the index by chance
        filled(log, A, 1, 55, size=20_000)
        wal, sync, synced = self.path.with_name(self.path.name + "-wal"), disk.sync, dict[Path, bytes]()

        def save_index() -> None:
            synced.update((path, path.read_bytes()) for path in (self.path, wal))

        def record(file: int) -> None:
            sync(file)
            if os.path.samestat(os.fstat(file), wal.stat()):
                save_index()

        save_index()
        self.patch(disk, "sync", record)
        segments = {path: path.read_bytes() for path in self.segments()}
        seq = 55
        while all(path.exists() for path in segments):
            seq += 1
            filled(log, A, seq, seq, size=20_000)
        self.first = log.first
        self.kill(log)
        for path in self.segments():
            if path in segments:
                path.write_bytes(segments[path])
            else:
                path.unlink()
        for path, data in synced.items():
            path.write_bytes(data)
        self.events = logged(self)
        return self.reopen("another start")[0]

    def test_index_is_synced_before_removal(self) -> None:
        """With NORMAL the index never refers to a removed segment, so there is nothing to repair."""
        log = self.fail_after_removal("NORMAL")
        self.assertEqual([entry.seq for entry in log.entries(0, NO_BYTE_LIMIT)], [*range(self.first, 56)])
        self.assertEqual(texts(self.events), [])

    def test_unsynced_index_is_repaired_at_the_start(self) -> None:
        """With OFF the index refers to removed segments. It is repaired before a reader can fail."""
        log = self.fail_after_removal("OFF")
        self.assertEqual([entry.seq for entry in log.entries(0, NO_BYTE_LIMIT)], [*range(log.first, 56)])
        self.assertLessEqual(log.first, self.first)
        self.assertIn("was repaired", texts(self.events)[0])


class MixedFilesTests(ReplayCase):
    """The backup has three bundles. A segment is full at 128 KiB.

    A backup that was copied over a newer log is refused, because its positions would hide the overwritten bundles.
    """

    def start(self) -> SqliteLog:
        log = SqliteLog(self.path, attrs.evolve(LAN, retention_bytes=4 << 20), marker=self.path.with_name("marker"))
        self.addCleanup(log.close)
        log.load()
        return log

    def continue_after_backup(self, size: int) -> SqliteLog:
        self.path, self.backup = self.folder / "data" / "messages.sqlite", self.folder / "backup"
        self.path.parent.mkdir()
        filled(self.start(), A, 1, 3).close()
        shutil.copytree(self.path.parent, self.backup)
        return filled(self.start(), A, 4, 40, size=size)

    def copy_backup(self) -> None:
        shutil.copytree(self.backup, self.path.parent, dirs_exist_ok=True)

    def test_newer_segment_is_refused_at_every_start_until_the_advice_is_followed(self) -> None:
        self.continue_after_backup(10_000).close()
        self.copy_backup()
        for _ in range(2):
            self.assertIn("-00000002 does not belong", str(self.assertRaises(LogError, self.start)))
        self.path.parent.rename(self.folder / "mixed")
        self.copy_backup()
        self.assertEqual(seqs(self.start(), A, 1), [1, 2, 3])

    def test_write_ahead_log_of_a_killed_peer_is_refused(self) -> None:
        log = self.continue_after_backup(10)
        log._update_index()
        killed = shutil.copytree(self.path.parent, self.folder / "killed")
        self.path = killed / self.path.name
        self.copy_backup()
        for _ in range(2):
            self.assertIn("-wal does not belong", str(self.assertRaises(LogError, self.start)))

    def test_backup_that_replaces_every_file_is_accepted(self) -> None:
        self.continue_after_backup(10).close()
        self.copy_backup()
        self.assertEqual(seqs(self.start(), A, 1), [1, 2, 3])

    def test_old_index_with_complete_segments_is_accepted(self) -> None:
        self.continue_after_backup(10_000).close()
        shutil.copy(self.backup / self.path.name, self.path)
        self.assertEqual(seqs(self.start(), A, 1), [*range(1, 41)])

    def test_copy_of_a_running_log_is_accepted(self) -> None:
        self.continue_after_backup(10_000)
        self.path = shutil.copytree(self.path.parent, self.folder / "copy") / self.path.name
        self.assertEqual(seqs(self.start(), A, 1), [*range(1, 41)])
