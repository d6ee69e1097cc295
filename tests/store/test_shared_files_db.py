"""Tests for persisting shared files across restarts."""

import os
import sqlite3
from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.store.test_shared_files import hashed
from tests.systems import IS_WINDOWS
from twisted_p2p.errors import DataDirError
from twisted_p2p.store.shared_files import FileOnDisk
from twisted_p2p.store.shared_files_db import SharedFilesDatabase


class SharedFilesDatabaseTests(SynchronousTestCase):
    """Three files and a data directory."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.path = self.folder / "files.sqlite"
        self.kept = SharedFilesDatabase(self.path)
        self.files = [self.offer(f"{number}") for number in range(3)]

    def offer(self, name: str) -> FileOnDisk:
        path = self.folder / name
        path.write_text(name, encoding="utf-8")
        return hashed(path)

    def names(self) -> list[str]:
        """Return the names of the offers that a restarted peer finds."""
        self.kept.close()
        later = SharedFilesDatabase(self.path)
        found = [offer.name for offer in later.read()]
        later.close()
        return found

    def test_offers_survive_restart_unless_removed(self) -> None:
        """Undecodable names are preserved, and the database is private."""
        self.assertEqual(self.kept.read(), [])
        self.assertFalse(self.path.exists())
        odd = hashed(os.fsencode(self.folder / "1") + b"\xff") if self.write_odd() else self.offer("odd")
        for offer in (*self.files, odd):
            self.kept.add(offer)
        self.kept.add(self.files[0])
        self.kept.remove(self.files[2].manifest.id)
        self.kept.close()
        found = SharedFilesDatabase(self.path).read()
        expected = [
            attrs.evolve(each, state=attrs.evolve(each.state, inode=0)) for each in (self.files[1], odd, self.files[0])
        ]
        self.assertEqual(found, expected)
        if not IS_WINDOWS:  # Windows has access lists
            self.assertEqual(self.path.stat().st_mode & 0o777, 0o600)

    def write_odd(self) -> bool:
        """Create a file with an undecodable name, and return whether the file system allowed it."""
        if IS_WINDOWS:  # Windows names are always Unicode
            return False
        try:
            Path(os.fsdecode(os.fsencode(self.folder / "1") + b"\xff")).write_text("odd", encoding="utf-8")
        except OSError:
            return False
        return True

    def test_oldest_offers_are_dropped_beyond_count_or_size_limit(self) -> None:
        for bound in ({"files_max": 2}, {"lists_max": 64}):
            self.kept = SharedFilesDatabase(self.path, **bound)
            for offer in self.files:
                self.kept.add(offer)
            self.assertEqual(self.names(), ["1", "2"])

    def test_size_limit_counts_stored_replaced_and_removed_offers_correctly(self) -> None:
        first, second, third = self.files
        self.kept.add(first)
        self.kept.close()
        self.kept = SharedFilesDatabase(self.path, lists_max=64)
        self.kept.read()
        for _ in range(3):
            self.kept.add(second)
        self.assertEqual([offer.name for offer in self.kept.read()], ["0", "1"])
        self.kept.remove(second.manifest.id)
        self.kept.add(third)
        self.assertEqual([offer.name for offer in self.kept.read()], ["0", "2"])
        self.kept.add(second)
        self.assertEqual(self.names(), ["2", "1"])

    def test_new_offer_does_not_add_up_the_earlier_ones(self) -> None:
        """A count of calls cannot show this, because `sum` is one call."""

        class UnlistedSizes(dict[str, int]):
            def values(self):
                raise AssertionError("The sizes of all offers were read.")

        self.kept._lists = UnlistedSizes()
        self.kept.add(self.files[0])
        self.assertEqual(self.names(), ["0"])

    def test_invalid_file_is_replaced_and_damaged_row_is_dropped(self) -> None:
        self.path.write_bytes(b"no table" * 1_000)
        self.assertEqual(self.kept.read(), [])
        self.kept.add(self.files[0])
        self.kept.add(self.files[1])
        self.kept.close()
        with sqlite3.connect(self.path) as database:
            database.execute("UPDATE files SET size = 'much' WHERE name = '0'")
        database.close()
        self.assertEqual(self.names(), ["1"])

    def test_out_of_range_mtime_fails_without_affecting_other_offers(self) -> None:
        self.kept.add(self.files[0])
        state = attrs.evolve(self.files[1].state, modified=2**63)
        self.assertRaises(DataDirError, self.kept.add, attrs.evolve(self.files[1], state=state))
        self.assertEqual(self.names(), ["0"])

    def test_file_of_newer_version_is_refused_and_kept(self) -> None:
        with sqlite3.connect(self.path) as database:
            database.execute("PRAGMA user_version = 99")
        database.close()
        self.assertRaisesRegex(DataDirError, "newer version", self.kept.read)
        self.assertRaisesRegex(DataDirError, "newer version", self.kept.add, self.files[0])
        self.assertTrue(self.path.exists())
