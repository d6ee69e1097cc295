"""The tests of `test_index_rebuild.py` that take too long for the unit suite."""

from tests.store.log.entries import A, B, seqs
from tests.store.log.test_index_rebuild import DamageCase, DamagedIndexCase, DamagedOlderFormatCase
from twisted_p2p.errors import LogDamaged
from twisted_p2p.store.log.numbering import LOSS_JUMP

COUNT = 3_000


class DamagedIndexTests(DamagedIndexCase):
    """The index is damaged, but the segments are intact."""

    count = COUNT

    def test_damaged_entries_page_is_recovered_from_segments(self) -> None:
        self.corrupt_page(self.entries_page, number=10)
        log = self.opened()
        self.assertRaises(LogDamaged, self.read_all, log)
        saved = log.load()
        self.assertEqual((saved.positions, saved.values, saved.is_whole), ({A: COUNT + 1}, {"epoch": 7}, True))
        self.assertEqual([entry.number for entry in self.read_all(log)], [*range(1, COUNT + 4)])
        self.assertEqual((seqs(log, A, 1), len(log)), ([*range(1, COUNT + 1)], COUNT + 3))
        self.assert_usable(log)

    def test_damaged_streams_page_rebuilds_index_from_segments(self) -> None:
        self.corrupt_page(lambda page: page[0] == 0x0D and B[0].encode() in page)
        log = self.opened()
        self.assert_rebuilt(self.saved)
        self.assertEqual([entry.number for entry in self.read_all(log)], [*range(1, COUNT + 4)])
        self.assertEqual(log.last, COUNT + 3 + LOSS_JUMP)
        self.assert_usable(log)

    def test_overwritten_or_missing_index_is_rebuilt_from_segments(self) -> None:
        for change in (lambda: self.path.write_bytes(b"nonsense" * 2_000), self.path.unlink):
            change()
            log = self.opened()
            self.assert_rebuilt(self.saved)
            self.assertEqual(seqs(log, A, 1), [*range(1, COUNT + 1)])
            log.close()


class DamagedOlderFormatTests(DamagedOlderFormatCase):
    """A log of an earlier version stores its lines in the index."""

    count = COUNT

    def test_corrupt_btree_page_loses_only_its_lines(self) -> None:
        """SQLite detects this damage."""
        self.corrupt_page(self.lines_page, number=50)
        self.assert_repaired(max_lost=40)


class DamagedSegmentTests(DamageCase):
    count = COUNT

    def test_damaged_sector_loses_only_overlapping_lines(self) -> None:
        self.corrupt_line(1_500, 4_096)
        self.assert_repaired(max_lost=6)
