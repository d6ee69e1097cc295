"""Damaged dictionary and shared-file databases: detection, salvage, and keeping the damaged file."""

import contextlib
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.store.sqlitepages import live_cells
from tests.store.test_shared_files import hashed
from twisted_p2p.errors import DataDirError
from twisted_p2p.store import auxiliary_db
from twisted_p2p.store.db_salvage import open_damaged
from twisted_p2p.store.dictionary_db import DictionaryDatabase, DictionaryRow
from twisted_p2p.store.shared_files_db import SharedFilesDatabase, _readable_rows

PAGE = 4_096
NAMES = "basket", "prices", "recipes"


def read_all(kept: DictionaryDatabase, name: str) -> list[DictionaryRow]:
    """Read a dictionary, a second time if the first attempt finds damage."""
    with contextlib.suppress(DataDirError):
        return [row for batch in kept.read(name) for row in batch]
    return [row for batch in kept.read(name) for row in batch]


class DamagedEntriesTests(SynchronousTestCase):
    """Three dictionaries of 300 entries, which fill about 25 pages."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.path = self.folder / "dictionaries.sqlite"
        self.rows = {
            name: [
                (number, f"{name[0]}{number:04}", 1_000 + number, "a" * 64, b"%d" % (5_000 + number))
                for number in range(300)
            ]
            for name in NAMES
        }
        with contextlib.closing(DictionaryDatabase(self.path)) as kept:
            for name, rows in self.rows.items():
                kept.store(name, rows, 7)
        self.intact = self.path.read_bytes()

    def open(self, data: bytes | bytearray) -> DictionaryDatabase:
        self.path.write_bytes(data)
        kept = DictionaryDatabase(self.path)
        self.addCleanup(kept.close)
        return kept

    def lost(self, data: bytes | bytearray) -> set[DictionaryRow]:
        """Return the rows that can't be read from a file. Fails if a row is read that was not written."""
        with contextlib.closing(self.open(data)) as kept:
            found = {row for name in NAMES for row in read_all(kept, name)}
        written = {row for rows in self.rows.values() for row in rows}
        self.assertEqual(found - written, set())
        return written - found

    def zeroed(self, marker: bytes) -> tuple[bytes, bytes]:
        """Return the file with the page that contains `marker` zeroed, and that page."""
        start = self.intact.rindex(marker) // PAGE * PAGE
        return self.intact[:start] + bytes(PAGE) + self.intact[start + PAGE :], self.intact[start : start + PAGE]

    def test_flipped_bit_in_any_column_loses_only_that_row(self) -> None:
        """The changed row is never returned, and a changed name hides no other rows."""
        key = self.intact.rindex(b"p0150")
        offsets = {"name": key - 3, "part": key - 1, "key": key, "stamp": key + 6, "writer": key + 9, "value": key + 72}
        for column, offset in offsets.items():
            for bit in (0x01, 0x80):
                data = bytearray(self.intact)
                data[offset] ^= bit
                self.assertEqual(self.lost(data), {self.rows["prices"][150]}, column)

    def test_zeroed_page_loses_only_its_rows(self) -> None:
        """The rows before and after it are salvaged, and the damaged file is kept unchanged."""
        data, page = self.zeroed(b"p0150")
        self.assertEqual(self.lost(data), {row for row in self.rows["prices"] if row[1].encode() in live_cells(page)})
        self.assertEqual((self.folder / "dictionaries.sqlite.damaged").read_bytes(), data)

    def test_truncated_file_is_salvaged(self) -> None:
        """Only the rows of the missing page are lost."""
        lost = self.lost(self.intact[:-PAGE])
        self.assertTrue(lost and all(row[1].encode() in self.intact[-PAGE:] for row in lost), lost)

    def test_salvage_resets_the_cursors(self) -> None:
        """The log may still have the lost rows, so it is replayed."""
        kept = self.open(self.zeroed(b"p0150")[0])
        read_all(kept, "prices")
        self.assertEqual((kept.names(), kept.cursor("prices")), ([*NAMES], 0))

    def test_later_damage_does_not_replace_the_first_damaged_file(self) -> None:
        """The first and the latest damaged file are kept."""
        for number in range(3):
            self.lost(b"%d is no database" % number * 500)
        kept = {file.name: file.read_bytes()[:1] for file in self.folder.glob("*.damaged*")}
        self.assertEqual(kept, {"dictionaries.sqlite.damaged": b"0", "dictionaries.sqlite.damaged.2": b"2"})

    def test_interrupted_salvage_resumes_at_the_next_start(self) -> None:
        """A full disk during the salvage loses nothing more."""

        def refuse(*_: object) -> None:
            raise OSError("No space left on device")

        data, page = self.zeroed(b"p0150")
        full = self.patch(auxiliary_db, "open_damaged", refuse)
        with contextlib.closing(self.open(data)) as kept:
            self.assertRaises(DataDirError, read_all, kept, "prices")
        full.restore()
        lost = self.lost(self.path.read_bytes())
        self.assertEqual(lost, {row for row in self.rows["prices"] if row[1].encode() in live_cells(page)})


class DamagedOffersTests(SynchronousTestCase):
    """The database of 100 shared files."""

    def setUp(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        self.path = folder / "files.sqlite"
        self.offers = []
        with contextlib.closing(SharedFilesDatabase(self.path)) as kept:
            for number in range(100):
                (folder / f"file{number:03}").write_text(str(number), encoding="utf-8")
                self.offers.append(hashed(folder / f"file{number:03}"))
                kept.add(self.offers[-1])
        self.data = bytearray(self.path.read_bytes())

    def names(self) -> list[str]:
        self.path.write_bytes(self.data)
        with contextlib.closing(SharedFilesDatabase(self.path)) as kept:
            return [offer.name for offer in kept.read()]

    def test_zeroed_pages_lose_only_their_offers(self) -> None:
        """Offers between two damaged pages are salvaged too, in their order."""
        for marker in (b"file020", b"file080"):
            start = self.data.rindex(marker) // PAGE * PAGE
            self.data[start : start + PAGE] = bytes(PAGE)
        # The root page still has stale copies of the first rows, which are never on a zeroed page here.
        intact = [offer.name for offer in self.offers if offer.name.encode() in self.data[2 * PAGE :]]
        self.assertEqual(self.names(), intact)
        self.assertTrue(self.path.with_name("files.sqlite.damaged").exists())

    def test_offer_with_a_flipped_hash_is_dropped(self) -> None:
        """The peer does not offer a file under an id that its content does not have."""
        self.data[self.data.rindex(self.offers[50].manifest.hashes)] ^= 1
        self.assertEqual(self.names(), [offer.name for offer in self.offers if offer.name != "file050"])

    def test_file_without_a_readable_table_is_not_searched_row_by_row(self) -> None:
        self.path.write_bytes(b"no table" * 1_000)
        with open_damaged(self.path) as damaged:
            self.assertEqual([*_readable_rows(damaged)], [])
        self.assertLessEqual(damaged.failures, 2)
