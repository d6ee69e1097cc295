"""Tests for what `LoopCaller` still has to run or wait for when nothing else is queued."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from tests.threaded.test_asyncio_callbacks import TIMEOUT, Reactor
from twisted_p2p import AskError
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.pubsub.calls import Callback
from twisted_p2p.threaded.asyncio_callbacks import LOOP_CHECK_INTERVAL, THREAD_CHECK_INTERVAL, LoopCaller


class LoopCallerWaitTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.loop, self.reactor, self.is_over = asyncio.new_event_loop(), Reactor(), False
        self.addCleanup(self.loop.close)
        self.caller, self.called = LoopCaller(self.reactor, lambda: self.is_over), list[Any]()
        self.loop.call_soon(self.caller.adopt_current_loop)
        self.run_until(lambda: self.caller.loop)

    def run_until(self, has_happened: Callable[[], Any]) -> None:
        async def wait() -> None:
            while not has_happened():
                await asyncio.sleep(0.001)

        self.loop.run_until_complete(asyncio.wait_for(wait(), TIMEOUT))

    def finish(self) -> None:
        self.loop.run_until_complete(self.caller.finish(TIMEOUT))

    def ask(self, function: Callable[[Direct], Any]) -> Any:
        return self.caller.answer(Callback(function), Direct(1, "a", "", 0.0, True))

    def test_request_is_refused_if_the_loop_was_closed_with_a_wake_up_pending(self) -> None:
        self.ask(self.called.append)
        self.loop.close()
        self.assertRaises(AskError, self.ask, self.called.append)

    def test_callback_still_runs_after_the_stop_while_its_loop_is_open(self) -> None:
        self.is_over = True
        self.caller.call(Callback(self.called.append), 1)
        self.finish()
        self.assertEqual(self.called, [1])

    def test_finish_waits_for_the_last_callback_although_the_queue_is_empty(self) -> None:
        gate = asyncio.Event()

        async def handle(item: int) -> None:
            self.called.append("begins")
            await gate.wait()
            self.called.append("ends")

        self.caller.call(Callback(handle), 1)
        self.run_until(lambda: self.called)
        self.loop.call_later(0.01, gate.set)
        self.finish()
        self.assertEqual(self.called, ["begins", "ends"])

    def test_last_callback_is_repeated_if_its_task_is_cancelled(self) -> None:
        async def handle(item: int) -> None:
            self.called.append(item)
            if len(self.called) == 1:
                await asyncio.Event().wait()

        self.caller.call(Callback(handle), 1)
        self.run_until(lambda: self.called)
        [task] = asyncio.all_tasks(self.loop)
        task.cancel()
        self.run_until(lambda: len(self.called) > 1)
        self.finish()
        self.assertEqual(self.called, [1, 1])

    def test_callback_that_raises_cancelled_error_itself_is_not_repeated(self) -> None:
        def handle(item: int) -> None:
            self.called.append(item)
            raise asyncio.CancelledError

        self.caller.call(Callback(handle), 1)
        self.finish()
        self.assertEqual((self.called, len(self.flushLoggedErrors(asyncio.CancelledError))), ([1], 1))

    def test_request_outlasts_the_checks_for_a_closed_loop(self) -> None:
        asked = self.ask(lambda direct: None)
        self.reactor.advance(LOOP_CHECK_INTERVAL)
        self.run_until(lambda: asked.called)
        self.successResultOf(asked)

    def test_cancelled_handler_keeps_its_slot_until_the_thread_that_it_awaits_has_ended(self) -> None:
        gate = threading.Event()
        self.addCleanup(gate.set)
        asked = self.ask(lambda direct: asyncio.to_thread(lambda: (self.called.append(1), gate.wait(TIMEOUT))))
        self.run_until(lambda: self.called)
        [task] = asyncio.all_tasks(self.loop)
        asked.cancel()
        self.failureResultOf(asked, CancelledError)
        self.run_until(task.done)
        self.assertFalse(asked.ended.called)
        gate.set()
        self.loop.run_until_complete(self.loop.shutdown_default_executor())
        self.reactor.advance(THREAD_CHECK_INTERVAL)
        self.assertTrue(asked.ended.called)

    def test_finish_in_another_loop_does_not_wait_for_an_idle_one(self) -> None:
        events = logged(self)
        asyncio.run(self.caller.finish(0.01))
        self.assertEqual(events, [])
