"""Tests for persisting dictionary entries."""

import contextlib
import sqlite3
import sys
from pathlib import Path
from unittest import skipIf

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import DataDirError
from twisted_p2p.store import auxiliary_db, dictionary_db
from twisted_p2p.store.dictionary_db import READ_BATCH_SIZE, DictionaryDatabase


class DictionaryDatabaseTests(SynchronousTestCase):
    """A database on disk."""

    def setUp(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        self.path = folder / "dictionaries.sqlite"
        self.kept = DictionaryDatabase(self.path)
        self.addCleanup(self.kept.close)

    def again(self) -> DictionaryDatabase:
        """Close and reopen the database, as a restart does."""
        self.kept.close()
        self.kept = DictionaryDatabase(self.path)
        return self.kept

    def test_entries_and_cursors_survive_restart(self) -> None:
        """Entries are ordered by part and key, and each dictionary has its own cursor."""
        rows = [(number // 100, f"{number:05}", number, "a" * 64, b"1") for number in range(READ_BATCH_SIZE + 1)]
        self.kept.store("d", rows[::-1], 7)
        self.kept.store("d", [(0, "00000", 9, "b" * 64, b"")], 8)
        self.kept.store("e", [], 5)
        kept = self.again()
        self.assertEqual(
            [row for batch in kept.read("d") for row in batch], [(0, "00000", 9, "b" * 64, b""), *rows[1:]]
        )
        self.assertEqual([kept.cursor(name) for name in "def"], [8, 5, 0])
        self.assertEqual([*kept.read("e")], [])
        self.assertEqual(kept.names(), ["d", "e"])

    def make_half_empty_file_of_an_earlier_release(self) -> None:
        for name in "de":
            self.kept.store(name, [(0, str(number), 1, "a" * 64, bytes(4_000)) for number in range(50)], 1)
        self.kept.close()
        with contextlib.closing(sqlite3.connect(self.path)) as connection:
            connection.executescript("PRAGMA auto_vacuum = NONE; VACUUM")
        self.again().remove("e")
        self.addCleanup(self.again().close)

    def test_large_file_of_an_earlier_release_is_not_rewritten(self) -> None:
        """That would block the reactor until the other peers declare this one failed."""
        self.make_half_empty_file_of_an_earlier_release()
        size = self.path.stat().st_size
        limit = self.patch(auxiliary_db, "REWRITE_MAX", size // 4)
        self.kept.shrink(0)
        self.assertEqual(self.path.stat().st_size, size)
        limit.restore()
        self.kept.shrink(0)
        self.assertLess(self.path.stat().st_size, 0.6 * size)

    @skipIf(sys.platform == "win32", "Windows has no limit on file sizes.")
    def test_shrinking_that_fills_the_disk_returns_the_space(self) -> None:
        """Otherwise the log could not be written either, and the peer would stay suspended."""
        import resource

        self.make_half_empty_file_of_an_earlier_release()
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, limits[1]))
        try:
            self.assertRaises(DataDirError, self.kept.shrink, 0)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        self.assertEqual((Path(f"{self.path}-wal").stat().st_size, sum(map(len, self.kept.read("d")))), (0, 50))

    def test_shrinking_waits_for_a_reader_and_then_releases_a_limited_number_of_pages_per_step(self) -> None:
        self.patch(auxiliary_db, "SHRINK_PAGES", 20)
        self.patch(dictionary_db, "READ_BATCH_SIZE", 1)
        for name in "de":
            self.kept.store(name, [(0, str(number), 1, "a" * 64, bytes(4_000)) for number in range(50)], 1)
        self.kept.remove("e")
        reading = self.again().read("d")
        self.addCleanup(self.kept.close)
        size = self.path.stat().st_size
        next(reading)
        self.assertEqual((self.kept.shrink(0), len([*reading])), (True, 49))
        steps = [(self.kept.shrink(size - 1), (size - self.path.stat().st_size) // 4096) for _ in range(3)]
        self.assertEqual((steps[:2], steps[2][0]), ([(True, 20), (True, 40)], False))

    def test_journal_is_cut_after_a_large_transaction(self) -> None:
        for size in auxiliary_db.WAL_MAX, 1:
            self.kept.store("d", [(0, str(size), 1, "a" * 64, bytes(size))], 1)
        self.assertLessEqual(Path(f"{self.path}-wal").stat().st_size, auxiliary_db.WAL_MAX)

    def test_failed_store_changes_neither_entries_nor_cursor(self) -> None:
        self.kept.store("d", [], 1)
        with self.assertRaises(DataDirError):
            self.kept.store("d", [(0, "good", 1, "a" * 64, b"1"), (0, "bad", 2**70, "a" * 64, b"1")], 2)
        self.assertEqual(([*self.kept.read("d")], self.kept.cursor("d")), ([], 1))

    def test_invalid_file_or_damaged_cursor_is_replaced(self) -> None:
        self.path.write_bytes(b"no database" * 1_000)
        self.assertEqual((self.kept.cursor("d"), self.kept.losses), (0, 1))
        self.kept.store("d", [], 1)
        self.kept.close()
        with sqlite3.connect(self.path) as database:
            database.execute("UPDATE cursors SET cursor = 'much'")
        database.close()
        kept = self.again()
        self.addCleanup(kept.close)
        self.assertEqual((kept.cursor("d"), kept.losses), (0, 1))

    def test_file_of_newer_version_is_refused_and_kept(self) -> None:
        with sqlite3.connect(self.path) as database:
            database.execute("PRAGMA user_version = 99")
        database.close()
        with self.assertRaisesRegex(DataDirError, "newer version"):
            self.kept.cursor("d")
        self.assertTrue(self.path.exists())

    def test_store_after_close_fails_and_creates_no_file(self) -> None:
        self.kept.close()
        with self.assertRaises(DataDirError):
            self.kept.store("d", [], 1)
        self.assertFalse(self.path.exists())
