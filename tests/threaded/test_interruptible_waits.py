"""Tests for blocking waits that signal handlers can interrupt."""

import concurrent.futures
import queue
import signal
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.threaded import interruptible_waits
from twisted_p2p.threaded.interruptible_waits import Future, acquire, next_of

TIMEOUT = 20.0  # seconds to wait for an event, so that a hang fails the test


class TooLong(Exception):
    """The exception that the signal handler raises."""


class InterruptibleWaitTests(SynchronousTestCase):
    """These tests use real threads, and send signals to their own process."""

    def test_all_waiting_and_later_threads_get_the_result_or_exception(self) -> None:
        given, failed = Future[int](), Future[int]()
        with ThreadPoolExecutor(8) as threads:
            waiting = [threads.submit(future.result, TIMEOUT) for future in (given, failed) * 4]
            given.set_result(1)
            failed.set_exception(TooLong())
            found = [each.exception() or each.result() for each in waiting]
        self.assertEqual([type(each) for each in found], [int, TooLong] * 4)
        self.assertEqual(given.result(), 1)
        self.assertRaises(TooLong, failed.result)

    def test_done_callback_can_read_the_result_while_another_thread_waits(self) -> None:
        with ThreadPoolExecutor(2) as threads:
            for end in (lambda future: future.set_result(1), lambda future: future.set_exception(TooLong())):
                future, found = Future[int](), list[object]()
                future.add_done_callback(lambda done, found=found: found.append(done.exception() or done.result(0)))
                waiting = threads.submit(future.result, TIMEOUT)
                threads.submit(end, future).result(TIMEOUT)
                self.assertIs(waiting.exception(TIMEOUT) or waiting.result(), found[0])

    def test_cancel_wakes_waiting_threads(self) -> None:
        future = Future[int]()
        with ThreadPoolExecutor(1) as threads:
            waiting = threads.submit(future.result, TIMEOUT)
            self.assertTrue(future.cancel())
            self.assertIsInstance(waiting.exception(TIMEOUT / 2), concurrent.futures.CancelledError)
        self.assertTrue(future.cancel())

    def test_timed_out_wait_leaves_no_lock_behind(self) -> None:
        future, lock = Future[int](), threading.Lock()
        for _ in range(3):
            self.assertRaises(concurrent.futures.TimeoutError, future.result, 0.001)
        self.assertEqual(future._gates, [])
        self.assertTrue(acquire(lock))
        self.assertFalse(acquire(lock, 0.001))
        future.set_result(1)
        self.assertEqual(future.result(0), 1)

    @posix_only("Windows delivers signals only to the main thread")
    def test_signal_handler_interrupts_each_wait_even_if_another_thread_gets_the_signal(self) -> None:

        def ring(*_: object) -> None:
            raise TooLong

        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, ring))
        lock, items, future = threading.Lock(), queue.SimpleQueue[int](), Future[int]()
        lock.acquire()
        waits: list[tuple[Callable[[], object], Callable[[], object]]] = [
            (lambda: acquire(lock), lock.release),
            (lambda: next_of(items), lambda: items.put(1)),
            (future.result, lambda: future.set_result(1)),
        ]
        for wait, give_up in waits:
            late = list[bool]()
            rescue = threading.Timer(TIMEOUT, lambda give_up=give_up, late=late: (late.append(True), give_up()))
            rescue.start()
            with self.assertRaises(TooLong):
                threading.Thread(target=self._ring, args=[threading.get_ident()]).start()
                wait()
            rescue.cancel()
            self.assertEqual(late, [])

    def _ring(self, waiting: int) -> None:
        """Send a signal to the calling thread, as soon as the thread `waiting` is blocked."""
        while sys._current_frames()[waiting].f_globals is not vars(interruptible_waits):
            pass
        signal.pthread_kill(threading.get_ident(), signal.SIGALRM)
