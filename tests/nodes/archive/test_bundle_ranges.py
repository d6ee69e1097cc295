"""Tests of the set operations on ranges of bundles."""

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.archive.bundle_ranges import BundlePosition, BundleRange, are_within, split, subtract, without

PLACES = st.sets(st.tuples(st.sampled_from("ab"), st.integers(1, 2), st.integers(1, 12))).map(sorted)
WANTED = [("a", 1, 1), ("a", 1, 2), ("a", 1, 3), ("a", 1, 5), ("a", 2, 6), ("b", 2, 7)]


def places_in(ranges: list[BundleRange]) -> list[BundlePosition]:
    """Return the position of each bundle in `ranges`."""
    return [(each.origin, each.epoch, seq) for each in ranges for seq in range(each.first, each.last + 1)]


def ranges_of(places: list[BundlePosition]) -> list[BundleRange]:
    """Return the ranges that cover exactly these positions."""
    whole = [BundleRange(origin, epoch, 1, 12) for origin in "ab" for epoch in (1, 2)]
    return list(without(whole, [place for place in places_in(whole) if place not in places]))


class RangesTests(SynchronousTestCase):
    """Ranges are checked against sets of positions as a model."""

    @given(PLACES, PLACES)
    @example(WANTED, [WANTED[1]])
    @example(WANTED, [WANTED[0], *WANTED[2:5]])
    def test_without_equals_the_ordered_set_difference(
        self, wanted: list[BundlePosition], found: list[BundlePosition]
    ) -> None:
        ranges, found = ranges_of(wanted), [place for place in found if place in wanted]
        self.assertEqual(places_in(ranges), wanted)
        self.assertEqual(places_in(list(without(ranges, found))), [place for place in wanted if place not in found])

    @given(PLACES, st.lists(st.tuples(st.sampled_from("ab"), st.integers(1, 2), st.integers(0, 13)), max_size=4))
    @example(WANTED, WANTED[1:5])
    @example(WANTED, [WANTED[1], WANTED[1]])
    @example(WANTED, [WANTED[4], WANTED[0]])
    @example(WANTED, [WANTED[0], ("a", 1, 4)])
    def test_are_within_rejects_outside_duplicate_and_unordered_positions(
        self, wanted: list[BundlePosition], found: list[BundlePosition]
    ) -> None:
        is_right = sorted({*found}) == found and {*found} <= {*wanted}
        self.assertEqual(are_within(found, ranges_of(wanted)), is_right)


class CuttingTests(SynchronousTestCase):
    def test_split_keeps_every_bundle_and_leaves_no_empty_range(self) -> None:
        ranges = [BundleRange("a", 1, 3, 7), BundleRange("a", 1, 9, 9), BundleRange("b", 1, 1, 3)]
        places = places_in(ranges)
        for count in range(1, len(places) + 2):
            head, tail = split(ranges, count)
            self.assertEqual((places_in(head), places_in(tail)), (places[:count], places[count:]))
            self.assertTrue(all(each.size for each in head + tail))

    def test_subtract_allows_parts_that_overlap_each_other_or_the_ends(self) -> None:
        for parts, left in (
            ([], [(3, 9)]),
            ([(1, 3), (9, 12)], [(4, 8)]),
            ([(4, 8), (5, 6)], [(3, 3), (9, 9)]),
            ([(3, 5), (6, 9)], []),
        ):
            self.assertEqual([each[2:] for each in subtract(BundleRange("a", 1, 3, 9), parts)], left)
