"""Tests for the files of a log: reclaiming space, reading in few calls, and closing what was opened."""

import errno
import os
import shutil
import sqlite3
from types import SimpleNamespace

import attrs

from tests.store.log.entries import A, B, filled, seqs
from tests.store.log.test_protected import LATER, expired
from tests.store.log.test_recovery import ReplayCase
from tests.store.log.test_segments import turn_of
from twisted_p2p.core.config import LAN
from twisted_p2p.errors import LogError
from twisted_p2p.store.log import compaction, full_disk, index, numbering, pending, segments
from twisted_p2p.store.log.full_disk import DiskReserve
from twisted_p2p.store.log.segments import SegmentFiles, make_location, segment_bytes
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.system import disk

KIB = 1_024


class SpaceCase(ReplayCase):
    """Logs with tiny segments and batches, on a disk whose free space the test sets."""

    def setUp(self):
        super().setUp()
        self.free = 2**40
        self.patch(shutil, "disk_usage", lambda path: SimpleNamespace(total=2**40, free=self.free))
        self.patch(disk, "sync", lambda file: None)
        self.patch(segments, "MAX_SEGMENT_BYTES", 4 * KIB)
        self.patch(pending, "BATCH_BYTES", 4 * KIB)
        self.patch(compaction, "SPARE_SEGMENTS", 1)
        self.patch(full_disk, "GROWTH_BYTES", KIB)
        self.reserve = DiskReserve(self.path)

    def segment_size(self):
        return sum(path.stat().st_size for path in self.segments())


class ReserveTests(SpaceCase):
    def test_reserve_grows_only_if_as_much_space_remains_as_it_takes(self):
        self.reserve.grow(4 * KIB)
        for self.free, size in (6 * KIB - 1, 2 * KIB), (6 * KIB, 4 * KIB):
            self.reserve.grow(9 * KIB)
            self.assertEqual(self.reserve.path.stat().st_size, size)

    def test_released_reserve_does_not_grow_and_is_taken_back_even_after_an_error(self):
        self.reserve.grow(4 * KIB)
        with self.assertRaises(KeyError), self.reserve.released():
            self.reserve.grow(8 * KIB)
            self.assertFalse(self.reserve.path.exists())
            raise KeyError
        self.assertEqual(self.reserve.path.stat().st_size, 2 * KIB)
        self.reserve.grow(8 * KIB)
        self.assertEqual(self.reserve.path.stat().st_size, 4 * KIB)

    def test_releasing_a_missing_reserve_creates_none(self):
        with self.reserve.released():
            pass
        self.assertFalse(self.reserve.path.exists())

    def test_log_that_is_opened_without_a_reserve_creates_one(self):
        filled(self.opened(), A, 1, 4, size=KIB).close()
        self.reserve.path.unlink(missing_ok=True)
        self.opened()
        self.assertEqual(self.reserve.path.stat().st_size, 2 * KIB)


class ReclaimTests(SpaceCase):
    """A log of 30 KiB is opened with a limit of 5 KiB."""

    def setUp(self):
        super().setUp()
        self.log = filled(self.opened(synchronous="OFF"), A, 1, 30, size=KIB)
        self.lower = attrs.evolve(LAN, retention_bytes=5 * KIB + 100)

    def fail_once(self, number):
        connect = sqlite3.connect

        def failing(*arguments, **named):
            self.patch(sqlite3, "connect", connect)
            raise OSError(number, os.strerror(number))

        self.patch(sqlite3, "connect", failing)

    def test_limits_are_applied_at_once_only_if_space_is_low(self):
        self.log.close()
        for self.free, count in (full_disk.LOW_SPACE, 30), (full_disk.LOW_SPACE - 1, 5):
            log = self.opened(self.lower)
            self.assertEqual(len(log), count)
            is_small = self.segment_size() < 20 * KIB, self.path.with_name(self.path.name + "-wal").stat().st_size == 0
            log.close()
        self.assertEqual((is_small, seqs(self.opened(), A, 26)), ((True, True), [26, 27, 28, 29, 30]))

    def test_only_a_full_disk_makes_a_failed_start_free_space(self):
        self.log.close()
        self.fail_once(errno.EIO)
        self.assertRaises(LogError, self.opened, self.lower)
        self.fail_once(errno.ENOSPC)
        self.assertEqual(len(self.opened(self.lower)), 5)

    def test_reload_with_nothing_to_drop_keeps_the_reserve(self):
        self.fail_once(errno.ENOSPC)
        self.assertRaises(LogError, self.log.load)

    def test_freeing_space_does_not_hide_a_possible_loss(self):
        self.kill(self.log)
        self.free = full_disk.LOW_SPACE - 1
        self.opened(self.lower, boot_id=lambda: "another boot").close()
        log, saved = self.reopen()
        self.assertEqual((len(log), saved.is_whole), (5, False))

    def test_sqlite_errors_that_can_mean_a_full_disk_are_recognised(self):
        for message, is_full in ("database or disk is full", True), ("disk I/O error", True), ("is locked", False):
            with self.assertRaises(LogError) as raised, index.log_errors(self.path):
                raise sqlite3.OperationalError(message)
            self.assertEqual(index.is_disk_full(raised.exception), is_full)


class CompactionTests(SpaceCase):
    def sparse_log(self):
        """Return a log in which each segment has the newest lines of idle streams among many that will expire."""
        log, self.idle = self.opened(synchronous="OFF"), [(f"{number:064x}", 1) for number in range(6)]
        for number, stream in enumerate(self.idle):
            filled(filled(log, stream, 1, 1, size=100), A, 3 * number + 1, 3 * number + 3, size=KIB)
        return log

    def test_idle_log_is_compacted_in_steps_until_little_dead_data_remains(self):
        self.patch(compaction, "_MOVE_BYTES_PER_TURN", 1)
        log = self.sparse_log()
        before = self.segment_size()
        expired(expired(log)).expire(LATER)
        self.assertLess(self.segment_size(), before / 2)
        log.close()
        log = self.opened()
        self.assertEqual([seqs(log, stream, 1) for stream in self.idle], [[1]] * 6)

    def test_damaged_line_is_not_moved_into_the_index(self):
        log = self.sparse_log()
        for path in self.segments():
            path.write_bytes(path.read_bytes().replace(b"." * 99 + b"1", b"." * 99 + b"2"))
        self.assertRaises(LogError, expired, log)

    def test_live_lines_are_not_moved(self):
        log = filled(self.opened(synchronous="OFF"), A, 1, 30, size=KIB)
        expired(log, 0.0).close()
        self.assertNotIn(b"." * 500, self.path.read_bytes())

    def test_index_is_updated_once_a_batch_of_any_kind_has_accumulated(self):
        def add_line(log, number):
            log.append(B, number + 1, b"x" * KIB, 0.0)

        def add_peer(log, number):
            log.keep_peer(f"{number}", b"record", None, 0.0)

        def add_value(log, number):
            log.keep(f"{number}", 1)

        def move(log, number):
            log.move(B, number + 2)

        for change, turns in (add_line, 2), (add_peer, 4), (add_value, 4), (move, 32):
            log = self.opened(path=self.folder / change.__name__, synchronous="OFF")
            first, number = index.read_progress(log._database)[0], 0
            while index.read_progress(log._database)[0] == first and number < 99:
                change(log, number)
                log.commit()
                number += 1
            self.assertEqual(number, turns + 1, change.__name__)


class SegmentReadTests(ReplayCase):
    def setUp(self):
        super().setUp()
        self.files, self.reads, self.bad = SegmentFiles(self.path), [], range(0)
        self.addCleanup(self.files.close)
        self.files.begin_next()
        read_at = disk.read_at

        def read(file, size, offset):
            self.reads.append(size)
            if self.bad and offset < self.bad.stop and self.bad.start < offset + size:
                raise OSError(self.number, "cannot read")
            return read_at(file, size, offset)

        self.number = errno.EIO
        self.patch(disk, "read_at", read)

    def append(self, number, line):
        return self.files.append(turn_of(number, line), [line], False), len(line)

    def test_only_nearby_lines_share_a_read_of_bounded_size(self):
        self.patch(segments, "_MAX_READ_BYTES", 8_000)
        self.append(1, bytes(10_000))
        for offsets, reads in ([0, 4_106], [4_116]), ([0, 4_107], [10, 10]), ([9, 4_009, 7_999, 8_009], [8_000, 10]):
            self.reads.clear()
            self.files.read([(make_location(1, offset), 10) for offset in offsets])
            self.assertEqual(self.reads, reads)

    def test_impossible_length_yields_an_empty_line_and_spares_the_others(self):
        location, size = self.append(1, b"line")
        self.assertEqual(self.files.read([(location, -1), (location, 2**40), (location, size)]), [b"", b"", b"line"])

    def test_only_a_bad_sector_or_a_missing_file_counts_as_damage(self):
        lines = [self.append(number, b"line") for number in (1, 2)]
        self.bad = range(self.files.size - 1, self.files.size)
        self.assertEqual(self.files.read(lines), [b"line", b""])
        self.number = errno.EMFILE
        self.assertRaises(OSError, self.files.read, lines)
        self.assertRaises(OSError, list, self.files.turns(0))

    def test_open_files_are_limited_and_closed(self):
        opened, open_file, close = set(), disk.open_file, os.close
        self.files.close()
        self.patch(disk, "open_file", lambda *arguments: opened.add(file := open_file(*arguments)) or file)
        self.patch(os, "close", lambda file: opened.discard(file) or close(file))
        lines = []
        for number in range(1, 21):
            lines.append(self.append(number, b"line"))
            self.files.begin_next()
        self.files.close()
        for line in lines:
            self.assertEqual((self.files.read([line]), len(opened) <= 16), ([b"line"], True))
        count = len(opened)
        self.files.remove(20)
        self.assertEqual(len(opened), count - 1)
        self.files.close()
        log = SqliteLog(self.folder / "other", LAN, marker=self.folder / "marker")
        log.load()
        log.require_sync()
        filled(log, A, 1, 2, size=2**20).close()
        self.assertEqual(opened, set())

    def test_segments_and_the_write_ahead_log_scale_with_the_retention_limit(self):
        limits = 2**20, 2**26, 2**30
        self.assertEqual([segment_bytes(limit, 1) for limit in limits], [2**16, 2**21, 2**23])
        self.assertEqual(segment_bytes(2**20, 1_000), 1_000 * segments.STREAM_BYTES)
        self.assertEqual([*map(index.journal_bytes, limits)], [index.MIN_JOURNAL_BYTES, 2**23, index.JOURNAL_BYTES])

    def test_only_the_newest_jumps_are_recorded(self):
        self.patch(numbering, "MAX_JUMPS", 3)
        database = index.connect(self.folder / "other")
        self.addCleanup(database.close)
        for end in 5, 50, 100, 900, 1_000:
            numbering.jump(database, end)
        self.assertEqual(numbering.read_jumps(index.read_values(database)), [(50, 100), (100, 900), (900, 1_000)])
