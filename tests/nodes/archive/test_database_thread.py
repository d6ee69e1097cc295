"""Tests the thread that runs the blocking database calls."""

import threading

from twisted.trial.unittest import SynchronousTestCase

from tests.net.joining.test_resolver import WAIT, Reactor
from twisted_p2p.nodes.archive.database_thread import DatabaseWorker


class DatabaseWorkerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = Reactor()
        self.worker = DatabaseWorker(self.reactor)
        self.addCleanup(self.worker.stop)
        called = self.worker.call(threading.current_thread)
        self.reactor.make_call()
        self.thread = self.successResultOf(called)

    def assert_thread_ends(self) -> None:
        self.thread.join(WAIT)
        self.assertFalse(self.thread.is_alive())

    def test_results_and_errors_reach_the_reactor_in_order(self) -> None:
        failed, called = self.worker.call(lambda: 1 / 0), self.worker.call(lambda: 7)
        self.reactor.make_call()
        self.failureResultOf(failed, ZeroDivisionError)
        self.assertNoResult(called)
        self.reactor.make_call()
        self.assertEqual(self.successResultOf(called), 7)

    def test_thread_cannot_block_the_exit_and_ends_when_it_is_stopped(self) -> None:
        self.assertTrue(self.thread.daemon)
        self.worker.stop()
        self.assert_thread_ends()

    def test_stop_discards_the_running_call_and_the_queued_ones(self) -> None:
        is_queued, ran = threading.Event(), list[bool]()
        self.worker.call(lambda: (is_queued.wait(WAIT), self.worker.stop()))
        self.worker.call(lambda: ran.append(True))
        is_queued.set()
        self.assert_thread_ends()
        self.assertEqual((ran, self.reactor.handed_over.empty()), ([], True))
