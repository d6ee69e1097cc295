"""Tests for the index of peers by address range."""

import random
from collections import Counter

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.directory.sybil_resistance import RangeIndex, range_of

HOSTS = [f"{first}.{second}.{third}.1" for first in (20, 66) for second in range(3) for third in range(3)]
changes = st.lists(st.tuples(st.integers(0, 9), st.none() | st.sampled_from([*HOSTS, "a.example", "2001:db8::1"])))


def filled(*hosts: str) -> RangeIndex:
    """Return an index with one peer at each host."""
    ranges = RangeIndex()
    for number, host in enumerate(hosts):
        ranges.add(f"{number}", host)
    return ranges


class RangeIndexTests(SynchronousTestCase):
    """Grouping, sampling and finding the largest range."""

    def test_range_is_a_wide_and_a_narrow_prefix_and_names_share_one(self) -> None:
        self.assertEqual(range_of("192.0.2.1"), ("192.0.0.0/16", "192.0.2.0/24"))
        self.assertEqual(range_of("2001:db8:1:2::3"), ("2001:db8::/32", "2001:db8:1:2::/64"))
        self.assertEqual(range_of("one.example"), range_of("another.example"))

    def test_index_is_diverse_only_with_several_ranges(self) -> None:
        for hosts, is_diverse in (
            ((), False),
            (("192.0.2.1", "192.0.2.2"), False),
            (("192.0.2.1", "192.0.3.1"), True),
            (("192.0.2.1", "192.1.2.1"), True),
            (("one.example", "another.example"), False),
            (("one.example", "192.0.2.1"), True),
        ):
            self.assertEqual(filled(*hosts).is_diverse, is_diverse, hosts)

    def test_draw_yields_one_peer_per_wide_group_then_per_narrow_group(self) -> None:
        hosts = ["20.0.0.1", "20.1.0.1", *(f"66.6.{third}.{last}" for third in range(4) for last in range(100))]
        ranges = filled(*hosts)
        first = Counter[str]()
        for seed in range(300):
            drawn = list(ranges.draw(random.Random(seed)))
            self.assertEqual(sum(number in ("0", "1") for number in drawn[:3]), 2)
            self.assertEqual(len(drawn), 3 + 6)
            first[drawn[0] if drawn[0] in ("0", "1") else "66"] += 1
        self.assertTrue(all(70 < times < 130 for times in first.values()), first)

    def test_fullest_is_the_largest_narrow_group_of_the_largest_wide_group(self) -> None:
        ranges = filled(*["20.0.0.1"] * 5, *["66.6.1.1"] * 4, *["66.6.2.1"] * 3)
        self.assertEqual(set(ranges.fullest()), {"5", "6", "7", "8"})

    def test_oversized_group_prefers_a_narrow_group_over_a_wide_group(self) -> None:
        ranges = filled(*["20.0.0.1"] * 5, *["66.6.1.1"] * 4, *["66.6.2.1"] * 3)
        self.assertEqual(len(ranges.oversized_group(3)), 4)
        self.assertEqual(len(ranges.oversized_group(6)), 7)
        self.assertEqual(ranges.oversized_group(7), [])
        self.assertEqual(RangeIndex().oversized_group(0), [])

    @given(changes)
    @example([(0, HOSTS[0]), (1, HOSTS[0]), (2, "a.example"), (1, "2001:db8::1"), (2, None)])
    def test_index_after_any_changes_equals_a_fresh_index(self, changes: list[tuple[int, str | None]]) -> None:
        ranges, left = RangeIndex(), dict[str, str]()
        for number, host in changes:
            if host is None:
                ranges.discard(f"{number}")
                left.pop(f"{number}", None)
            else:
                ranges.add(f"{number}", host)
                left[f"{number}"] = host
        fresh = RangeIndex()
        for peer, host in left.items():
            fresh.add(peer, host)
        self.assertEqual(len(ranges), len(left))
        self.assertTrue(all(peer in ranges for peer in left))
        self.assertEqual(ranges.is_diverse, fresh.is_diverse)
        self.assertEqual(set(ranges.draw(random.Random(1))) - set(left), set())
        if left:
            self.assertEqual(set(ranges.fullest()), set(fresh.fullest()))
