"""Tests for the requests to one holder: how many run at once, what each asks for, and how they end."""

import random
from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.coroutines import started
from tests.nodes.files.peers import fake_reader
from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE, bits_to_bytes
from twisted_p2p.core.files.piece_selector import MAX_BAD_PIECES, PieceSelector
from twisted_p2p.core.files.pipeline import SILENCE_TIMEOUT, Pipeline
from twisted_p2p.core.files.upload_queue import CROWD_SIZE
from twisted_p2p.errors import AskError, PeerLost
from twisted_p2p.net.files.piece_protocol import Declined, UploaderBusy
from twisted_p2p.nodes.files.fetching import _HolderPieces
from twisted_p2p.nodes.files.part_readers import LocalPartReader, RemotePartReader
from twisted_p2p.nodes.files.piece_requests import (
    BITMAP_REFRESH_INTERVAL,
    MAX_DISK_BACKLOG,
    MIN_LANES,
    DiskBacklog,
    LinkOpened,
    PieceRequester,
)
from twisted_p2p.nodes.files.serving import BLOCK_SIZE, HELD
from twisted_p2p.nodes.pull.jobs import BadReply, NotHeld, Replaced, Unavailable
from twisted_p2p.nodes.waiters import pause

COUNT = 41
ALL = 2**COUNT - 1


def requester_for(clock, reader, count, is_whole=True, store=lambda *_: succeed(True), on_piece=bool, **options):
    """Return the requester for the only holder of a file of `count` pieces."""
    selector = PieceSelector(count, random.Random(1))
    if is_whole:
        selector.set_holder("a", selector.all)
    return PieceRequester(
        clock, "a", reader, selector, _HolderPieces("a", reader, selector, store, on_piece), **options
    )


class LaneTests(SynchronousTestCase):
    """The test case is the holder. It sends its bitmap at once, and each piece when the test says so."""

    def setUp(self):
        self.clock, self.open, self.bitmaps, self.pieces, self.is_valid = Clock(), {}, [], [], True
        self.clock.advance(100)
        self.reader, self.patience = fake_reader(self.get), []

    def start(self, held=ALL, count=COUNT, **options):
        self.held = held
        options = {"store": lambda *_: succeed(self.is_valid), "on_piece": self.pieces.append} | options
        return started(self, requester_for(self.clock, self.reader, count, held == ALL, **options).run())

    def get(self, part, size, on_bytes=None, is_patient=False):
        if part == HELD:
            self.bitmaps.append(size)
            return succeed(bits_to_bytes(self.held, COUNT))
        self.patience.append(is_patient)
        self.open[piece := Deferred(self.open.pop)] = on_bytes
        return piece

    def deliver(self, count, piece_time=0):
        """Send `count` pieces, and return the number of requests that are then open."""
        for _ in range(count):
            self.clock.advance(piece_time)
            self.open.pop(piece := next(iter(self.open)))(MIN_PIECE_SIZE)
            piece.callback(b"")
        return len(self.open)

    def assert_nothing_is_left(self):
        pipeline = self.reader.pipeline
        self.assertEqual((self.open, self.clock.getDelayedCalls()), ({}, []))
        self.assertEqual((pipeline.waiting, pipeline.has_room), ({}, True))

    def test_fast_pieces_add_requests_up_to_the_memory_limit_and_slow_ones_remove_them(self):
        running = self.start(max_bytes=5 * MIN_PIECE_SIZE)
        self.assertEqual([len(self.open), self.deliver(6, 0.01), self.deliver(10, 2)], [1, 5, 1])
        self.deliver(COUNT - 16)
        self.assertEqual((self.successResultOf(running), sorted(self.pieces)), (None, [*range(COUNT)]))
        self.assert_nothing_is_left()

    def test_pieces_that_wait_for_the_disk_count_towards_the_memory_limit(self):
        self.start(store=lambda *_: Deferred(), max_bytes=1)
        self.assertEqual(self.deliver(MIN_LANES), 0)

    def test_full_disk_backlog_leaves_each_download_one_piece_until_the_disk_catches_up(self):
        backlog = DiskBacklog()
        with backlog.holding("", MAX_DISK_BACKLOG):
            self.start(backlog=backlog)
            self.assertEqual(self.deliver(6, 0.01), 1)
        self.assertGreater(self.deliver(1, 0.01), 1)

    def test_destinations_share_the_disk_backlog(self):
        backlog = DiskBacklog()
        self.start(backlog=backlog, store=lambda *_: Deferred())
        self.deliver(1)
        with backlog.holding("slow", MAX_DISK_BACKLOG // 2):
            self.assertEqual([*map(backlog.is_full, ("slow", "", "idle"))], [True, False, False])

    def test_retiring_holder_finishes_its_pieces_and_stays_while_it_is_the_only_source(self):
        requester = requester_for(self.clock, self.reader, COUNT, is_retiring=lambda: True)
        running = started(self, requester.run())
        count = self.deliver(1, 10)
        self.assertGreater(count, 0)
        requester.selector.set_holder("b", ALL)
        self.clock.advance(1)
        self.assertNoResult(running)
        self.assertEqual(self.deliver(count), 0)
        self.clock.advance(1)
        self.failureResultOf(running, Replaced)

    def test_holder_is_not_asked_through_a_relay_for_pieces_that_the_relay_can_send(self):
        self.held, self.reader.relays = 0b011, lambda includes_circuit: ("relay",)
        requester = requester_for(self.clock, self.reader, 2, is_whole=False, on_piece=self.pieces.append)
        requester.selector.set_holder("relay", 0b01)
        started(self, requester.run())
        self.assertEqual((self.deliver(1), self.pieces), (0, [1]))
        requester.selector.choose("relay", Pipeline(), self.clock.seconds())
        self.clock.advance(SILENCE_TIMEOUT - 1)
        self.assertEqual(self.open, {})
        self.clock.advance(20)
        self.assertEqual(len(self.open), 1)

    def test_incomplete_holder_is_polled_until_it_has_more(self):
        self.start(held=0b111)
        self.deliver(3)
        self.clock.pump([0.125] * 19)
        self.assertEqual(len(self.bitmaps), 2 / BITMAP_REFRESH_INTERVAL)
        self.assertEqual((self.open, len(self.clock.getDelayedCalls())), ({}, 1))
        self.held = ALL
        self.clock.pump([0.125] * 6)
        self.assertGreater(len(self.open), 0)

    def test_busy_holder_is_asked_again_only_after_the_others_have_had_their_chance(self):
        self.start(count=1)
        self.open.popitem()[0].errback(UploaderBusy())
        self.assertEqual(self.open, {})
        self.clock.advance(0.125)
        self.assertEqual(len(self.open), 1)

    def test_piece_that_moves_to_a_new_link_is_requested_again_at_once(self):
        running = self.start(count=1)
        self.open.popitem()[0].errback(LinkOpened())
        self.deliver(1)
        self.assertEqual((self.successResultOf(running), self.pieces), (None, [0]))

    def test_bitmaps_are_polled_less_and_less_often_in_a_crowd(self):
        self.held = 0
        requester = requester_for(self.clock, self.reader, COUNT, is_whole=False)
        for number in range(CROWD_SIZE):
            requester.selector.set_holder(f"{number}", 0, is_downloader=True)
        started(self, requester.run())
        counts = []
        for seconds in 3, 17, 20:
            self.bitmaps.clear()
            self.clock.pump([0.125] * 8 * seconds)
            counts.append(len(self.bitmaps))
        self.assertEqual((counts[0], counts[2]), (4, 8))

    def test_declined_piece_is_requested_again_and_finally_demanded(self):
        running = self.start(count=1)
        while self.patience[-1]:
            self.open.popitem()[0].errback(Declined())
            self.assertEqual(self.open, {})
            self.clock.advance(0.25)
        self.deliver(1)
        self.assertEqual((self.successResultOf(running), self.patience), (None, [True] * 4 + [False]))

    def test_download_that_waits_for_its_turn_reports_progress_only_while_data_arrives(self):
        self.start()
        reports = []
        self.reader = fake_reader(self.get, pipeline=self.reader.pipeline, on_bytes=lambda: reports.append(1))
        self.start()
        [on_bytes] = self.open.values()
        on_bytes(1)
        self.clock.pump([0.25] * 8)
        self.assertEqual((reports, len(self.open)), ([1], 1))

    def test_download_that_waits_only_to_poll_a_bitmap_reports_no_progress(self):
        reports, pipeline = [], self.reader.pipeline
        self.reader.on_bytes = lambda: reports.append(1)
        self.start(held=0)
        other = pipeline.add("a", 0, MIN_PIECE_SIZE, self.clock.seconds())
        for _ in range(8):
            pipeline.on_bytes(other, 1, self.clock.seconds())
            self.clock.advance(0.25)
        self.assertEqual(reports, [])

    def test_bytes_of_a_duplicate_piece_are_progress_only_while_the_holder_has_a_missing_one(self):
        requester = requester_for(self.clock, self.reader, 2)
        started(self, requester.run())
        [on_bytes] = self.open.values()
        self.assertIs(on_bytes(1), True)
        requester.selector.held = 0b11 & ~requester.selector.unrequested
        self.assertIs(on_bytes(1), True)
        requester.selector.set_holder(requester.peer, requester.selector.held)
        self.assertIs(on_bytes(1), False)

    def test_cancelled_download_leaves_its_room_to_the_next(self):
        first, _ = self.start(), self.start(count=1)
        first.cancel()
        self.deliver(1)
        self.assertEqual(self.pieces, [0])

    def test_many_downloads_that_wait_on_one_link_poll_less_often(self):
        polls = []
        self.reader.open = lambda: succeed(polls.append(1))
        for _ in range(200):
            self.start()
        self.clock.advance(1)
        polls.clear()
        self.clock.pump([0.125] * 8)
        self.assertLess(len(polls), 2 * 200)

    def test_failure_of_one_request_cancels_the_others(self):
        running = self.start()
        self.assertGreater(self.deliver(2), 1)
        self.open.popitem()[0].errback(Unavailable("lost"))
        self.failureResultOf(running, Unavailable)
        self.assert_nothing_is_left()

    def test_cancelled_download_cancels_its_requests(self):
        running = self.start()
        running.cancel()
        self.failureResultOf(running, CancelledError)
        self.assert_nothing_is_left()

    def test_holder_is_given_up_at_the_limit_of_corrupt_pieces(self):
        running, self.is_valid = self.start(), False
        self.deliver(MAX_BAD_PIECES)
        self.failureResultOf(running, BadReply)
        self.assertEqual(self.pieces, [])

    def test_reader_that_returns_corrupt_pieces_synchronously_is_given_up_too(self):
        reads, self.is_valid = [], False
        self.reader.get = lambda *_: Deferred() if reads.append(1) or len(reads) > 99 else succeed(b"")
        self.failureResultOf(self.start(), BadReply)
        self.assertEqual(len(reads), MAX_BAD_PIECES)

    def test_download_that_ends_during_a_poll_leaves_no_timer(self):
        running = self.start(held=0)
        self.reader.get = lambda *_: fail(Unavailable("lost"))
        self.clock.advance(1)
        self.failureResultOf(running, Unavailable)
        self.assert_nothing_is_left()

    def test_piece_is_not_stored_if_its_progress_report_has_cancelled_the_download(self):
        async def get(*_):
            await pause(self.clock, 1)
            running.cancel()
            return b""

        self.reader.get = get
        running = self.start()
        self.clock.advance(1)
        self.failureResultOf(running, CancelledError)
        self.assertEqual(self.pieces, [])


class PartReaderTests(SynchronousTestCase):
    def setUp(self):
        self.requests, self.arrivals, self.calls, self.extra = [], [], [], 0

    def ask(self, request, kind, limit):
        length = request.get("length", min(BLOCK_SIZE, self.size - request["from"]))
        self.requests.append((request["from"], request.get("length")))
        self.assertGreater(limit, 2 * length * 4 / 3)  # Base64 in which every character is escaped
        return succeed(bytes(length + self.extra))

    def reader(self, page_size=2**20, link=None):
        pool = link and SimpleNamespace(
            acquire=self.calls.append, open=lambda *_: succeed(link), release=lambda *given: self.calls.append(given)
        )
        return RemotePartReader(
            Clock(), "a", "f", None, self.ask, pool, lambda: self.arrivals.append(1), lambda: page_size
        )

    def get(self, reader, part, size):
        self.size = size
        return Deferred.fromCoroutine(reader.get(part, size))

    def test_part_is_read_in_blocks_that_suit_the_link_and_each_counts_as_progress(self):
        self.assertEqual(len(self.successResultOf(self.get(self.reader(4_000), 0, 7_000))), 7_000)
        self.assertEqual((self.requests, len(self.arrivals)), ([(0, 3_000), (3_000, 3_000), (6_000, None)], 3))

    def test_direct_requests_keep_two_pieces_outstanding(self):
        pipeline, has_room = self.reader().pipeline, []
        for number in range(2):
            pipeline.add("a", number, MIN_PIECE_SIZE, 0)
            has_room.append(pipeline.has_room)
        self.assertEqual(has_room, [True, False])

    def test_bitmap_is_no_progress(self):
        self.successResultOf(self.get(self.reader(), HELD, 5))
        self.assertEqual(self.arrivals, [])

    def test_bytes_that_the_requester_no_longer_needs_are_no_progress(self):
        self.size = 5
        self.successResultOf(Deferred.fromCoroutine(self.reader().get(0, 5, lambda count: False)))
        self.assertEqual(self.arrivals, [])

    def test_block_of_another_length_is_invalid(self):
        for self.extra in -1, 1:
            self.failureResultOf(self.get(self.reader(), 0, 5), BadReply)

    def test_errors_of_a_link_become_those_of_a_source_and_the_link_is_released(self):
        for error, raised in (AskError("no"), NotHeld), (PeerLost("gone"), Unavailable):
            link = SimpleNamespace(get=lambda *_, error=error: fail(error), proposals={"f": 3})
            reader = self.reader(link=link)
            self.failureResultOf(self.get(reader, 0, 5), raised)
            reader.close()
            self.assertEqual((reader.proposal, self.calls[-2:]), (3, ["a", ("a", "f", link)]))

    def test_decline_is_passed_on_and_postpones_the_timeout(self):
        self.failureResultOf(
            self.get(self.reader(link=SimpleNamespace(get=lambda *_: fail(Declined()))), 0, 5), Declined
        )
        self.assertEqual(self.arrivals, [1])

    def test_local_copy_that_is_gone_or_has_another_size_is_not_held(self):
        for part in None, *(SimpleNamespace(read=lambda *_, d=data: succeed(d)) for data in (None, b"a", b"abc")):
            reader = LocalPartReader("f", SimpleNamespace(find=lambda *_, part=part: part))
            self.failureResultOf(self.get(reader, 0, 2), NotHeld)
