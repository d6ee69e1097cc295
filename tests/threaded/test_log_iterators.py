"""Tests for the iterators over the message log of the blocking API, with a fake node."""

from collections import deque

from tests.fakenode import THREAD_TIMEOUT, NetworkCase
from twisted_p2p.threaded.log_iterators import Messages, ThreadSafeReader


class LogIteratorTests(NetworkCase):
    def setUp(self) -> None:
        super().setUp()
        self.peer.start()
        self.reading = ThreadSafeReader(self.node_thread, lambda node: node.messages(0, False), None)

    def test_consumers_that_have_waited_for_the_same_batch_get_one_item_each(self) -> None:
        batches = [self.reading.next(), self.reading.next()]
        self.in_reactor(lambda: self.node.append_bundle("a", "b"))
        batches[0].result(THREAD_TIMEOUT)
        self.assertEqual([self.reading.next(batch).value for batch in batches], ["a", "b"])

    def test_progress_report_is_ignored_without_a_callback(self) -> None:
        self.in_reactor(lambda: self.node.append_bundle("a"))
        self.assertEqual(next(Messages(self.reading, deque(["report"]))).value, "a")
