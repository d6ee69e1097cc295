"""`when_complete` beside a peer without a data directory that keeps crashing, and returns with a new id each time."""

from twisted.internet.task import LoopingCall
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.testing import MemoryNetwork


class CrashingPeerTests(SynchronousTestCase):
    def setUp(self):
        self.network = network = MemoryNetwork(2, latency=(0.02, 0.03))
        self.hub, self.writer, self.reader, self.crashing = (network.node() for _ in range(4))
        network.settle()
        self.loop = LoopingCall(self.crash)
        self.loop.clock = network.clock(self.hub)
        self.loop.start(5)
        network.advance(15)

    def crash(self):
        self.network.kill(self.crashing)
        self.network.clock(self.hub).callLater(1, lambda: setattr(self, "crashing", self.network.node()))

    def write_unnoticed(self):
        """Write a key that a newcomer can get only from a round, and return the newcomer's copy."""
        self.network.result(self.writer.dictionary("d").set("key", 1))
        self.network.advance(1)
        self.newcomer = self.network.node()
        self.network.result(self.newcomer.when_ready())
        self.network.advance(2)
        copy = self.newcomer.dictionary("d")
        self.assertEqual(dict(copy), {})
        return copy

    def test_call_succeeds_with_the_state_of_every_healthy_member(self):
        copy = self.write_unnoticed()
        self.network.result(copy.when_complete(30))
        self.assertEqual(dict(copy), {"key": 1})
        self.assertFalse({self.hub.peer, self.writer.peer} & {*copy.skipped})

    def test_success_means_that_a_member_of_the_call_is_merged_or_listed_as_skipped(self):
        """The writer has the only copy, and is suspended for less or more than the time that detects a failure."""
        outcomes = set()
        for seconds in 2, 4, 8, 12, 16, 60:
            self.setUp()
            self.writer.dictionary("d")
            self.network.advance(1)
            self.writer.dictionary("d")["key"] = 1
            self.network.freeze(self.writer)  # before the write is broadcast
            self.network.clock(self.hub).callLater(seconds, self.network.thaw, self.writer)
            copy = self.reader.dictionary("d")
            self.network.result(copy.when_complete(50))
            self.assertTrue("key" in copy or self.writer.peer in copy.skipped, seconds)
            outcomes.add("key" in copy)
        self.assertEqual(outcomes, {True, False})

    def test_call_outlasts_a_failure_of_the_own_connection(self):
        self.loop.stop()  # New peers would bridge the partition.
        self.network.advance(20)
        copy = self.write_unnoticed()
        self.network.partition([self.newcomer], [self.hub, self.writer, self.reader, self.crashing])
        self.network.clock(self.hub).callLater(14, self.network.heal)
        self.network.result(copy.when_complete(60))
        self.assertEqual(dict(copy), {"key": 1})
