"""Tests the thread that runs the blocking database calls."""

import threading

from twisted.trial.unittest import SynchronousTestCase

from tests.net.joining.test_resolver import WAIT, Reactor
from twisted_p2p.nodes.archive.database_thread import DatabaseWorker


class DatabaseWorkerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = Reactor()
        self.closed = threading.Event()
        self.worker = DatabaseWorker(self.reactor, self.closed.set)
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

    def test_stop_closes_an_idle_database_at_once(self) -> None:
        self.worker.stop()
        self.assertTrue(self.closed.is_set())

    def test_stop_closes_a_busy_database_after_the_running_call(self) -> None:
        began, may_end = threading.Event(), threading.Event()
        self.worker.call(lambda: (began.set(), may_end.wait(WAIT)))
        self.assertTrue(began.wait(WAIT))
        self.worker.stop()
        self.assertFalse(self.closed.is_set())
        may_end.set()
        self.assertTrue(self.closed.wait(WAIT))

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
