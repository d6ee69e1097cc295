"""Tests for finding the origins that exceed their share of a log."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN
from twisted_p2p.store.log.shares import Part, Shares

CONFIG = attrs.evolve(LAN, retention_count=10, retention_bytes=100)


class SharesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.shares = Shares()

    def grow(self, origin: str, count: int, size: int) -> Part:
        """Add `count` bundles and `size` bytes to an origin's usage."""
        part = self.shares.enter((origin, 1))
        part.count += count
        part.size += size
        if not part.has_grown:
            self.shares.grew(part)
        return part

    def payers(self) -> list[str]:
        """Return the origins that exceed their share."""
        return [part.origin for part in self.shares.payers(CONFIG)]

    def test_exactly_half_by_count_or_bytes_is_within_share(self) -> None:
        self.grow("a", 5, 0)
        self.grow("b", 1, 50)
        self.assertEqual(self.payers(), [])
        self.grow("a", 1, 0)
        self.assertEqual(self.payers(), ["a"])
        self.grow("b", 0, 1)
        self.assertEqual(self.payers(), ["b", "a"])
        self.grow("a", -1, 0)
        self.assertEqual(self.payers(), ["b"])

    def test_share_applies_only_to_the_limit_that_is_exceeded(self) -> None:
        many, big = self.grow("a", 6, 0), self.grow("b", 1, 60)
        found = [
            [part.is_over(CONFIG, *full) for full in ((True, False), (False, True), (False, False))]
            for part in (many, big)
        ]
        self.assertEqual(found, [[True, False, False], [False, True, False]])

    def test_streams_of_an_origin_have_one_usage_until_the_last_is_removed(self) -> None:
        one, two = self.shares.enter(("a", 1)), self.shares.enter(("a", 2))
        self.assertIs(one, two)
        self.shares.leave(("a", 1), one)
        self.assertIs(self.shares.enter(("a", 3)), one)
        for epoch in (2, 3):
            self.shares.leave(("a", epoch), one)
        self.assertIsNot(self.shares.enter(("a", 1)), one)

    def test_origin_within_share_is_not_rechecked_until_it_grows(self) -> None:
        parts = [self.grow(name, 1, 1) for name in "abc"]
        self.grow("d", 9, 9)
        self.assertEqual((self.payers(), self.payers()), (["d"], ["d"]))
        self.assertEqual([part.has_grown for part in parts], [False] * 3)
        parts[0].count = 9
        self.assertEqual(self.payers(), ["d"])
        self.shares.grew(parts[0])
        self.assertEqual(self.payers(), ["d", "a"])
