"""Tests for piece links, with a downloader and an uploader connected in memory."""

import json
import os
from typing import Any
from unittest import skipUnless
from unittest.mock import Mock

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.direct.piece_links import MAX_INBOUND_TRANSFERS
from twisted_p2p.core.files.compression import CHUNK_SIZE, HAS_ZSTD, LineGauge, compress
from twisted_p2p.core.files.ledger import UploadLedger
from twisted_p2p.core.files.pipeline import SILENCE_TIMEOUT
from twisted_p2p.core.files.upload_queue import CROWD_SIZE, UploadQueue
from twisted_p2p.errors import AskError, LogError, PeerAway, PeerLost
from twisted_p2p.net.files.download_link import BUSY_TIMEOUT, MAX_UNQUEUED_SIZE, DownloadLink
from twisted_p2p.net.files.file_traffic import UploadLimit
from twisted_p2p.net.files.piece_links import OPEN_TIMEOUT, PieceLinks
from twisted_p2p.net.files.piece_protocol import (
    BYTES_PER_ACK,
    IDLE_TIMEOUT,
    LINE_MAX,
    MAX_IGNORED_LINES,
    MAX_QUEUED_REQUESTS,
    MIN_REQUEST_WINDOW,
    READY,
    RESPONSE_TIMEOUT,
    Declined,
    ServedPart,
    UploaderBusy,
)
from twisted_p2p.net.files.upload_link import DISK_TIMEOUT, TURN_TIMEOUT, UNUSED_TIMEOUT, UploadLink

FILE = "f" * 64


class Wire:
    """Records what one end writes. Like a socket transport, it accepts too much and then signals backpressure."""

    def __init__(self) -> None:
        self.written, self.is_aborted = b"", False
        self.end: Any = None

    def write(self, data: bytes) -> None:
        self.written += data
        if len(self.written) > CHUNK_SIZE and self.end is not None:
            self.end.on_congested()

    def abortConnection(self) -> None:
        self.is_aborted = True


class Pair:
    """Both ends of a piece link. `parts` are the parts of the file that the uploader has."""

    def __init__(
        self,
        parts: dict[int | str, bytes],
        rate_limiter: UploadLimit | None = None,
        waits_for_ready: bool = False,
        clock: Clock | None = None,
    ) -> None:
        self.clock, self.parts = clock or Clock(), parts
        self.up, self.down = Wire(), Wire()
        self.downloader = DownloadLink("g", self.up, self.clock, waits_for_ready=waits_for_ready)
        self.uploader = self.down.end = UploadLink("a", self.down, self.clock, self.find, rate_limiter=rate_limiter)

    def find(self, file: str, part: int | str) -> ServedPart | None:
        data = self.parts.get(part) if file == FILE else None
        if data is None:
            return None

        def read(begin: int, most: int) -> Deferred[bytes | None]:
            return succeed(self.parts[part][begin : begin + most] if part in self.parts else None)

        return ServedPart(len(data), read, 5)

    def exchange(self, cut: int = 10**9) -> None:
        """Deliver written bytes in reads of `cut` bytes, until both ends are idle."""
        while self.up.written or self.down.written:
            for wire, reader in ((self.up, self.uploader), (self.down, self.downloader)):
                data, wire.written = wire.written, b""
                for begin in range(0, len(data), cut):
                    reader.on_data(data[begin : begin + cut])
            self.uploader.on_drained()


class PieceLinkTests(SynchronousTestCase):
    """Requests and responses on one piece link."""

    @given(st.lists(st.integers(1, 3 * CHUNK_SIZE), min_size=1, max_size=4), st.integers(50_000, CHUNK_SIZE))
    @example([2 * CHUNK_SIZE + 1, 1, CHUNK_SIZE], 50_001)
    def test_responses_are_complete_and_match_their_requests_for_any_read_size(
        self, sizes: list[int], cut: int
    ) -> None:
        pair = Pair({number: os.urandom(size) for number, size in enumerate(sizes)})
        asked = [pair.downloader.get(FILE, number, size) for number, size in enumerate(sizes)]
        pair.exchange(cut)
        self.assertEqual([self.successResultOf(each) for each in asked], [*pair.parts.values()])

    def test_single_byte_reads_deliver_responses_and_proposals(self) -> None:
        pair = Pair({"list": b"abc", 0: b"\n{"})
        asked = [pair.downloader.get(FILE, "list", 3), pair.downloader.get(FILE, 0, 2)]
        pair.exchange(1)
        self.assertEqual([self.successResultOf(each) for each in asked], [b"abc", b"\n{"])
        self.assertEqual(pair.downloader.proposals, {FILE: 5})

    def test_missing_or_short_part_fails_its_request_but_not_the_link(self) -> None:
        pair = Pair({0: b"abc"})
        wrong = [pair.downloader.get(FILE, 1, 3), pair.downloader.get("0" * 64, 0, 3), pair.downloader.get(FILE, 0, 4)]
        right = pair.downloader.get(FILE, 0, 3)
        pair.exchange()
        for each in wrong:
            self.failureResultOf(each, AskError)
        self.assertEqual(self.successResultOf(right), b"abc")

    def test_file_that_changes_during_an_upload_closes_the_link(self) -> None:
        pair = Pair({0: bytes(5 * CHUNK_SIZE)})
        asked = pair.downloader.get(FILE, 0, 5 * CHUNK_SIZE)
        pair.uploader.on_data(pair.up.written)
        pair.parts.clear()
        pair.uploader.on_drained()
        self.assertTrue(pair.down.is_aborted)
        pair.downloader.on_connection_lost()
        self.failureResultOf(asked, PeerLost)
        self.failureResultOf(pair.downloader.get(FILE, 0, 1), PeerLost)
        self.assertEqual(pair.clock.getDelayedCalls(), [])

    def test_oversized_or_unsolicited_response_or_endless_line_closes_the_link(self) -> None:
        for line in (b'{"title":"#GIVEN","bytes":4}\n', b'{"title":"#GIVEN","bytes":-1}\n', b"x" * (LINE_MAX + 1)):
            pair = Pair({})
            pair.downloader.get(FILE, 0, 3).addErrback(lambda _: None)
            pair.downloader.on_data(line)
            self.assertTrue(pair.up.is_aborted, line)
        pair = Pair({})
        pair.downloader.on_data(b'{"title":"#GIVEN","bytes":0}\n')
        self.assertTrue(pair.up.is_aborted)

    def test_downloader_that_requests_without_reading_is_disconnected(self) -> None:
        """The data that it does not accept is not read from disk."""
        pair = Pair({0: bytes(9 * CHUNK_SIZE)})
        request = b'{"title":"#PIECE","file":"%b","part":0}\n' % FILE.encode()
        pair.uploader.on_data(request * MAX_QUEUED_REQUESTS)
        self.assertLess(len(pair.down.written), 3 * CHUNK_SIZE)
        self.assertFalse(pair.down.is_aborted)
        pair.uploader.on_data(request * 2)
        self.assertTrue(pair.down.is_aborted)

    def test_frames_in_flight_at_the_handover_and_invalid_lines_are_ignored(self) -> None:
        pair = Pair({0: b"abc"})
        for end in (pair.downloader, pair.uploader):
            end.on_data(b'{"title":"#PING","n":1}\nnonsense\n[]\n\n')
        asked = pair.downloader.get(FILE, 0, 3)
        pair.exchange()
        self.assertEqual(self.successResultOf(asked), b"abc")

    def test_undecodable_lines_are_ignored(self) -> None:
        """Deep nesting and invalid UTF-8 raise nothing at either end, and the link keeps working."""
        pair = Pair({0: b"abc"})
        for end in (pair.downloader, pair.uploader):
            end.on_data(b'{"x":' + b"[" * 1_010 + b"\n")
            end.on_data(b'{"title":"#PIECE","file":"\xff","part":0}\n{"title":"\xff"}\n')
        asked = pair.downloader.get(FILE, 0, 3)
        pair.exchange()
        self.assertEqual(self.successResultOf(asked), b"abc")

    def test_invalid_hints_are_dropped(self) -> None:
        """A piece arrives even if the optional fields of its header are out of range or have the wrong type."""
        for hint in (b"-1", b"9" * 400, b'"none"', b"1.5", b"true", b"[]"):
            pair = Pair({})
            asked = pair.downloader.get(FILE, 0, 3)
            pair.downloader.on_data(b'{"title":"#GIVEN","bytes":3,"next":%b,"room":%b}\nabc' % (hint, hint))
            self.assertEqual((self.successResultOf(asked), pair.downloader.proposals), (b"abc", {}), hint)

    def test_concurrent_requests_respect_the_window_and_report_their_own_progress(self) -> None:
        parts = {number: b"%02d" % number for number in range(50)}
        pair, progress = Pair(dict(parts)), list[int]()
        asked = [
            pair.downloader.get(FILE, number, 2, lambda _, number=number: progress.append(number)) for number in parts
        ]
        self.assertEqual(pair.up.written.count(b"#PIECE"), MIN_REQUEST_WINDOW)
        for number in (3, 30):
            asked[number].addErrback(lambda _: b"no").cancel()
            parts[number] = b"no"
        pair.exchange()
        self.assertEqual([self.successResultOf(each) for each in asked], [*parts.values()])
        self.assertEqual(progress, [number for number in parts if number not in (3, 30)])

    def test_too_many_unrecognised_lines_close_the_link(self) -> None:
        for line in (b"", b'{"title":"#PING","n":1}'):
            pair = Pair({0: b"abc"})
            for end, wire in ((pair.downloader, pair.up), (pair.uploader, pair.down)):
                end.on_data((line + b"\n") * MAX_IGNORED_LINES)
                self.assertFalse(wire.is_aborted)
                end.on_data(line + b"\n")
                self.assertTrue(wire.is_aborted)

    def test_too_many_requests_in_one_read_close_the_link_before_any_response(self) -> None:
        pair = Pair({})
        pair.uploader.on_data(b'{"title":"#PIECE","file":"%b","part":0}\n' % FILE.encode() * (MAX_QUEUED_REQUESTS + 1))
        self.assertEqual((pair.down.is_aborted, pair.down.written), (True, b""))

    def test_dialled_downloader_waits_until_the_uploader_is_ready(self) -> None:
        pair = Pair({0: b"abc"}, waits_for_ready=True)
        asked = pair.downloader.get(FILE, 0, 3)
        self.assertEqual(pair.up.written, b"")
        pair.downloader.on_data(b'{"title":"#PONG","n":1}\n' + READY + b"\n")
        pair.exchange()
        self.assertEqual(self.successResultOf(asked), b"abc")

    def test_both_ends_time_out_without_progress(self) -> None:
        pair = Pair({0: bytes(9 * CHUNK_SIZE)})
        asked = pair.downloader.get(FILE, 0, 9 * CHUNK_SIZE)
        pair.uploader.on_data(pair.up.written)
        for _ in range(4):
            pair.clock.advance(RESPONSE_TIMEOUT - 1)
            pair.downloader.on_data(pair.down.written)
            pair.down.written = b""
            pair.uploader.on_drained()
        self.assertFalse(pair.up.is_aborted)
        pair.clock.advance(RESPONSE_TIMEOUT)
        pair.clock.advance(RESPONSE_TIMEOUT)
        self.assertTrue(pair.up.is_aborted)
        self.failureResultOf(asked, PeerLost)
        pair.clock.advance(IDLE_TIMEOUT)
        self.assertTrue(pair.down.is_aborted)
        self.assertEqual(pair.clock.getDelayedCalls(), [])

    def test_link_is_reported_unused_without_piece_requests_and_used_when_they_resume(self) -> None:
        """Requests for other parts do not count as use."""
        reports = list[bool]()
        pair = Pair({0: b"abc", "held": b"x"})
        pair.uploader = UploadLink("a", pair.down, pair.clock, pair.find, report_unused=reports.append)
        for _ in range(3):
            pair.clock.advance(UNUSED_TIMEOUT - 1)
            pair.downloader.get(FILE, 0, 3)
            pair.exchange()
        self.assertEqual(reports, [])
        for _ in range(2):
            pair.downloader.get(FILE, "held", 1)
            pair.exchange()
            pair.clock.advance(UNUSED_TIMEOUT - 1)
        self.assertEqual(reports, [True])
        pair.downloader.get(FILE, 0, 3)
        pair.exchange()
        self.assertEqual(reports, [True, False])

    def test_batch_waits_for_a_slow_disk_and_so_does_a_piece_that_blocks_no_other_file(self) -> None:
        for part, next_file in ("files:0-0", "other"), (0, FILE):
            pair, read = Pair({}), Deferred()
            pair.uploader._find = lambda _, name, read=read: None if name == 1 else ServedPart(4, lambda *_: read)
            asked = pair.downloader.get(FILE, part, 4)
            pair.downloader.get(next_file, 1, 1).addErrback(lambda _: None)
            pair.exchange()
            pair.clock.pump([DISK_TIMEOUT] * 3)
            read.callback(b"slow")
            pair.exchange()
            self.assertEqual(self.successResultOf(asked), b"slow")

    def test_part_that_waits_for_the_disk_is_reported_missing_and_blocks_no_others(self) -> None:
        pair, reads = Pair({1: b"awake", 2: b"too"}), list[Deferred[bytes | None]]()

        def read(begin: int, most: int) -> Deferred[bytes | None]:
            reads.append(Deferred())
            return reads[-1]

        find = pair.find
        pair.uploader._find = lambda file, part: ServedPart(9 * CHUNK_SIZE, read) if part == 0 else find(file, part)
        asked = [
            pair.downloader.get(FILE if part else "asleep", part, size)
            for part, size in ((0, 9 * CHUNK_SIZE), (1, 5), (0, 9 * CHUNK_SIZE), (2, 3))
        ]
        pair.exchange()
        self.assertNoResult(asked[1])
        for _ in range(2):
            pair.clock.advance(DISK_TIMEOUT)
            pair.exchange()
        for number in (0, 2):
            self.failureResultOf(asked[number], AskError)
        self.assertEqual([self.successResultOf(asked[number]) for number in (1, 3)], [b"awake", b"too"])
        self.assertTrue(all(each.called for each in reads), "the disk reads were cancelled")

    def test_disk_timeout_of_a_finished_read_does_not_affect_later_requests(self) -> None:
        for later in [], ["a", "b"]:
            pair, reads = Pair({}), {file: Deferred[bytes | None]() for file in (FILE, *later)}
            pair.uploader._find = lambda file, part, reads=reads: ServedPart(1, lambda *_: reads[file])
            asked = [pair.downloader.get(FILE, 0, 1)]
            pair.exchange()
            pair.clock.advance(DISK_TIMEOUT - 1)
            reads[FILE].callback(b"x")
            asked += [pair.downloader.get(file, 0, 1) for file in later]
            pair.exchange()
            pair.clock.advance(1)
            for file in later:
                reads[file].callback(b"x")
            pair.exchange()
            self.assertEqual([self.successResultOf(each) for each in asked], [b"x"] * len(reads))

    def test_link_throttled_by_our_rate_limit_is_not_reported_unused(self) -> None:
        reports, clock = list[bool](), Clock()
        part = ServedPart(3_000, lambda begin, most: succeed(bytes(most)))
        uploader = UploadLink("a", Wire(), clock, lambda *_: part, UploadLimit(clock, 100), reports.append)
        uploader.on_data(b'{"title":"#PIECE","file":"%b","part":0}\n' % FILE.encode())
        clock.pump([1.0] * 15)
        self.assertEqual((reports, uploader.has_ended), ([], False))
        uploader.end()
        self.assertEqual(clock.getDelayedCalls(), [])

    def test_downloaders_that_share_a_slow_uplink_do_not_time_out(self) -> None:
        clock, piece = Clock(), bytes(2 * CHUNK_SIZE)
        rate_limiter = UploadLimit(clock, 200_000)
        pairs = [Pair({0: piece}, rate_limiter, clock=clock) for _ in range(MAX_INBOUND_TRANSFERS)]
        asked = [pair.downloader.get(FILE, 0, len(piece)) for pair in pairs]
        for _ in range(2 * MAX_INBOUND_TRANSFERS * len(piece) // 200_000):
            for pair in pairs:
                pair.exchange()
            clock.advance(1)
        for each in asked:
            self.assertTrue(self.successResultOf(each) == piece)

    def test_uploader_obeys_its_rate_limit(self) -> None:
        clock = Clock()
        pair = Pair({0: bytes(11 * CHUNK_SIZE)}, UploadLimit(clock, CHUNK_SIZE), clock=clock)
        asked = pair.downloader.get(FILE, 0, 11 * CHUNK_SIZE)
        while not asked.called:
            pair.exchange()
            pair.clock.advance(0.25)
        self.assertEqual(round(pair.clock.seconds()), 10)  # after a short burst

    def test_open_link_follows_each_change_of_the_rate_limit(self) -> None:
        clock, piece = Clock(), bytes(range(256)) * (8 * CHUNK_SIZE // 256)
        limit = UploadLimit(clock)
        pair = Pair({0: piece}, limit, clock=clock)
        asked = pair.downloader.get(FILE, 0, len(piece))
        pair.uploader.on_data(pair.up.written)  # Further chunks are read ahead before the limit is set.
        pair.up.written = b""
        limit.set_rate(1_000)
        for _ in range(4 * 100):
            pair.exchange()
            clock.advance(0.25)
        self.assertNoResult(asked)
        limit.set_rate(0)
        clock.advance(0)
        pair.exchange()
        self.assertTrue(self.successResultOf(asked) == piece)


class FastLinkTests(SynchronousTestCase):
    """Four responses have been written, and the first three have arrived at once."""

    def setUp(self) -> None:
        self.pair = pair = Pair({number: bytes(100) for number in range(4)})
        for number in range(4):
            pair.downloader.get(FILE, number, 100, is_patient=False)
        pair.uploader.on_data(pair.up.written)
        pair.up.written = b""
        pair.downloader.on_data(pair.down.written[:-100])

    def acknowledged(self) -> list[int]:
        return [json.loads(line)["responses"] for line in self.pair.up.written.splitlines()]

    def test_responses_share_an_acknowledgement_but_the_last_is_not_delayed(self) -> None:
        self.pair.downloader.on_data(bytes(100))
        self.assertEqual(self.acknowledged(), [1, 4])

    def test_delayed_acknowledgement_does_not_wait_for_the_end_of_a_slow_response(self) -> None:
        for _ in range(2):
            self.pair.clock.advance(0.05)
            self.pair.downloader.on_data(bytes(1))
            self.assertEqual(self.acknowledged(), [1, 3])


class SlowLinkTests(SynchronousTestCase):
    """The response has been written at once, and drains slowly from the buffers of the line."""

    def setUp(self) -> None:
        self.pair = Pair({0: bytes(CHUNK_SIZE), 1: b"abc"})
        self.asked = self.pair.downloader.get(FILE, 0, CHUNK_SIZE, lambda _: None, is_patient=False)

    def trickle(self, seconds: int, rate: int = 2_000) -> None:
        pair = self.pair
        for _ in range(seconds):
            sent, pair.up.written = pair.up.written, b""
            pair.uploader.on_data(sent)
            pair.clock.advance(1)
            arrived, pair.down.written = pair.down.written[:rate], pair.down.written[rate:]
            pair.downloader.on_data(arrived)

    def test_acknowledgements_keep_the_uploader_from_timing_out(self) -> None:
        self.trickle(132)
        self.assertEqual((len(self.successResultOf(self.asked)), self.pair.down.is_aborted), (CHUNK_SIZE, False))

    def test_downloader_on_a_very_slow_line_stays_within_its_acknowledgements(self) -> None:
        self.trickle(2_050, rate=128)
        self.assertEqual((len(self.successResultOf(self.asked)), self.pair.down.is_aborted), (CHUNK_SIZE, False))

    def test_acknowledgements_beyond_the_data_neither_keep_the_link_alive_nor_are_unlimited(self) -> None:
        ack = b'{"title":"#GOT","responses":0}\n'
        for excess, seconds in (1, 1), (MAX_IGNORED_LINES + 1, 0):
            self.setUp()
            pair = self.pair
            pair.uploader.on_data(pair.up.written)
            pair.uploader.on_data(ack * (1 + CHUNK_SIZE // BYTES_PER_ACK))
            pair.clock.advance(IDLE_TIMEOUT - 1)
            self.assertFalse(pair.down.is_aborted)
            pair.uploader.on_data(ack * excess)
            pair.clock.advance(seconds)
            self.assertTrue(pair.down.is_aborted)
            self.failureResultOf(self.asked, PeerLost)

    def test_request_behind_arriving_data_reports_progress_and_does_not_time_out(self) -> None:
        reports = list[int]()
        behind = self.pair.downloader.get(FILE, 1, 3, reports.append)
        self.trickle(100)
        self.assertEqual(reports, [0] * 100)
        self.pair.exchange()
        self.assertEqual((self.successResultOf(behind), reports[-1]), (b"abc", 3))

    def test_doubted_link_is_closed_after_a_short_silence(self) -> None:
        self.trickle(3)
        self.pair.clock.advance(SILENCE_TIMEOUT - 1)
        self.pair.downloader.doubt()
        self.pair.clock.advance(0)
        self.assertNoResult(self.asked)
        self.pair.clock.advance(1)
        self.failureResultOf(self.asked, PeerLost)

    def test_data_ends_the_doubt(self) -> None:
        self.pair.downloader.doubt()
        self.trickle(1)
        self.pair.clock.pump([1.0] * int(RESPONSE_TIMEOUT - 1))
        self.assertNoResult(self.asked)

    def test_idle_link_that_is_doubted_stays_open_until_a_request_meets_silence(self) -> None:
        self.pair.exchange()
        self.pair.downloader.doubt()
        self.pair.clock.advance(2 * SILENCE_TIMEOUT)
        asked = self.pair.downloader.get(FILE, 1, 3)
        self.assertNoResult(asked)
        self.pair.clock.advance(SILENCE_TIMEOUT)
        self.failureResultOf(asked, PeerLost)


class DeclineTests(SynchronousTestCase):
    """Two downloaders of one uploader, which has just sent piece 0 to the first."""

    def setUp(self) -> None:
        self.clock, ledger = Clock(), UploadLedger()
        self.first, self.second = pairs = [Pair({0: b"abc"}, clock=self.clock) for _ in range(2)]
        for peer, pair in zip("ab", pairs, strict=True):
            pair.uploader = UploadLink(peer, pair.down, self.clock, pair.find, ledger=ledger)
        self.first.downloader.get(FILE, 0, 3, is_patient=True)
        self.first.uploader.on_data(self.first.up.written)
        self.first.up.written = b""

    def ask(self, is_patient: bool | None) -> Any:
        asked = self.second.downloader.get(FILE, 0, 3, is_patient=is_patient)
        self.second.exchange()
        return asked

    def test_only_a_patient_request_is_declined_and_gets_a_proposal(self) -> None:
        self.failureResultOf(self.ask(True), Declined)
        self.assertEqual(self.second.downloader.proposals, {FILE: 5})
        self.assertEqual([self.successResultOf(self.ask(each)) for each in (False, None)], [b"abc"] * 2)

    def test_piece_is_served_soon_after_the_first_copy_was_acknowledged(self) -> None:
        self.clock.advance(1)
        self.first.exchange()
        self.failureResultOf(self.ask(True), Declined)
        self.clock.advance(2)
        self.assertEqual(self.successResultOf(self.ask(True)), b"abc")

    def test_piece_is_served_at_once_if_the_first_copy_is_lost(self) -> None:
        self.first.uploader.on_connection_lost()
        self.assertEqual(self.successResultOf(self.ask(True)), b"abc")

    def test_decline_of_a_demanded_piece_counts_as_a_missing_part(self) -> None:
        asked = self.second.downloader.get(FILE, 0, 3, is_patient=False)
        self.second.downloader.on_data(b'{"title":"#GIVEN","bytes":0,"later":true}\n')
        self.failureResultOf(asked, AskError)

    def test_downloader_of_release_1_5_gets_the_piece_and_no_new_fields(self) -> None:
        self.second.uploader.on_data(b'{"title":"#PIECE","file":"%b","part":0}\n' % FILE.encode())
        self.assertEqual(self.second.down.written, b'{"title":"#GIVEN","bytes":3,"next":5,"room":64}\nabc')

    def test_uploader_of_release_1_5_gets_no_acknowledgements(self) -> None:
        asked = self.second.downloader.get(FILE, 0, 3, is_patient=True)
        self.clock.advance(2)
        self.second.downloader.on_data(b'{"title":"#GIVEN","bytes":3}\nabc')
        self.assertEqual((self.successResultOf(asked), self.second.up.written.count(b"\n")), (b"abc", 1))


class TurnTests(SynchronousTestCase):
    """Two downloaders of a crowded uploader, whose piece for the first is under way."""

    def setUp(self) -> None:
        self.clock, self.piece, ledger = Clock(), bytes(CHUNK_SIZE), UploadLedger()
        self.queue = UploadQueue(lambda: CROWD_SIZE)
        parts: Any = {0: self.piece, 1: self.piece, 2: bytes(MAX_UNQUEUED_SIZE)}
        self.first, self.second = pairs = [Pair(parts, clock=self.clock) for _ in range(2)]
        for peer, pair in zip("ab", pairs, strict=True):
            pair.uploader = UploadLink(peer, pair.down, self.clock, pair.find, ledger=ledger, queue=self.queue)
        self.first.downloader.get(FILE, 0, CHUNK_SIZE, is_patient=True).addErrback(lambda _: None)
        self.first.uploader.on_data(self.first.up.written)
        self.first.up.written = b""

    def ask(self, part: int = 1, is_patient: bool | None = False) -> Any:
        asked = self.second.downloader.get(FILE, part, len(self.second.parts[part]), is_patient=is_patient)
        self.second.exchange()
        return asked

    def test_request_waits_until_the_other_piece_is_acknowledged_or_lost(self) -> None:
        for is_lost in False, True:
            self.setUp()
            asked = self.ask()
            self.clock.advance(1)
            self.assertNoResult(asked)
            (self.first.uploader.end if is_lost else self.first.exchange)()
            self.second.exchange()
            self.assertTrue(self.successResultOf(asked) == self.piece)

    def test_downloader_that_is_always_turned_away_finally_stops_waiting(self) -> None:
        self.patch(UploadQueue, "has_room", lambda queue, now: False)
        for _ in range(1 + round(BUSY_TIMEOUT / TURN_TIMEOUT)):
            asked = self.ask()
            self.clock.advance(TURN_TIMEOUT)
            self.second.exchange()
            self.failureResultOf(asked, UploaderBusy)
        self.successResultOf(self.ask())
        self.assertNoResult(self.ask())

    def test_small_parts_declines_and_older_releases_do_not_wait(self) -> None:
        self.successResultOf(self.ask(2))
        self.assertIs(self.failureResultOf(self.ask(0, is_patient=True)).type, Declined)
        self.second.uploader.on_data(b'{"title":"#PIECE","file":"%b","part":1,"patient":false}\n' % FILE.encode())
        self.assertTrue(self.second.down.written.endswith(self.piece))

    def test_pieces_for_older_releases_do_not_take_the_turns_of_other_downloaders(self) -> None:
        self.first.uploader.end()
        self.second.uploader.on_data(b'{"title":"#PIECE","file":"%b","part":1,"patient":false}\n' % FILE.encode())
        self.assertTrue(self.queue.has_room(self.clock.seconds()))

    def test_downloader_that_never_acknowledges_leaves_a_bounded_record(self) -> None:
        self.patch(UploadQueue, "has_room", lambda queue, now: True)
        self.second.parts[3] = b"x"
        for _ in range(3 * MAX_QUEUED_REQUESTS):
            request = b'{"title":"#PIECE","file":"%b","part":3,"patient":false,"queue":true}\n' % FILE.encode()
            self.second.uploader.on_data(request)
        self.assertEqual(len(self.second.uploader._place.uploads), 2 * MAX_QUEUED_REQUESTS)

    def test_underused_uplink_does_not_decline(self) -> None:
        self.patch(UploadQueue, "has_room", lambda queue, now: True)
        self.patch(UploadQueue, "is_underused", lambda queue, now: True)
        self.assertTrue(self.successResultOf(self.ask(0, is_patient=True)) == self.piece)

    def test_busy_response_to_a_request_that_may_not_wait_counts_as_a_missing_part(self) -> None:
        asked = self.second.downloader.get(FILE, 0, 3, is_patient=True)
        self.second.downloader.on_data(b'{"title":"#GIVEN","bytes":0,"busy":true}\n')
        self.failureResultOf(asked, AskError)

    def test_link_that_ends_while_it_waits_leaves_no_timer(self) -> None:
        before = {*self.clock.getDelayedCalls()}
        self.ask()
        self.second.uploader.end()
        self.assertLessEqual({*self.clock.getDelayedCalls()}, before)


class PieceLinkOpeningTests(SynchronousTestCase):
    """Piece links that this peer opens."""

    def test_link_that_opens_as_its_caller_cancels_is_closed(self) -> None:
        """It must not occupy a slot at the uploader."""
        clock = Clock()
        links = PieceLinks(lambda call: None, clock)
        opening = links.open(FILE)
        link = links.on_handover(HandOver(1, FILE, give=False, is_ours=True), Wire())
        assert link is not None
        opening.cancel()
        self.failureResultOf(opening, CancelledError)
        clock.advance(0)
        self.assertTrue(link.has_ended)

    def test_link_that_is_not_opened_fails_its_caller_and_may_be_tried_again(self) -> None:
        clock, dials = Clock(), list[object]()
        links = PieceLinks(dials.append, clock)
        opening = links.open(FILE)
        self.failureResultOf(links.open(FILE), PeerAway)
        links.on_handover(HandOver(1, FILE, give=True, is_ours=True), None)
        self.assertNoResult(opening)
        links.on_handover(HandOver(2, FILE, give=False, is_ours=True), None)
        self.failureResultOf(opening, PeerAway)
        for _ in range(2):
            awaited = links.open(FILE, is_dialled=False)
            self.assertNoResult(awaited)
            clock.advance(OPEN_TIMEOUT)
            self.failureResultOf(awaited, PeerAway)
        self.assertEqual(len(dials), 1)

    def test_link_cannot_be_opened_while_the_log_has_failed(self) -> None:
        def run(call: object) -> None:
            raise LogError("The disk is full.")

        links = PieceLinks(run, Clock())
        self.failureResultOf(links.open(FILE), PeerAway)
        self.assertNoResult(links.open(FILE, is_dialled=False))

    def test_core_is_notified_of_an_upload_link_that_is_unused(self) -> None:
        clock, core = Clock(), Mock()
        links = PieceLinks(lambda call: call(core, clock.seconds()), clock)
        links.on_handover(HandOver(7, FILE, give=True, is_ours=False), Wire())
        clock.advance(UNUSED_TIMEOUT)
        core.set_unused.assert_called_once_with(7, True, UNUSED_TIMEOUT)


@skipUnless(HAS_ZSTD, "Zstandard is not installed")
class CompressedLinkTests(SynchronousTestCase):
    def request(self, gauge, upload_rate=0):
        pair, self.progress = Pair({0: b"text" * CHUNK_SIZE}, UploadLimit(Clock(), upload_rate)), []
        pair.downloader._gauge, pair.uploader._compress = gauge, lambda peer, content: succeed(compress(content))
        return pair, pair.downloader.get(FILE, 0, 4 * CHUNK_SIZE, self.progress.append, is_patient=False)

    def test_response_is_compressed_for_a_slow_line_or_an_upload_limit_and_progress_counts_content(self):
        for gauge, upload_rate, is_compressed in (
            (LineGauge(), 0, True),
            (LineGauge(is_fast=True), 0, False),
            (LineGauge(is_fast=True), 10_000, True),
            (None, 10**9, False),
        ):
            pair, asked = self.request(gauge, upload_rate)
            pair.exchange(3 if is_compressed else CHUNK_SIZE)
            self.assertEqual((self.successResultOf(asked), sum(self.progress)), (pair.parts[0], 4 * CHUNK_SIZE))
            self.assertEqual(pair.downloader._meter.received["g"].total < 1_000, is_compressed)

    def test_part_that_is_not_compressible_is_sent_as_it_is(self):
        pair, asked = self.request(LineGauge())
        pair.uploader._find = lambda file, part: pair.find(file, part)._replace(is_compressible=False)
        pair.exchange()
        self.assertEqual(self.successResultOf(asked), pair.parts[0])
        self.assertEqual(pair.downloader._meter.received["g"].total, 4 * CHUNK_SIZE)

    def test_invalid_chunk_closes_the_link(self):
        pair, asked = self.request(LineGauge())
        pair.downloader.on_data(b'{"title":"#GIVEN","bytes":900,"zstd":true}\n\0\0\0\4junk')
        self.failureResultOf(asked, PeerLost)
