"""Closing a log reader ends its own waits, and disturbs no other reader."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.node import internals_of
from twisted_p2p.testing import MemoryNetwork


class ReaderCloseTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()
        self.sender, self.node = self.network.node(), self.network.node()
        self.network.settle()
        self.reader = self.node.messages()

    def wait(self, reader, timeout=None):
        return Deferred.fromCoroutine(reader.next_batch(timeout))

    def test_close_ends_all_waits_of_the_reader(self):
        waits = [self.wait(self.reader, timeout) for timeout in (None, 5)]
        self.reader.close()
        self.reader.close()
        self.assertEqual([*map(self.successResultOf, waits)], [[], []])
        self.assertEqual(internals_of(self.node).readers.waiting, [])

    def test_close_does_not_wake_another_reader(self):
        other = self.wait(self.node.messages())
        before = [*internals_of(self.node).readers.waiting]
        self.wait(self.reader)
        self.reader.close()
        self.assertEqual(internals_of(self.node).readers.waiting, before)
        self.sender.broadcast(1)
        self.assertEqual([each.value for each in self.network.result(other)], [1])

    def test_cancelled_wait_raises_and_loses_nothing(self):
        wait = self.wait(self.reader)
        wait.cancel()
        self.failureResultOf(wait, CancelledError)
        self.sender.broadcast(1)
        self.assertEqual([each.value for each in self.network.result(self.reader.next_batch())], [1])

    def test_reader_can_be_closed_while_the_readers_are_being_woken(self):
        first = self.wait(self.node.messages()).addCallback(lambda _: self.reader.close())
        second = self.wait(self.reader)
        self.network.result(self.node.stopService())
        self.assertEqual([*map(self.successResultOf, (first, second))], [None, []])
