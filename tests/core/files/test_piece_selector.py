"""Tests for which piece is requested from which holder."""

import random
from collections import defaultdict

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.core.files.piece_selector import MAX_BAD_PIECES, SLOW_PIECE_TIMEOUT, PieceProposer, PieceSelector
from twisted_p2p.core.files.pipeline import Pipeline
from twisted_p2p.core.files.upload_queue import CROWD_SIZE


class PieceSelectorCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `PieceSelectorTests`."""

    def setUp(self):
        self.swarm, self.pipelines = PieceSelector(10, random.Random(1)), defaultdict(Pipeline)

    def request(self, peer, now=0, **options):
        return self.swarm.choose(peer, self.pipelines[peer], now, **options)

    def choose(self, peer, now=0, **options):
        request = self.request(peer, now, **options)
        return request and request.number

    def measure(self, peer, piece_time):
        """Let a holder deliver one piece of another file in `piece_time` seconds, up to time 0."""
        pipeline = self.pipelines[peer]
        request = pipeline.add(peer, 0, MIN_PIECE_SIZE, -piece_time)
        pipeline.on_bytes(request, 1, -piece_time)
        pipeline.on_bytes(request, MIN_PIECE_SIZE, 0)


class PieceSelectorTests(PieceSelectorCase):
    """The holders of a file of ten pieces."""

    def test_pieces_are_taken_in_order_until_another_downloader_is_known(self):
        self.swarm.set_holder("a", self.swarm.all)
        self.assertEqual([self.choose("a", proposal=number) for number in (8, 3, None, 5)], [8, 9, 0, 1])
        self.swarm.set_holder("b", 0, is_downloader=True)
        self.assertEqual(self.choose("a", proposal=5), 5)

    def test_piece_is_requested_from_one_holder_unless_that_holder_is_silent(self):
        self.swarm.set_holder("a", self.swarm.all)
        self.swarm.set_holder("b", self.swarm.all)
        chosen = [self.choose("ab"[number % 2]) for number in range(10)]
        self.assertEqual(sorted(chosen), [*range(10)])
        self.assertIsNone(self.choose("a", SLOW_PIECE_TIMEOUT / 2))
        self.assertIn(self.choose("a", SLOW_PIECE_TIMEOUT), chosen[1::2])

    def test_small_piece_is_requested_from_a_second_holder_sooner(self):
        for size, seconds in (900, 0.875), (MIN_PIECE_SIZE // 4, 3.5):
            self.setUp()
            self.swarm.size_of = lambda number, size=size: size
            for peer in "ab":
                self.swarm.set_holder(peer, 1)
            self.assertEqual(
                [self.choose("a"), self.choose("b", seconds), self.choose("b", seconds + 0.01)], [0, None, 0]
            )

    def test_small_piece_behind_arriving_data_is_not_requested_twice_sooner(self):
        self.swarm.size_of = lambda number: 900
        for peer in "ab":
            self.swarm.set_holder(peer, 1)
        request = self.request("a")
        request.pipeline.on_bytes(request, 0, 1)
        self.assertIsNone(self.choose("b", 3))

    def test_busy_holder_is_not_asked_for_a_small_piece_sooner(self):
        self.swarm.size_of = lambda number: 900
        for peer in "ab":
            self.swarm.set_holder(peer, 1)
        self.request("a")
        self.pipelines["b"].add("b", 0, 900, 0)
        self.assertIsNone(self.choose("b", 3))

    def test_abandoned_piece_is_requested_again_from_the_same_holder(self):
        self.swarm.set_holder("a", 1)
        self.swarm.on_abandoned(self.request("a"))
        self.assertEqual(self.choose("a"), 0)

    def test_fixed_waiting_time_does_not_grow_with_large_pieces(self):
        self.swarm.size_of = lambda number: 4 * MIN_PIECE_SIZE
        self.measure("b", 0.1)
        for peer in "ab":
            self.swarm.set_holder(peer, 1)
        self.assertEqual([self.choose("a"), self.choose("b", 3.5), self.choose("b", 3.7)], [0, None, 0])

    def test_holder_must_be_slower_in_a_crowd_before_a_second_one_is_asked(self):
        for others, piece_time, expected in (CROWD_SIZE - 2, 7, 0), (CROWD_SIZE - 1, 13, None), (CROWD_SIZE - 1, 15, 0):
            self.setUp()
            for number in range(others):
                self.swarm.set_holder(f"{number}", 1, is_downloader=True)
            self.measure("0", piece_time)
            self.measure("1", 1)
            self.choose("0")
            self.assertEqual(self.choose("1"), expected)

    def test_seeder_that_has_never_been_busy_is_asked_as_readily_in_a_crowd(self):
        for was_busy, expected in (False, 0), (True, None):
            self.setUp()
            for number in range(CROWD_SIZE):
                self.swarm.set_holder(f"{number}", 1, is_downloader=True)
            self.swarm.set_holder("seeder", 1)
            if was_busy:
                self.swarm.on_busy(self.request("seeder"))
            self.measure("0", 7)
            self.measure("seeder", 1)
            self.choose("0")
            self.assertEqual(self.choose("seeder"), expected)

    def test_idle_seeder_takes_over_a_piece_that_waits_for_its_second_turn(self):
        self.swarm.set_holder("seeder", 0b10)
        for peer in "ab":
            self.swarm.set_holder(peer, 0b10, is_downloader=True)
        first = self.request("a")
        self.assertIsNone(self.choose("seeder"))
        self.swarm.on_busy(first)
        self.request("a")
        self.swarm.set_holder("second seeder", 0b10)
        self.assertEqual([*map(self.choose, ("b", "seeder", "second seeder"))], [None, 1, None])

    def test_idle_seeder_leaves_a_piece_that_has_had_its_second_turn(self):
        self.swarm.set_holder("seeder", 1)
        self.swarm.set_holder("a", 1, is_downloader=True)
        self.swarm.on_busy(self.request("a"))
        self.pipelines["a"].on_bytes(self.request("a"), 1, 0)
        self.assertIsNone(self.choose("seeder"))

    def test_holder_is_dispensable_once_its_missing_pieces_are_available_elsewhere(self):
        self.swarm.set_holder("a", 0b111)
        self.swarm.set_holder("b", 0b001)
        self.swarm.set_holder("c", 0b010)
        self.assertEqual([*map(self.swarm.is_dispensable, "abc")], [False, True, True])
        self.swarm.held = 0b100
        self.assertTrue(self.swarm.is_dispensable("a"))

    def test_further_holders_are_asked_while_all_earlier_holders_are_silent(self):
        for peer in "abcd":
            self.swarm.set_holder(peer, 1)
        self.assertEqual([self.choose(peer, SLOW_PIECE_TIMEOUT * index) for index, peer in enumerate("abcd")], [0] * 4)
        self.assertIsNone(self.choose("a", SLOW_PIECE_TIMEOUT * 9))

    def test_piece_behind_a_cancelled_response_is_requested_from_another_holder(self):
        for peer in "throttled", "fast":
            self.swarm.set_holder(peer, 1)
            self.measure(peer, 0.1)  # An upload limit allows a first burst.
        pipeline = self.pipelines["throttled"]
        cancelled = pipeline.add("throttled", 0, MIN_PIECE_SIZE, 0)
        request = self.request("throttled")
        pipeline.remove(cancelled)
        chosen = []
        for second in 1, 2, 3:
            pipeline.on_bytes(request, 0, second)
            chosen.append(self.choose("fast", second))
        self.assertEqual(chosen, [None, None, 0])

    def test_arriving_piece_is_requested_again_only_from_a_far_faster_holder(self):
        for peer, piece_time in ("slow", 40), ("faster", 10), ("fastest", 1):
            self.swarm.set_holder(peer, 1)
            self.measure(peer, piece_time)
        request = self.request("slow")
        for second in range(1, 11):
            request.pipeline.on_bytes(request, MIN_PIECE_SIZE // 40, second)
        self.assertEqual([self.choose("faster", 10), self.choose("fastest", 10)], [None, 0])

    def test_late_piece_is_kept_and_counts_once(self):
        for peer in "ab":
            self.swarm.set_holder(peer, 1)
        late, repeated = self.request("a"), self.request("b", SLOW_PIECE_TIMEOUT)
        late.pipeline.on_bytes(late, 7, 9)
        repeated.pipeline.on_bytes(repeated, 5, 9)
        self.assertEqual(self.swarm.partial_bytes, 7)
        self.assertTrue(self.swarm.on_piece(late, is_good=True))
        self.assertEqual(self.swarm.partial_bytes, 0)
        self.assertFalse(self.swarm.on_piece(repeated, is_good=True))
        self.assertEqual(self.swarm.held, 1)

    def test_only_missing_pieces_that_the_holder_has_are_requested(self):
        self.swarm.held = 0b1000
        self.swarm.set_holder("a", 0b1110)
        self.assertIsNone(self.choose("stranger"))
        self.assertEqual({self.choose("a", proposal=5), self.choose("a", proposal=3)}, {1, 2})
        self.assertIsNone(self.choose("a"))

    def test_fresh_pieces_come_first_beginning_with_the_proposal(self):
        self.swarm.set_holder("seeder", self.swarm.all)
        self.swarm.set_holder("b", self.swarm.all & ~0b111, is_downloader=True)
        self.assertEqual(self.choose("seeder", proposal=1), 1)
        self.assertEqual({self.choose("seeder", proposal=9), self.choose("seeder")}, {0, 2})
        self.assertGreater(self.choose("seeder"), 2)

    def test_outstanding_pieces_of_a_removed_holder_go_to_another_holder_and_leave_its_pipeline(self):
        self.swarm.set_holder("a", self.swarm.all)
        for _ in range(10):
            self.choose("a")
        self.swarm.set_holder("b", self.swarm.all)
        self.assertEqual((self.choose("b"), self.pipelines["a"].has_room), (None, False))
        self.swarm.remove_holder("a")
        self.assertIsNotNone(self.choose("b"))
        self.assertEqual((self.choose("a"), self.pipelines["a"].has_room), (None, True))

    def test_bad_piece_is_requested_again_and_three_bad_pieces_reject_the_holder(self):
        self.swarm.set_holder("a", 1)
        for _ in range(MAX_BAD_PIECES):
            self.assertFalse(self.swarm.is_rejected("a"))
            self.assertFalse(self.swarm.on_piece(self.request("a"), is_good=False))
        self.assertEqual((self.swarm.is_rejected("a"), self.swarm.held), (True, 0))


class DeclineTests(PieceSelectorCase):
    """A seeder declines every request that allows it."""

    def test_declined_piece_is_paused_only_for_that_holder(self):
        for peer in "ab":
            self.swarm.set_holder(peer, 1)
        self.swarm.on_declined(self.request("a"), 0, pause=1)
        self.assertEqual([self.choose("a", 0.9), self.choose("b", 0.9)], [None, 0])
        self.swarm.remove_holder("b")
        self.assertEqual(self.choose("a", 1), 0)

    def test_piece_is_demanded_after_three_piece_times_but_at_most_thirty_seconds(self):
        for piece_time, expected in (None, 1), (1.9, 6), (100, 30):
            self.setUp()
            self.swarm.set_holder("a", 1)
            if piece_time:
                self.measure("a", piece_time)
            now = 0
            while (request := self.request("a", now)).is_patient and now < 99:
                self.swarm.on_declined(request, now, pause=1)
                now += 1
            self.assertEqual(now, expected)

    def test_busy_holder_releases_the_piece_and_is_not_made_to_repeat_one(self):
        self.swarm.set_holder("a", 1)
        self.swarm.on_declined(self.request("a"), 0, pause=1)
        demand = self.request("a", 9)
        self.swarm.on_busy(demand)
        self.assertEqual((demand.is_patient, self.request("a", 9).is_patient), (False, True))

    def test_holder_may_decline_only_a_limited_number_of_missing_pieces(self):
        self.swarm = PieceSelector(100, random.Random(1))
        self.swarm.set_holder("a", self.swarm.all)
        declined = []
        while (request := self.request("a")).is_patient:
            self.swarm.on_declined(request, 0, pause=1)
            declined.append(request.number)
        self.assertEqual(len(declined), 64)
        self.swarm.held |= 1 << declined[0]
        self.assertTrue(self.request("a").is_patient)

    def test_downloaders_and_repeated_requests_may_not_be_declined(self):
        self.swarm.set_holder("downloader", 1, is_downloader=True)
        self.swarm.set_holder("seeder", 1)
        requests = self.request("downloader"), self.request("seeder", SLOW_PIECE_TIMEOUT)
        self.assertEqual([each.is_patient for each in requests], [False, False])

    def test_tiny_piece_may_not_be_declined(self):
        self.swarm.size_of = lambda number: 500
        self.swarm.set_holder("seeder", 1)
        self.assertFalse(self.request("seeder").is_patient)


class PieceProposerTests(SynchronousTestCase):
    def test_unsent_pieces_are_proposed_in_turn_and_then_all_pieces_again(self):
        proposer = PieceProposer(4, random.Random(1))
        self.assertEqual({proposer.next(2) for _ in range(3)}, {0, 1, 3})
        proposer.next(0)
        self.assertEqual([proposer.next(1), proposer.next()], [3, 3])
        proposer.next(3)
        self.assertEqual({proposer.next() for _ in range(4)}, {0, 1, 2, 3})
