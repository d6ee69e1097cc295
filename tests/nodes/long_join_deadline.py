"""A join with history succeeds within its timeout, although the oldest member does not respond."""

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p import LAN, History, JoinError
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.threaded.joining import JoinTracker

TIMEOUT = 4.0


class JoinDeadlineTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork(1, config=LAN, latency=(0.05, 0.06))
        self.oldest = self.network.node()
        self.first = self.network.node()
        self.network.settle()
        self.oldest.broadcast("early")
        self.network.advance(70)
        self.young = self.network.node()
        self.network.settle()
        self.network.result(self.first.stopService())
        self.events = logged(self)

    def start_behind_firewall(self):
        node = self.network.node(history=History(), join=[self.young])
        self.network.partition([self.oldest], [node])
        return node

    def assert_joins_just_in_time(self, joined, timeout=TIMEOUT):
        self.network.advance(timeout - 1)
        self.assertNoResult(joined)
        self.network.result(joined, 1)
        self.assertIn("history may be incomplete", "".join(texts(self.events)))

    def test_node_joins_with_a_warning(self):
        self.assert_joins_just_in_time(self.start_behind_firewall().join_network(*self.young.address, TIMEOUT))

    def test_blocking_api_joins_with_a_warning(self):
        joins = JoinTracker(self.start_behind_firewall(), self.network.world)
        self.assert_joins_just_in_time(joins.join([self.young.address], TIMEOUT))

    def test_group_joins_with_a_warning(self):
        def join(node, **options):
            group = node.group("room", **options)
            group.startService()
            return group, group.join_network()

        new, first = self.network.node(), self.network.node()
        self.network.settle()
        group, joined = join(self.oldest)
        self.network.result(joined)
        self.network.result(join(first)[1])
        group.broadcast("early")
        self.network.advance(70)
        self.network.result(join(self.young)[1])
        self.network.result(first.stopService())
        self.network.advance(5)
        self.network.partition([self.oldest], [new])
        group, _ = join(new, history=History())
        # The group may dial the oldest member first, which takes longer than the search.
        self.assertTrue(self.network.world.run_until(lambda: group.shell.core.turn.counts["elders_asked"], 30))
        self.assert_joins_just_in_time(group.join_network(timeout=2), 2)

    def test_call_that_has_failed_does_not_shorten_the_next_search(self):
        node = self.start_behind_firewall()
        with self.assertRaises(JoinError):
            self.network.result(node.join_network(*self.young.address, 0.6))
        self.assert_joins_just_in_time(node.join_network(*self.young.address, TIMEOUT))

    def test_cancelled_call_does_not_shorten_the_next_search(self):
        node = self.start_behind_firewall()
        cancelled = node.join_network(*self.young.address, 1)
        cancelled.cancel()
        self.failureResultOf(cancelled)
        self.assert_joins_just_in_time(node.join_network(*self.young.address, TIMEOUT))
