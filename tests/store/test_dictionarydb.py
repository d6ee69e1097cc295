"""What a peer stores of its dictionaries, for its next start."""

import sqlite3
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import DataDirError
from twisted_p2p.store.dictionarydb import BATCH, KeptEntries


class KeptEntriesTests(SynchronousTestCase):
    """A database in a folder."""

    def setUp(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        self.path = folder / "dictionaries.sqlite"
        self.kept = KeptEntries(self.path)
        self.addCleanup(self.kept.close)

    def again(self) -> KeptEntries:
        """As the next process has it."""
        self.kept.close()
        self.kept = KeptEntries(self.path)
        return self.kept

    def test_next_start(self) -> None:
        """Entries come back in the order of parts and keys, each dictionary with its own cursor."""
        rows = [(number // 100, f"{number:05}", number, "a" * 64, b"1") for number in range(BATCH + 1)]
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

    def test_all_or_nothing(self) -> None:
        """If an entry can't be stored, the others of its batch are not, and neither is the cursor."""
        self.kept.store("d", [], 1)
        with self.assertRaises(DataDirError):
            self.kept.store("d", [(0, "good", 1, "a" * 64, b"1"), (0, "bad", 2**70, "a" * 64, b"1")], 2)
        self.assertEqual(([*self.kept.read("d")], self.kept.cursor("d")), ([], 1))

    def test_damaged(self) -> None:
        """A file that is no database, or has a damaged cursor, is replaced by one that works."""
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

    def test_newer(self) -> None:
        """The file of a newer version is left as it is."""
        with sqlite3.connect(self.path) as database:
            database.execute("PRAGMA user_version = 99")
        database.close()
        with self.assertRaisesRegex(DataDirError, "newer version"):
            self.kept.cursor("d")
        self.assertTrue(self.path.exists())

    def test_stopped(self) -> None:
        """After the end nothing is stored, and the file is not opened again."""
        self.kept.close()
        with self.assertRaises(DataDirError):
            self.kept.store("d", [], 1)
        self.assertFalse(self.path.exists())
