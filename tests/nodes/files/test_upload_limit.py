"""Tests for the upload limit, on transfers with direct requests."""

import random
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN, Node
from twisted_p2p.net.files.file_traffic import DEBT_MAX, REPLY_WAIT_MAX, UploadLimit
from twisted_p2p.nodes.argument_checks import read_rate
from twisted_p2p.nodes.files.serving import BLOCK_SIZE
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.testing import MemoryNetwork


class LimitedTransferTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()

    def start(self, size: int, holder: Node | None = None, receiver: Node | None = None) -> Deferred[Any]:
        file = self.successResultOf((holder or self.ann).share(random.Random(size).randbytes(size)))
        return (receiver or self.bob).fetch(file)

    def assert_takes(self, fetches: list[Deferred[Any]], least: float, most: float) -> None:
        self.network.advance(least)
        self.assertFalse(all(each.called for each in fetches))
        self.network.advance(most - least)
        for each in fetches:
            self.successResultOf(each)

    def test_small_files_share_a_low_limit_without_timing_out(self) -> None:
        self.ann.set_upload_rate(2_000)
        self.assert_takes([self.start(30_000 + number) for number in range(4)], 75, 90)

    def test_transfer_survives_a_sudden_low_limit_and_ends_when_that_is_lifted(self) -> None:
        self.assert_takes([self.start(900_000)], 0, 2)  # The receiver now asks for the largest blocks.
        self.ann.set_upload_rate("4K")
        fetch = self.start(1_000_000)
        self.network.advance(70)
        self.assertNoResult(fetch)
        self.ann.set_upload_rate(None)
        self.network.advance(1)
        self.successResultOf(fetch)

    def test_group_shares_the_limit_of_its_peer_unless_it_has_its_own(self) -> None:
        groups = [node.group("docs") for node in (self.ann, self.bob)]
        for group in groups:
            group.startService()
            group.join_network()
            self.network.advance(10)
        self.ann.set_upload_rate(40_000)
        self.assert_takes([self.start(150_000), self.start(150_000, *groups)], 9, 12)
        other = self.ann.group("video", config=attrs.evolve(LAN, pieces_rate=5_000))
        self.assertEqual(internals_of(other).upload_limit.rate, 5_000)


class UploadLimitTests(SynchronousTestCase):
    def test_credit_for_late_replies_is_bounded(self) -> None:
        clock = Clock()
        limit = UploadLimit(clock, 1_000)
        replies = [Deferred.fromCoroutine(limit.admit(BLOCK_SIZE)) for _ in range(20)]
        clock.pump([0.5] * round(3 * REPLY_WAIT_MAX))
        self.assertApproximates(sum(map(self.successResultOf, replies)), DEBT_MAX / BLOCK_SIZE, 2)

    def test_cancelled_reply_leaves_no_timer(self) -> None:
        clock = Clock()
        reply = Deferred.fromCoroutine(UploadLimit(clock, 1_000).admit(BLOCK_SIZE))
        reply.cancel()
        self.failureResultOf(reply)
        self.assertEqual(clock.getDelayedCalls(), [])

    def test_rates_are_read_as_people_type_them(self) -> None:
        for rate, texts in {
            0: (0, None, "0", "unlimited", "Off"),
            512_000: (512_000, 512e3, "512000", "500K", "500k", " 500 kB/s", "500KiB", "500KBps"),
            3 << 19: ("1.5M", "1.5 MB/s"),
            250_000: ("2Mbit", "2 Mbit/s", "2Mbps", "2000kbit"),
        }.items():
            self.assertEqual({read_rate(text) for text in texts}, {rate})
        for wrong in ("", "fast", "-1", -1, 500, "500", "2Mb/s", "1,5M", float("nan"), float("inf"), "9999G"):
            self.assertRaises(ValueError, read_rate, wrong)
        self.assertRaises(TypeError, read_rate, True)
