"""Tests that digests are equal for equal maps, and differ exactly in the buckets where the maps differ."""

import random

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.directory.hash_tree import BUCKETS, BucketDigest, bucket_of, differing

Map = dict[str, int]

keys = st.builds(lambda bucket, rest: f"{bucket:02x}{rest:02x}", st.integers(0, 5), st.integers(0, 5))
maps = st.dictionaries(keys, st.integers(0, 3), max_size=12)
orders = st.randoms(use_true_random=False)


def digest_of(entries: Map, order: list[str] | None = None) -> tuple[BucketDigest[str], Map]:
    """Return the digest of a map, and the mutable map that backs it."""
    live: Map = {}
    digest = BucketDigest[str](lambda key: f"{key} {live[key]}")
    for key in order or entries:
        live[key] = entries[key]
        digest.touch(bucket_of(key), key)
    return digest, live


class DigestTests(SynchronousTestCase):
    """Comparing two maps by their hashes."""

    @given(maps, orders)
    @example({"0100": 1, "0101": 2, "0102": 0, "0300": 3}, random.Random(1))
    def test_digest_is_independent_of_insertion_order(self, entries: Map, rng) -> None:  # type: ignore[no-untyped-def]
        order = list(entries)
        rng.shuffle(order)
        one, _ = digest_of(entries)
        two, _ = digest_of(entries, order)
        self.assertEqual(one.root(), two.root())
        self.assertEqual(one.hashes(), two.hashes())
        self.assertEqual(list(one.hashes()), list(two.hashes()))

    @given(maps, maps)
    @example({"0100": 1, "0200": 1}, {"0100": 1, "0200": 2})
    @example({"0100": 1, "0200": 1}, {"0200": 1, "0100": 1})
    def test_hashes_differ_exactly_where_the_maps_differ(self, mine: Map, theirs: Map) -> None:
        one, _ = digest_of(mine)
        two, _ = digest_of(theirs)
        self.assertEqual(one.root() == two.root(), mine == theirs)
        changed = {bucket_of(key) for key in {**mine, **theirs} if mine.get(key) != theirs.get(key)}
        self.assertEqual(differing(one.hashes(), two.hashes()), sorted(changed))

    @given(maps, st.lists(st.tuples(keys, st.none() | st.integers(0, 3)), max_size=10))
    @example({"0100": 1, "0101": 1}, [("0100", 2), ("0101", None), ("0200", 0), ("0100", None)])
    def test_incremental_digest_equals_a_fresh_digest_after_every_change(
        self, entries: Map, changes: list[tuple[str, int | None]]
    ) -> None:
        digest, live = digest_of(entries)
        for key, value in changes:
            if value is None:
                live.pop(key, None)
                digest.drop(bucket_of(key), key)
            else:
                live[key] = value
                digest.touch(bucket_of(key), key)
            fresh, _ = digest_of(live)
            self.assertEqual(digest.root(), fresh.root())
            self.assertEqual(digest.hashes(), fresh.hashes())
            kept = {key for bucket in range(BUCKETS) for key in digest.keys(bucket)}
            self.assertEqual(kept, set(live))

    def test_emptied_map_has_the_digest_of_an_empty_map(self) -> None:
        digest, live = digest_of({"0001": 1})
        empty, _ = digest_of({})
        self.assertNotEqual(digest.root(), empty.root())
        del live["0001"]
        digest.drop(0, "0001")
        self.assertEqual((digest.root(), digest.hashes()), (empty.root(), {}))

    def test_changed_entry_changes_only_its_bucket_and_the_root(self) -> None:
        digest, live = digest_of({"0001": 1, "0002": 1, "ff01": 1})
        before, root = digest.hashes(), digest.root()
        live["ff01"] = 2
        digest.touch(255, "ff01")
        self.assertEqual(differing(before, digest.hashes()), [255])
        self.assertEqual(digest.hashes()[0], before[0])
        self.assertNotEqual(digest.root(), root)

    def test_returned_hashes_are_not_mutated_by_later_changes(self) -> None:
        digest, live = digest_of({"0001": 1})
        before = digest.hashes()
        kept = dict(before)
        live["0001"] = 2
        digest.touch(0, "0001")
        self.assertNotEqual(digest.hashes(), kept)
        self.assertEqual(before, kept)

    def test_two_entries_hash_differently_from_their_concatenation(self) -> None:
        one = BucketDigest[str](lambda key: key)
        two = BucketDigest[str](lambda key: key)
        one.touch(0, "a")
        one.touch(0, "b")
        two.touch(0, "ab")
        self.assertNotEqual(one.root(), two.root())

    def test_bucket_is_the_first_byte_of_the_peer_id(self) -> None:
        self.assertEqual(bucket_of("00" * 32), 0)
        self.assertEqual(bucket_of("7f" + "ff" * 31), 127)
        self.assertEqual(bucket_of("ff" * 32), BUCKETS - 1)
