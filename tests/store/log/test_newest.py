"""Tests for the cache of recent long lines."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.store.log.newest import LONG, MOST, Newest

A, B = ("a" * 64, 1), ("b" * 64, 1)
MUCH = 1 << 30


class RecentLineCacheTests(SynchronousTestCase):
    def test_oldest_lines_are_evicted_at_size_limit(self) -> None:
        held, size = Newest(), MOST // 8
        for seq in range(1, 100):
            held.add(A, seq, bytes([seq]) * size)
            self.assertEqual(held.read(A, seq, seq + 1, MUCH), [bytes([seq]) * size])
        self.assertEqual([held.read(A, seq, seq + 1, MUCH) for seq in range(1, 92)], [[]] * 91)
        self.assertEqual(len(held.read(A, 92, 100, MUCH)), 8)
        held.add(B, 1, bytes(MOST + 1))
        self.assertEqual((held.read(B, 1, 2, MUCH), held.read(A, 99, 100, MUCH)), ([], []))
        held.add(B, 2, bytes(MOST))
        self.assertEqual(len(held.read(B, 2, 3, 1)), 1)

    def test_short_line_is_not_cached_and_makes_whole_read_miss(self) -> None:
        held = Newest()
        for seq, size in enumerate((LONG, LONG - 1, LONG, LONG), 1):
            held.add(A, seq, bytes(size))
        self.assertEqual([len(held.read(A, seq, 5, MUCH)) for seq in (1, 2, 3, 4)], [0, 0, 2, 1])
        self.assertEqual(len(held.read(A, 3, 5, LONG)), 1)

    def test_reused_seq_replaces_line_and_counts_its_size_once(self) -> None:
        held = Newest()
        for _ in range(20):
            held.add(A, 1, b"old".ljust(MOST // 2))
            held.add(A, 1, b"new".ljust(MOST // 2))
        held.add(A, 2, bytes(MOST // 2))
        self.assertEqual([line[:3] for line in held.read(A, 1, 3, MUCH)], [b"new", bytes(3)])

    def test_short_replacement_evicts_long_line(self) -> None:
        held = Newest()
        held.add(A, 1, bytes(LONG))
        held.add(A, 1, b"short")
        self.assertEqual(held.read(A, 1, 2, MUCH), [])
