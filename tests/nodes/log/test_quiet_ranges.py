"""The expiry of entries that a reader has passed over is no loss to that reader."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN
from twisted_p2p.core.queries import stored_quiet_ranges
from twisted_p2p.nodes import quiet_ranges
from twisted_p2p.testing import MemoryNetwork


class QuietTopicTests(SynchronousTestCase):
    """The consumer has read two orders. Messages that it does not want have followed."""

    def setUp(self):
        self.network = MemoryNetwork(config=attrs.evolve(LAN, retention_age=30.0))
        self.shop, self.consumer = self.network.node(), self.network.node()
        self.orders = []
        self.consumer.subscribe("orders", self.orders.append, after=0)
        self.network.settle()
        self.send(self.shop, "orders", "orders", "refunds")
        self.send(self.consumer, "orders")
        self.send(self.shop, "status")

    def send(self, sender, *topics):
        for topic in topics:
            sender.broadcast(1, topic)
            self.network.advance(1)

    def gaps_after_restart(self, pattern="orders", order=-1, own=False, is_killed=False):
        if is_killed:
            self.network.advance(quiet_ranges.STORE_DELAY)
            self.network.kill(self.consumer)
        else:
            self.network.result(self.consumer.stopService())
        self.consumer, gaps, cursor = self.network.restart(self.consumer), [], self.orders[order].cursor
        self.network.advance(100)
        self.assertGreater(self.consumer.shell.core.log.first, self.orders[-1].cursor >> 20)
        self.consumer.subscribe(pattern, lambda _: None, after=cursor, own=own, on_gap=gaps.append)
        self.network.advance(1)
        return len(gaps)

    def test_no_gap_after_a_stop(self):
        self.assertEqual(self.gaps_after_restart(), 0)

    def test_no_gap_after_a_kill(self):
        self.assertEqual(self.gaps_after_restart(is_killed=True), 0)

    def test_reader_with_a_wider_pattern_gets_a_gap(self):
        self.assertEqual(self.gaps_after_restart(["orders", "refunds"]), 1)

    def test_reader_of_own_messages_gets_a_gap(self):
        self.assertEqual(self.gaps_after_restart(own=True), 1)

    def test_reader_that_has_not_stored_the_last_order_gets_a_gap(self):
        self.assertEqual(self.gaps_after_restart(order=0), 1)

    def test_only_the_latest_filters_are_stored(self):
        self.patch(quiet_ranges, "MAX_FILTERS", 2)
        self.network.advance(quiet_ranges.STORE_DELAY)
        for topic in "abc":
            self.consumer.subscribe(topic, lambda _: None, after=0)
        self.send(self.shop, "status")
        self.network.result(self.consumer.stopService())
        self.assertEqual(len(stored_quiet_ranges(self.network.restart(self.consumer).shell.core)), 2 * 2)
