"""Tests for awaiting calls that run in other threads."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.threaded.asyncio_bridge import LoopResult, PendingCall, follow, in_loop, in_thread, outcome

TIMEOUT = 20.0  # seconds to wait for a thread, so that a hang fails the test


class AwaitingTests(SynchronousTestCase):
    """Awaiting a cancellable call that runs in another thread."""

    def setUp(self) -> None:
        self.future: Future[str] = Future()
        self.future.set_running_or_notify_cancel()
        self.cancelled: list[bool] = []
        self.reports: list[int] = []

    def begin(self, report: Callable[[int], object] = lambda _: None) -> PendingCall[str]:
        """Start a call that reports its progress three times and then finishes."""

        def run() -> None:
            for number in range(3):
                report(number)
            self.future.set_result("done")

        threading.Thread(target=run, daemon=True).start()
        return self.future, lambda: self.cancelled.append(True)

    def wait(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Run a coroutine in a new event loop, and return its result."""
        return asyncio.run(asyncio.wait_for(coroutine, TIMEOUT))

    def test_follow_reports_progress_before_the_result(self) -> None:
        """The progress callback may be a function, a coroutine function or None."""

        async def slowly(number: int) -> None:
            await asyncio.sleep(0)
            self.reports.append(number)

        for progress in (lambda number: self.reports.append(number), slowly, None):
            self.setUp()
            self.assertEqual(self.wait(follow(self.begin, progress)), "done")
            self.assertEqual((self.reports, self.cancelled), ([0, 1, 2] if progress else [], []))

    def test_exception_in_progress_callback_cancels_the_call(self) -> None:
        self.assertRaises(ZeroDivisionError, self.wait, follow(self.begin, lambda number: 1 // number))
        self.assertEqual(self.cancelled, [True])

    def test_cancelling_the_task_cancels_the_call_in_the_other_thread(self) -> None:

        async def give_up(waits: Callable[[], Coroutine[Any, Any, str]]) -> None:
            task = asyncio.ensure_future(waits())
            await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
            self.assertTrue(task.cancelled())

        begun: PendingCall[str] = self.future, lambda: self.cancelled.append(True)
        self.wait(give_up(lambda: outcome(begun)))
        self.wait(give_up(lambda: follow(lambda report: begun)))
        self.assertEqual(self.cancelled, [True, True])

    def test_in_thread_returns_the_result_or_raises_the_exception(self) -> None:

        async def both() -> tuple[Any, ...]:
            ident = await in_thread(threading.get_ident)
            return ident, *await asyncio.gather(in_thread(lambda: 1 // 0), return_exceptions=True)

        ident, error = self.wait(both())
        self.assertNotEqual(ident, threading.get_ident())
        self.assertIsInstance(error, ZeroDivisionError)

    def test_in_loop_drops_calls_after_the_loop_is_closed(self) -> None:

        async def make() -> Callable[[int], None]:
            return in_loop(self.reports.append)

        self.wait(make())(1)
        self.assertEqual(self.reports, [])

    def test_outcome_returns_the_result_or_raises_the_error_of_a_call(self) -> None:
        self.assertEqual(self.wait(outcome(self.begin())), "done")
        failed: Future[str] = Future()
        failed.set_exception(KeyError())
        self.assertRaises(KeyError, self.wait, outcome((failed, lambda: None)))

    def test_outcome_for_a_closed_loop_is_dropped(self) -> None:
        async def make() -> LoopResult[str]:
            return LoopResult()

        self.assertIsNone(self.wait(make()).set_result("late"))
        self.assertIsNone(self.wait(make()).set_exception(KeyError()))
