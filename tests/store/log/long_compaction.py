"""The tests of `test_compaction.py` that take too long for the unit suite."""

import attrs

from tests.store.log.entries import A, B, filled, seqs
from tests.store.log.test_compaction import SEGMENT, CompactionCase
from twisted_p2p.core.config import LAN
from twisted_p2p.store.log.segments import list_segments


class CompactionTests(CompactionCase):
    """A log with small segments."""

    def test_oldest_segment_is_removed_with_its_last_line_without_copying(self) -> None:
        log = self.opened(attrs.evolve(LAN, retention_count=100))
        for seq in range(1, 1001, 10):
            filled(log, A, seq, seq + 9, size=1_000)
            size = sum(path.stat().st_size for path in list_segments(self.path).values())
            self.assertLess(size, 100 * 1_300 + 2 * SEGMENT)
        self.assertGreater(self.numbers()[0], 30)
        with log._open() as database:
            self.assertEqual(database.execute("SELECT count(line) FROM entries").fetchone(), (0,))
        self.assertEqual(seqs(log, A, 901), [*range(901, 1001)])

    def test_lower_limit_compacts_large_segments_of_an_idle_log(self) -> None:
        log = self.lowered()
        self.clear(log)
        size = sum(path.stat().st_size for path in list_segments(self.path).values())
        self.assertLess(size, 2 * log.size + 5 * SEGMENT)
        self.assertNotIn(1, self.numbers())
        self.assertEqual((seqs(log, B, 1), seqs(log, A, 700)), ([1], [700]))
