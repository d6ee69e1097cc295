"""Tests for stream positions, which outlive the bundles, and for the tombstones of forgotten streams."""

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import peer_id
from twisted_p2p.core.broadcast.positions import MAX_TOMBSTONES, StreamPositions, Tombstones
from twisted_p2p.core.config import LAN
from twisted_p2p.store.log.memory_log import MemoryLog

A, B = (peer_id(1), 10), (peer_id(2), 10)
AGE = 100.0
EPOCHS = 3

ORIGIN = peer_id(1)


class StreamPositionsTests(SynchronousTestCase):
    """Positions prevent a bundle from being delivered twice."""

    def setUp(self) -> None:
        self.positions = StreamPositions()
        self.positions.move(A, 5)
        self.positions.move(B, 2)

    def test_unknown_stream_is_at_position_one(self) -> None:
        other = (A[0], 11)
        self.assertEqual(self.positions.of(other), 1)
        self.assertFalse(self.positions.knows(other))
        self.assertEqual(len(self.positions), 2)

    def test_move_sets_position_of_that_stream_only(self) -> None:
        self.positions.move(A, 6)
        self.assertEqual((self.positions.of(A), self.positions.of(B)), (6, 2))
        self.assertTrue(self.positions.knows(A))
        self.assertEqual(self.positions.streams(), [A, B])

    def test_in_bucket_lists_streams_of_origins_in_that_bucket(self) -> None:
        self.positions.move((A[0], 11), 7)
        self.assertEqual(self.positions.in_bucket(1), [(*A, 5), (A[0], 11, 7)])
        self.assertEqual(self.positions.in_bucket(3), [])

    def test_epochs_counts_streams_per_origin_rather_than_per_bucket(self) -> None:
        self.positions.move((A[0], 11), 7)
        self.positions.move((A[0], 11), 8)
        self.positions.move((A[0][:2] + "f" * 62, 11), 7)
        self.assertEqual([self.positions.epochs(origin) for origin in (A[0], B[0], peer_id(3))], [2, 1, 0])

    def test_cost_of_epochs_is_independent_of_bucket_size(self) -> None:
        compared = 0

        class Origin(str):
            """An id that counts how often it is compared."""

            __slots__ = ()

            def __eq__(self, other: object) -> bool:
                nonlocal compared
                compared += 1
                return str.__eq__(self, other)

            __hash__ = str.__hash__

        for number in range(1000):
            self.positions.move((Origin(f"01{number:062x}"), 1), 2)
        compared = 0
        self.assertEqual(self.positions.epochs(Origin(peer_id(1))), 1)
        self.assertLess(compared, 10)

    @given(st.lists(st.tuples(st.integers(0, 3), st.integers(1, 2), st.integers(1, 9)), max_size=20))
    @example([(2, 1, 3), (1, 1, 5), (2, 2, 1), (2, 1, 7)])
    def test_digests_are_equal_exactly_if_positions_are_equal(self, moves: list[tuple[int, int, int]]) -> None:
        one, two = StreamPositions(), StreamPositions()
        for origin, epoch, position in moves:
            one.move((peer_id(origin), epoch), position)
        last = {(peer_id(origin), epoch): position for origin, epoch, position in moves}
        for stream in sorted(last):
            two.move(stream, last[stream])
        self.assertEqual(one.digest.root(), two.digest.root())
        if last:
            two.move(sorted(last)[0], 10)
            self.assertNotEqual(one.digest.root(), two.digest.root())

    def test_forgotten_stream_leaves_the_digest(self) -> None:
        one, two = StreamPositions(), StreamPositions()
        for positions in (one, two):
            positions.move((ORIGIN, 1), 5)
        one.move((ORIGIN, 2), 5)
        self.assertNotEqual(one.digest.root(), two.digest.root())
        one.forget((ORIGIN, 2))
        self.assertEqual(one.digest.root(), two.digest.root())

    def expire(self, *times: float, known: tuple[str, ...] = ()) -> None:
        """Run housekeeping at each of `times`."""
        for now in times:
            self.positions.expire(known, now, AGE, {}, EPOCHS)

    def test_streams_of_origin_in_directory_never_expire(self) -> None:
        self.expire(0, 1000, 1e9, known=(A[0], B[0]))
        self.assertEqual((self.positions.of(A), self.positions.of(B)), (5, 2))

    def test_idle_stream_is_unlisted_after_age_and_forgotten_after_twice_that(self) -> None:
        """In between, a slower peer cannot reintroduce it as a new stream."""
        alone = StreamPositions()
        alone.move(B, 2)
        self.expire(0, 100, known=(B[0],))
        self.assertNotEqual(self.positions.digest.root(), alone.digest.root())
        self.expire(101, 200, known=(B[0],))
        self.assertEqual(self.positions.digest.root(), alone.digest.root())
        self.assertEqual((self.positions.in_bucket(1), self.positions.of(A)), ([], 5))
        self.assertEqual(self.positions.epochs(A[0]), 1)
        self.expire(201, known=(B[0],))
        self.assertEqual(self.positions.epochs(A[0]), 0)
        self.assertEqual((self.positions.knows(A), self.positions.of(A)), (False, 1))
        self.assertEqual(self.positions.digest.root(), alone.digest.root())

    def test_new_bundle_relists_stream_and_resets_idle_time(self) -> None:
        self.expire(0, 150)
        self.positions.move(A, 6)
        self.assertEqual(self.positions.in_bucket(1), [(*A, 6)])
        self.expire(160, 350)
        self.assertTrue(self.positions.knows(A))
        self.assertFalse(self.positions.knows(B))
        self.expire(361)
        self.assertFalse(self.positions.knows(A))

    def test_idle_time_continues_after_restart(self) -> None:
        self.expire(0, 50)
        self.positions.move(B, 3)
        self.assertEqual([self.positions.idle_since(stream) for stream in (A, B)], [0, None])
        self.assertEqual([*self.positions.idle_changed], [A, B])
        positions, self.positions = self.positions, StreamPositions()
        self.positions.restore({stream: positions.of(stream) for stream in (A, B)}, {A: 0.0})
        self.assertEqual((self.positions.moved, self.positions.idle_changed), ({}, {}))
        self.expire(120)
        self.assertEqual([self.positions.in_bucket(1), self.positions.in_bucket(2)], [[], [(*B, 3)]])
        self.expire(201)
        self.assertEqual((self.positions.knows(A), self.positions.knows(B)), (False, True))

    def test_idle_time_starts_when_origin_was_due_to_be_forgotten(self) -> None:
        self.assertEqual(self.positions.expire((B[0],), 1000, AGE, {A[0]: 950}, EPOCHS), [])
        self.assertEqual(self.positions.idle_since(A), 950)
        self.assertEqual(self.positions.expire((), 1100, AGE, {B[0]: 850}, EPOCHS), [B])

    def test_only_newest_streams_of_known_origin_are_exempt_from_expiry(self) -> None:
        for epoch in (11, 9, 12):
            self.positions.move((A[0], epoch), 2)
        self.expire(0, 201, known=(A[0], B[0]))
        self.assertEqual(self.positions.streams(), [A, B, (A[0], 11), (A[0], 12)])
        self.expire(1000, known=(A[0], B[0]))
        self.assertEqual(self.positions.epochs(A[0]), 3)

    def test_returning_origin_relists_stream_and_resets_idle_time(self) -> None:
        self.expire(0, 150)
        self.assertEqual(self.positions.in_bucket(1), [])
        self.expire(160, known=(A[0],))
        self.assertEqual(self.positions.in_bucket(1), [(*A, 5)])
        self.expire(170, 370)
        self.assertTrue(self.positions.knows(A))
        self.expire(371)
        self.assertFalse(self.positions.knows(A))


class TombstoneTests(SynchronousTestCase):
    """Tombstones do not accumulate."""

    def test_oldest_is_dropped_at_limit_after_reload(self) -> None:
        """The log never holds more than the limit, however often the peer restarts."""
        log, before, after = MemoryLog(LAN), Tombstones(), Tombstones()
        for epoch in range(MAX_TOMBSTONES):
            before.add((ORIGIN, epoch), 2)
        before.save(log)
        after.load(log.saved.values)
        after.add((ORIGIN, MAX_TOMBSTONES), 2)
        after.save(log)
        self.assertEqual([epoch for _, epoch in after.positions], list(range(1, MAX_TOMBSTONES + 1)))
        self.assertEqual(len(log.saved.values), MAX_TOMBSTONES)

    def test_stream_that_may_have_lost_its_tombstone_is_not_taken_for_a_new_one(self) -> None:
        log, before, after = MemoryLog(LAN), Tombstones(), Tombstones()
        self.assertTrue(before.covers((ORIGIN, 0)))
        for epoch in range(MAX_TOMBSTONES + 1):
            before.add((ORIGIN, epoch), 5)
        before.save(log)
        after.load(log.saved.values)
        for tombstones in (before, after):
            found = [tombstones.covers((ORIGIN, epoch)) for epoch in (0, 1, MAX_TOMBSTONES + 1)]
            self.assertEqual(found, [False, True, True])

    def test_stream_that_is_known_again_has_no_tombstone(self) -> None:
        """A stream has a position or a tombstone, never both."""
        positions = StreamPositions()
        positions.move((ORIGIN, 1), 5)
        positions.evict(lambda stream: True, 1)
        self.assertEqual(positions.tombstones.positions, {(ORIGIN, 1): 5})
        positions.move((ORIGIN, 1), 7)
        self.assertEqual(positions.tombstones.positions, {})
