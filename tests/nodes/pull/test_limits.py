"""The limits of the puller: reply decoding, the request budget, and the source table."""

import json
import random
import zlib
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.pull.jobs import BadReply, PullJob
from twisted_p2p.nodes.pull.source_client import (
    BULK_MAX,
    BYTES_MAX,
    DEPTH_MAX,
    REQUESTS_MAX,
    Count,
    RequestBudget,
    decode,
    decompress,
    is_deeper_than,
)
from twisted_p2p.nodes.pull.source_ranking import PAGE_FIRST, PAGE_MAX, PENALTY_MAX, RECORDS_MAX, SourceTable

BULK, LOOKUP = PullJob("f", "bulk", "t"), PullJob("f", "look-up", "t", is_lookup=True)
TEXTS = st.text('[]{}"\\a', max_size=6)
VALUES = st.recursive(TEXTS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3))


def depth_of(value: Any) -> int:
    if isinstance(value, str):
        return 0
    return 1 + max(map(depth_of, value.values() if isinstance(value, dict) else value), default=0)


class ReplyTests(SynchronousTestCase):
    @given(VALUES, st.integers(0, 4))
    @example({'\\"[': ["[{\\", "{["]}, 2)
    @example(["]}", '\\"]', [[]]], 2)
    def test_depth_ignores_brackets_and_escapes_in_strings(self, value: Any, limit: int) -> None:
        """The check agrees with the depth of the decoded value."""
        self.assertEqual(is_deeper_than(json.dumps(value).encode(), limit), depth_of(value) > limit)

    def test_reply_outside_the_limits_is_rejected(self) -> None:
        """Size, nesting, range and encoding are all checked."""
        deep = b"[" * (DEPTH_MAX + 1) + b"]" * (DEPTH_MAX + 1)
        for data, reply_type in ((b" " * 2**20 + b"1", Any), (deep, Any), (b"%d" % 2**53, Count), (b'"\xff"', str)):
            self.assertRaises(BadReply, decode, data, reply_type)
        self.assertEqual(decode(b"%d" % (2**53 - 1), Count), 2**53 - 1)

    def test_compression_bomb_and_truncated_stream_are_rejected(self) -> None:
        """Data of exactly the limit passes."""
        packed = zlib.compress(bytes(1_000))
        self.assertEqual(decompress(packed, 1_000), bytes(1_000))
        for data, limit in ((packed, 999), (packed[:-2], 1_000), (b"nothing", 1_000)):
            self.assertRaises(BadReply, decompress, data, limit)


class BudgetTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.budget = RequestBudget()

    def test_lookups_pass_stalled_bulk_requests(self) -> None:
        """Both together stay within the limit per peer."""
        bulk = [self.budget.reserve("a", BULK, 1) for _ in range(60)]
        lookups = [self.budget.reserve("a", LOOKUP, 1) for _ in range(60)]
        counts = [sum(slot.is_open for slot in slots) for slots in (bulk, lookups)]
        self.assertEqual(counts, [BULK_MAX, REQUESTS_MAX - BULK_MAX])

    def test_serial_topic_has_one_open_request_per_peer(self) -> None:
        """The next one starts when the first ends."""
        serial = PullJob("f", "serial", "t", is_serial=True)
        slots = [self.budget.reserve(peer, serial, 1) for peer in "aab"]
        self.assertEqual([slot.is_open for slot in slots], [True, False, True])
        self.budget.release(slots[0])
        self.successResultOf(slots[1].granted)

    def test_byte_limit_admits_the_smallest_reply_first(self) -> None:
        """A withdrawn request leaves nothing behind."""
        sizes = BYTES_MAX, BYTES_MAX, 1, 2
        full, large, withdrawn, small = (self.budget.reserve(str(n), BULK, size) for n, size in enumerate(sizes))
        self.budget.release(withdrawn)
        self.budget.release(full)
        self.assertEqual((large.is_open, withdrawn.is_open, small.is_open), (False, False, True))
        self.budget.release(small)
        self.successResultOf(large.granted)

    def test_thousands_of_requests_that_fail_at_once_do_not_recurse(self) -> None:
        """That happens when the peer has left."""
        blocking = self.budget.reserve("b", BULK, BYTES_MAX)
        slots = [self.budget.reserve("a", BULK, 1) for _ in range(2_000)]
        for slot in slots:
            slot.granted.addCallback(lambda _, slot=slot: self.budget.release(slot))
        self.budget.release(blocking)
        for slot in slots:
            self.successResultOf(slot.granted)


class SourceTableTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.table = SourceTable(self.clock, random.Random(0))

    def test_penalised_source_is_last_until_it_delivers_or_the_penalty_ends(self) -> None:
        """Other features are not affected."""
        for peer in "ab" * 20:
            self.table.penalise("f", peer)
        self.table.promote("f", "b")
        self.assertEqual((self.table.rank("f", "abc"), self.table.rank("g", "abc")), ([*"bca"], [*"abc"]))
        self.clock.advance(1.25 * PENALTY_MAX)
        self.assertEqual(self.table.rank("f", "abc"), [*"abc"])

    def test_table_is_bounded(self) -> None:
        """The least recently used source is forgotten."""
        for number in range(RECORDS_MAX + 1):
            self.table.promote("f", str(number))
        self.assertEqual(self.table.proven("f"), [str(number) for number in range(RECORDS_MAX, 0, -1)])

    def test_page_size_follows_bandwidth_and_not_latency(self) -> None:
        """A page takes about two seconds, or longer on a link with a long round trip."""
        for latency, rate, expected in ((0.01, 1e7, PAGE_MAX), (0, 4_000, 8_000), (3, 1e7, PAGE_MAX)):
            peer = f"{latency} {rate}"
            self.table.on_reply("f", peer, 100, latency)
            self.assertEqual(self.table.page_size("f", peer), PAGE_FIRST)
            for _ in range(10):
                size = self.table.page_size("f", peer)
                self.table.on_reply("f", peer, size, latency + size / rate)
            self.assertAlmostEqual(self.table.page_size("f", peer), expected, delta=1)
