"""Tests that small lines overtake a large write, on a link and in a trunk, and that the receiver restores all lines."""

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Transport
from tests.net.test_link import Recorder
from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.trunks.pool import TrunkPool
from twisted_p2p.core.trunks.trunk import HEADER, Channel
from twisted_p2p.core.wire import INSERTION_MARK, LINE_MAX, PROGRESS_BYTES, SMALL_LINE_BYTES, bundle_line, lane_of
from twisted_p2p.net.adaptive_buffers import MIN_SLICE_SIZE
from twisted_p2p.net.groups import ChannelTransport, attach_trunk
from twisted_p2p.net.link import LineSplitter, LinkProtocol

LARGE = 10 * MIN_SLICE_SIZE


def bundle(origin: str, size: int = 10, seq: int = 1) -> bytes:
    return bundle_line(origin * 64, 1, seq, "0" * 128, b"-" * size)


def frame(title: str, size: int = 1) -> bytes:
    return b'{"title":"#%b","n":%b}' % (title.encode(), b"1" + b" " * (size - 1))


class SlowTransport(Transport):
    """Is full after each write."""

    def write(self, data: bytes) -> None:
        super().write(data)
        if self.producer is not None:
            self.producer.pauseProducing()


class SlowLinkCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.service, self.transport = Recorder(LINE_MAX), SlowTransport()
        self.link = LinkProtocol(self.service, None)
        self.link.makeConnection(self.transport)
        self.link.buffer.slice_size = MIN_SLICE_SIZE

    def drain(self) -> bytes:
        data = b""
        while part := self.transport.take():
            data += part
            self.link.resumeProducing()
        return data


class LinkTests(SlowLinkCase):
    def arrivals(self, *lines: bytes) -> list[int]:
        """Write each line in its own turn, and return their indexes in the order of arrival."""
        for line in lines:
            self.link.write([line])
        return [lines.index(line) for line in LineSplitter(LINE_MAX).feed(self.drain())]

    def test_request_waits_for_one_slice(self) -> None:
        self.link.write([bundle("a", LARGE)])
        self.link.write([frame("ASK")])
        self.assertEqual(self.transport.value()[MIN_SLICE_SIZE:], INSERTION_MARK + frame("ASK") + b"\n")

    def test_small_lines_of_other_lanes_overtake(self) -> None:
        small = bundle("b"), frame("ASK"), frame("ANSWER"), frame("LETTER"), frame("PONG")
        self.assertEqual(self.arrivals(bundle("a", LARGE), *small), [1, 2, 3, 4, 5, 0])

    def test_bundles_of_one_origin_keep_their_order(self) -> None:
        lines = bundle("a", LARGE), bundle("a", seq=2), bundle("b", SMALL_LINE_BYTES), bundle("b", seq=2)
        self.assertEqual(self.arrivals(*lines), [0, 1, 2, 3])

    def test_requests_keep_their_order_but_responses_need_not(self) -> None:
        lines = frame("ASK", LARGE), frame("ANSWER", LARGE), frame("ASK"), frame("CANCEL"), frame("ANSWER")
        self.assertEqual(self.arrivals(*lines), [4, 0, 1, 2, 3])

    def test_ping_stays_behind_earlier_bundles(self) -> None:
        """Its PONG confirms them to a peer that is leaving."""
        self.assertEqual(self.arrivals(bundle("a", LARGE), frame("PING"), bundle("b")), [2, 0, 1])

    def test_bundle_stays_behind_a_control_frame(self) -> None:
        self.assertEqual(self.arrivals(frame("ANSWER", LARGE), frame("POSITIONS"), bundle("b")), [0, 1, 2])

    def test_line_that_is_written_in_response_to_congestion_keeps_its_place(self) -> None:
        """A timer writes the end of a burst outside any turn, so the core runs during that write."""
        lines = bundle("a", LARGE), bundle("a", seq=2)
        self.service.on_congested = lambda link: link.write([lines[1]])
        self.link.write([lines[0]])
        self.assertTrue(LineSplitter(LINE_MAX).feed(self.drain()) == [*lines])

    def test_older_peer_gets_no_inserted_line(self) -> None:
        self.service.is_current = False
        self.link.write([bundle("a", LARGE)])
        self.link.write([frame("ASK")])
        self.assertEqual(self.drain(), bundle("a", LARGE) + b"\n" + frame("ASK") + b"\n")

    def test_link_is_congested_until_its_last_slice_has_drained(self) -> None:
        self.link.write([bundle("a", LARGE)])
        self.link.resumeProducing()
        self.assertEqual(self.service.events, ["made", "congested"])
        self.drain()
        self.assertEqual(self.service.events, ["made", "congested", "drained"])

    def test_closing_link_sends_all_queued_lines(self) -> None:
        self.link.write([bundle("a", LARGE)])
        self.link.write([frame("BYE")])
        self.link.hang_up(abort=False)
        self.assertEqual(self.transport.take(), bundle("a", LARGE) + b"\n" + frame("BYE") + b"\n")

    @given(
        st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from([1, 5_000, 30_000]), st.booleans()), max_size=12),
        st.integers(500, 20_000),
    )
    @example([("a", 30_000, False), ("a", 30_000, False), ("b", 5_000, False), ("a", 1, True), ("c", 1, False)], 777)
    def test_every_line_arrives_once_and_in_the_order_of_its_lane(self, writes, read_size) -> None:
        self.setUp()
        lines = [bundle(origin, size, seq) for seq, (origin, size, _) in enumerate(writes, 1)]
        for line, (_, _, drains) in zip(lines, writes, strict=True):
            self.link.write([line])
            if drains:
                self.link.resumeProducing()
        data, splitter = self.drain(), LineSplitter(LINE_MAX)
        arrived = [line for at in range(0, len(data), read_size) for line in splitter.feed(data[at : at + read_size])]
        self.assertTrue(sorted(arrived, key=lane_of) == sorted(lines, key=lane_of))


class BurstTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.service, self.transport = Recorder(LINE_MAX), Transport()
        self.link = LinkProtocol(self.service, None)
        self.link.makeConnection(self.transport)
        self.lines = [bundle("a", 20_000, seq) for seq in range(1, 10)]
        self.link.write(self.lines[:1], is_own=True)

    def written(self) -> int:
        """Check the order of the bundles that were written, and return their number."""
        lines = [line for line in self.transport.value().splitlines() if line != frame("PING")]
        self.assertTrue(lines == self.lines[: len(lines)])
        return len(lines)

    def test_first_bundle_never_waits_and_the_next_ones_wait_while_more_follow(self) -> None:
        self.link.write(self.lines[1:2], is_own=True)
        self.link.write(self.lines[2:3], is_own=True)
        self.assertEqual(self.written(), 1)
        self.service.clock.advance(0)
        self.assertEqual((self.written(), self.service.clock.getDelayedCalls()), (3, []))

    def test_bundle_after_a_pause_and_forwarded_bundle_never_wait(self) -> None:
        self.link.write(self.lines[1:2], is_own=False)
        self.assertEqual(self.written(), 2)
        self.service.clock.advance(0.02)
        self.link.write(self.lines[2:3], is_own=True)
        self.assertEqual(self.written(), 3)

    def test_at_most_two_slices_wait(self) -> None:
        for number, line in enumerate(self.lines[1:], 2):
            self.link.write([line], is_own=True)
            self.assertLessEqual((number - self.written()) * len(line), 2 * self.link.buffer.slice_size)

    def test_other_line_and_closing_end_the_wait(self) -> None:
        self.link.write(self.lines[1:2], is_own=True)
        self.link.write([frame("PING")], is_own=True)
        self.assertTrue(self.transport.value().endswith(self.lines[1] + b"\n" + frame("PING") + b"\n"))
        self.link.write(self.lines[2:3], is_own=True)
        self.link.hang_up(abort=False)
        self.assertEqual(self.written(), 3)

    def test_lost_connection_leaves_no_timer(self) -> None:
        self.link.write(self.lines[1:2], is_own=True)
        self.link.connectionLost()
        self.assertEqual(self.service.clock.getDelayedCalls(), [])


class TrunkTests(SlowLinkCase):
    def setUp(self) -> None:
        super().setUp()
        pool = TrunkPool(Clock(), "a", print, lambda _: True)
        trunk = attach_trunk(pool, HandOver(1, "b", False, True, True, False), self.link)
        self.drain()
        self.groups = [LinkProtocol(Recorder(LINE_MAX), None) for _ in range(3)]
        for number, link in enumerate(self.groups):
            trunk.channels[number] = Channel(trunk, number)
            ChannelTransport(trunk.channels[number]).connect_protocol(link)

    def turns(self) -> list[int]:
        """Drain the trunk, and return the channel of each frame."""
        data, channels = self.drain(), []
        while data:
            _, number, size = HEADER.unpack_from(data)
            self.assertLess(size, 2 * MIN_SLICE_SIZE)
            channels.append(number)
            data = data[HEADER.size + size :]
        return channels

    def test_busy_groups_take_turns_and_a_quiet_one_sends_at_once(self) -> None:
        for link in self.groups[:2]:
            link.write([bundle("a", 4 * MIN_SLICE_SIZE)])
        self.groups[2].write([bundle("a")])
        self.assertEqual(self.turns(), [0, 1, 2, 0, 1, 0, 1, 0, 1])


class InsertedLineTests(SlowLinkCase):
    def test_inserted_lines_may_be_split_at_any_byte(self) -> None:
        data = b"on\x1e\nfirst\n\x1e\nsecond\ne\x1e\x1e\nthird\n\n\x1e\nfourth\ntwo\n"
        for size in range(1, len(data) + 1):
            splitter = LineSplitter(8)
            lines = [line for at in range(0, len(data), size) for line in splitter.feed(data[at : at + size])]
            self.assertEqual(lines, [b"first", b"second", b"third", b"one\x1e", b"fourth", b"two"])

    def test_empty_read_does_not_break_a_mark(self) -> None:
        splitter = LineSplitter(8)
        self.assertEqual([*map(splitter.feed, [b"a\x1e", b"", b"\none\n"])], [[], [], [b"one"]])

    def test_long_inserted_line_is_refused(self) -> None:
        self.link.dataReceived(b"one\ntw" + INSERTION_MARK + b"x" * (SMALL_LINE_BYTES + 1) + b"\no\n")
        self.assertEqual(self.service.events, ["made", [b"one"], "too long"])

    def test_mark_inside_an_inserted_line_is_refused(self) -> None:
        """Endless marks would take CPU time without completing a line, so no rate limit would apply."""
        self.link.dataReceived(b"one\n" + INSERTION_MARK * 2 + b"two\n")
        self.assertEqual(self.service.events, ["made", [b"one"], "too long"])

    def test_interrupted_line_still_reports_its_progress(self) -> None:
        """The core limits the memory of incomplete lines by these reports."""
        self.service.open = True
        self.link.dataReceived(b"x" * PROGRESS_BYTES + INSERTION_MARK + b"one\n")
        self.assertEqual(self.service.events, ["made", [b"one"], PROGRESS_BYTES])
