"""Tests for passing calls to another thread. The test plays that thread, by running the wake-ups."""

import contextlib
import itertools
from collections import deque
from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from tests.threaded.test_signal_stop import interrupt
from twisted_p2p.threaded.call_queue import CallQueue


def press_ctrl_c() -> None:
    raise KeyboardInterrupt


class CallQueueTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.wake_ups = deque[Callable[[], None]]()
        self.queue, self.called = CallQueue(self.wake_ups.append), list[object]()

    def wake(self) -> None:
        while self.wake_ups:
            self.wake_ups.popleft()()

    def test_waiting_calls_share_one_wake_up_and_run_in_order(self) -> None:
        for _ in range(2):
            for number in range(3):
                self.queue.put(self.called.append, number)
            self.assertEqual(len(self.wake_ups), 1)
            self.wake()
        self.assertEqual(self.called, [0, 1, 2] * 2)

    def test_call_that_is_queued_during_a_batch_waits_for_the_next(self) -> None:
        self.queue.put(self.queue.put, self.called.append, 1)
        self.wake_ups.popleft()()
        self.assertEqual(self.called, [])
        self.wake()
        self.assertEqual(self.called, [1])

    def test_exception_of_a_call_propagates_and_the_other_calls_still_run(self) -> None:
        self.queue.put(press_ctrl_c)
        self.queue.put(self.called.append, 1)
        self.assertRaises(KeyboardInterrupt, self.wake)
        self.wake()
        self.assertEqual(self.called, [1])

    def test_wake_up_that_arrives_before_put_returns_does_not_count_for_the_next_call(self) -> None:
        queue = CallQueue(lambda run: run())
        for number in range(3):
            queue.put(self.called.append, number)
        self.assertEqual(self.called, [0, 1, 2])

    def test_signal_handler_gets_its_call_run_wherever_it_interrupts_put(self) -> None:
        def call_and_raise() -> None:
            self.queue.put(self.called.append, "handler")
            self.wake()
            self.assertEqual(self.called[-1], "handler")
            raise KeyboardInterrupt

        for line in itertools.count():
            with contextlib.suppress(KeyboardInterrupt):
                if not interrupt(lambda: self.queue.put(bool), ("put",), line, call_and_raise):
                    break
            self.queue.put(self.called.append, line)
            self.wake()
            self.assertEqual(self.called[-1], line)
        self.assertGreater(line, 3)
