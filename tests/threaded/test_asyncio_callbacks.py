"""Tests for running callbacks in asyncio loops, for events from other threads."""

import asyncio
import gc
import threading
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.logger import LogLevel
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from twisted_p2p.errors import AskError
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.pubsub.calls import Callback
from twisted_p2p.nodes.replies.buffer import ReplyBuffer
from twisted_p2p.threaded.asyncio_callbacks import AT_ONCE, LOOP_CHECK_INTERVAL, LoopCaller

TIMEOUT = 20.0  # seconds to wait for an event, so that a hang fails the test


class Panic(BaseException):
    """A BaseException, like those that Rust extensions raise."""


class Reactor(Clock):
    """A reactor that runs calls from other threads immediately."""

    def callFromThread(self, function: Any, *arguments: Any) -> None:
        function(*arguments)


class LoopCallerTests(SynchronousTestCase):
    """These tests drive their own event loops, and send events from a thread."""

    def setUp(self) -> None:
        """Create a caller whose event loop is open but not running."""
        self.loop = self.new_loop()
        self.is_over = False
        self.reactor = Reactor()
        self.caller = LoopCaller(self.reactor, lambda: self.is_over)
        self.called: list[Any] = []
        self.run_in(self.loop, self.move())

    def new_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        return loop

    def run_in(self, loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return loop.run_until_complete(asyncio.wait_for(coroutine, TIMEOUT))

    async def move(self) -> None:
        """Use the peer from the current loop."""
        self.caller.adopt_current_loop()

    async def finish(self, thread: threading.Thread | None = None) -> None:
        """Wait until `thread` has queued all its events, and their callbacks have finished."""
        self.caller.adopt_current_loop()
        if thread is not None:
            await asyncio.to_thread(thread.join, TIMEOUT)
        await self.caller.finish(TIMEOUT)

    def run_until(self, loop: asyncio.AbstractEventLoop, has_happened: Callable[[], Any]) -> None:
        """Run a loop until `has_happened` returns true."""

        async def wait() -> None:
            while not has_happened():
                await asyncio.sleep(0)

        self.run_in(loop, wait())

    def test_consecutive_requests_share_one_check_for_a_closed_loop(self) -> None:
        for number in range(5):
            asked = self.caller.answer(Callback(lambda direct: direct.message), Direct(number, "a", "", 0.0, True))
            self.run_until(self.loop, lambda asked=asked: asked.called)
        self.assertEqual(len(self.reactor.getDelayedCalls()), 1)
        self.reactor.advance(LOOP_CHECK_INTERVAL)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_requests_that_arrive_together_wake_a_running_loop_once(self) -> None:
        async def burst() -> list[Any]:
            return [self.caller.answer(Callback(lambda _: None), Direct(1, "a", "", 0.0, True)) for _ in range(5)]

        wake = self.loop.call_soon_threadsafe
        self.patch(self.loop, "call_soon_threadsafe", lambda call: self.called.append(wake(call)))
        for wake_ups in 1, 2:
            asked = self.run_in(self.loop, burst())
            self.run_until(self.loop, lambda asked=asked: all(each.called for each in asked))
            self.assertEqual(len(self.called), wake_ups)

    def test_waiting_requests_get_no_context_variables_from_each_other_or_from_the_task_that_brings_a_loop(
        self,
    ) -> None:
        user, loop = ContextVar("user", default="anonymous"), self.new_loop()

        def handler(_: Direct) -> None:
            self.called.append(user.get())
            user.set("admin")

        async def web_request() -> None:
            user.set("visitor")
            self.caller.adopt_current_loop()

        asked = [self.caller.answer(Callback(handler), Direct(1, "a", "", 0.0, True)) for _ in range(2)]
        self.run_in(loop, web_request())
        self.run_until(loop, lambda: all(each.called for each in asked))
        self.assertEqual(self.called, ["anonymous"] * 2)

    def test_iterator_has_the_context_variables_of_its_handler(self) -> None:
        user = ContextVar("user", default="anonymous")
        handler = Callback(lambda _: user.set("admin") and (self.called.append(user.get()) for _ in range(1)))
        asked = self.caller.answer(handler, Direct(1, "a", "", 0.0, True))
        self.run_until(self.loop, lambda: asked.called)
        buffer = ReplyBuffer(lambda _: b"null", 1_000, bool)
        self.successResultOf(asked).start(buffer)
        self.run_until(self.loop, buffer.finished.is_set)
        self.assertEqual(self.called, ["admin"])

    def queue_events(self, function: Any, *items: Any) -> threading.Thread:
        """Start a thread that queues a call of `function` for each item."""
        callback = Callback(function)

        def run() -> None:
            for item in items:
                self.caller.call(callback, item)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    # --- event callbacks

    def test_flood_of_cancelled_requests_to_a_blocked_loop_leaves_nothing_queued(self) -> None:
        async def block() -> None:
            for number in range(100):
                asked: Any = self.caller.answer(Callback(self.called.append), Direct(number, "a" * 64, "", 0.0, True))
                asked.cancel()
                self.failureResultOf(asked, CancelledError)
                self.assertTrue(asked.ended.called)
            self.assertEqual((len(self.caller._requests), len(self.reactor.getDelayedCalls())), (0, 1))

        self.run_in(self.loop, block())

    def test_callbacks_run_in_order_without_overlapping(self) -> None:

        async def slowly(item: int) -> None:
            self.called.append(("begins", item))
            await asyncio.sleep(0)
            self.called.append(("ends", item))

        self.run_in(self.loop, self.finish(self.queue_events(slowly, *range(2 * AT_ONCE))))
        self.assertEqual(self.called, [(what, n) for n in range(2 * AT_ONCE) for what in ("begins", "ends")])

    def test_failing_or_cancelled_callback_is_logged_and_the_next_one_runs(self) -> None:

        async def fail(item: Any) -> None:
            self.called.append(item)
            if item is not None:
                raise item
            waiting = asyncio.ensure_future(asyncio.sleep(TIMEOUT))
            waiting.cancel()
            await waiting

        errors = [ValueError(), Panic(), None, ValueError()]
        self.run_in(self.loop, self.finish(self.queue_events(fail, *errors)))
        self.assertEqual([*dict.fromkeys(self.called)], errors[:3] + errors[3:])
        logged = self.flushLoggedErrors(ValueError, Panic, asyncio.CancelledError)
        self.assertEqual(len(logged), 4)

    def test_finish_inside_a_callback_does_not_deadlock(self) -> None:

        async def stop(item: int) -> None:
            await self.caller.finish(TIMEOUT)
            self.called.append(item)

        self.run_in(self.loop, self.finish(self.queue_events(stop, 1)))
        self.assertEqual(self.called, [1])

    def test_finish_times_out_on_a_hung_callback_and_logs_the_dropped_count(self) -> None:
        events = logged(self)

        async def main() -> None:
            thread = self.queue_events(lambda item: asyncio.Event().wait(), 1, 2, 3)
            await asyncio.to_thread(thread.join, TIMEOUT)
            await self.caller.finish(0.01)

        self.run_in(self.loop, main())
        [event] = [event for event in events if event["log_level"] is LogLevel.critical]
        self.assertEqual(event["n"], 2)
        self.cancel_all(self.loop)

    def cancel_all(self, loop: asyncio.AbstractEventLoop) -> None:
        """Cancel all tasks of a loop, as `asyncio.run` does at its end."""

        async def cancel() -> None:
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        loop.run_until_complete(cancel())

    def test_callback_removed_while_queued_is_not_called(self) -> None:
        callback = Callback(self.called.append)
        self.caller.call(callback, 1)
        callback.is_removed = True
        self.run_in(self.loop, self.finish())
        self.assertEqual(self.called, [])

    # --- switching loops

    def test_producer_blocked_on_a_closed_loop_is_released_when_the_peer_stops(self) -> None:
        self.loop.close()
        thread = self.queue_events(self.called.append, *range(2 * AT_ONCE))
        thread.join(0.1)
        self.assertTrue(thread.is_alive())
        self.is_over = True
        thread.join(TIMEOUT)
        self.assertEqual((thread.is_alive(), self.called), (False, []))

    def test_callbacks_of_a_closed_loop_run_in_the_next_loop_with_one_warning(self) -> None:
        events = logged(self)
        self.loop.close()
        thread = self.queue_events(self.called.append, *range(2 * AT_ONCE))
        thread.join(0.1)
        self.run_in(self.new_loop(), self.finish(thread))
        self.assertEqual(self.called, [*range(2 * AT_ONCE)])
        [event] = [event for event in events if "is closed" in (event.get("log_format") or "")]
        self.assertEqual(event["log_level"], LogLevel.warn)

    def test_callback_interrupted_by_loop_shutdown_is_retried_first_in_the_next_loop(self) -> None:
        for is_cancelled in (True, False):
            begun = asyncio.Event()

            async def handle(item: int, begun: asyncio.Event = begun) -> None:
                if not begun.is_set():
                    begun.set()
                    await asyncio.sleep(TIMEOUT)
                self.called.append(item)

            loop = self.new_loop()
            self.run_in(loop, self.move())
            thread = self.queue_events(handle, 1, 2)
            thread.join(TIMEOUT)
            self.run_in(loop, begun.wait())
            if is_cancelled:
                self.cancel_all(loop)
            loop.close()
            self.run_in(self.new_loop(), self.finish())
        self.assertEqual(self.called, [1, 2, 1, 2])

    def test_loop_closed_before_or_during_a_callback_causes_no_asyncio_warning(self) -> None:
        """The next loop runs the callback."""
        gc.collect()
        self.flushWarnings()  # from the garbage of earlier tests
        for turns in (1, 2):
            begun = list[asyncio.AbstractEventLoop]()
            loop = self.new_loop()

            async def handle(
                item: int,
                begun: list[asyncio.AbstractEventLoop] = begun,
                loop: asyncio.AbstractEventLoop = loop,
            ) -> None:
                begun.append(asyncio.get_running_loop())
                if begun == [loop]:
                    await asyncio.sleep(TIMEOUT)
                self.called.append(item)

            self.run_in(loop, self.move())
            self.queue_events(handle, 1).join(TIMEOUT)
            with self.assertNoLogs("asyncio"):
                for _ in range(turns):
                    loop.call_soon(loop.stop)
                    loop.run_forever()
                self.assertEqual(begun, [loop] * (turns - 1))
                loop.close()
                self.run_in(self.new_loop(), self.finish())
                gc.collect()
            self.assertEqual(self.flushWarnings(), [])
        self.assertEqual(self.called, [1, 1])

    def test_interrupted_callbacks_do_not_raise_the_queue_limit(self) -> None:

        async def handle(_: int) -> None:
            await asyncio.sleep(TIMEOUT)

        self.queue_events(handle, 1).join(TIMEOUT)
        for _ in range(3):
            loop = self.new_loop()
            self.run_in(loop, self.move())
            self.cancel_all(loop)
            loop.close()
        thread = self.queue_events(handle, *range(AT_ONCE))
        thread.join(0.1)
        self.assertTrue(thread.is_alive())
        self.is_over = True
        thread.join(TIMEOUT)

    def test_callbacks_follow_the_program_to_another_open_loop_and_back(self) -> None:
        gate = asyncio.Event()

        async def handle(item: int) -> None:
            if item == 1:
                self.called.append("begins")
                await gate.wait()
            self.called.append(item)

        thread = self.queue_events(handle, 1)
        thread.join(TIMEOUT)
        self.run_until(self.loop, lambda: self.called)
        self.run_in(self.new_loop(), self.finish(self.queue_events(handle, 2)))
        self.assertEqual(self.called, ["begins", 2])
        gate.set()
        self.run_in(self.loop, self.finish(self.queue_events(handle, 3)))
        self.assertEqual(self.called, ["begins", 2, 1, 3])

    def test_cancelling_all_tasks_loses_no_callback(self) -> None:
        begun = asyncio.Event()

        async def handle(item: int) -> None:
            self.called.append(item)
            if self.called == [1]:
                begun.set()
                await asyncio.sleep(TIMEOUT)

        self.queue_events(handle, 1, 2).join(TIMEOUT)
        self.run_in(self.loop, begun.wait())
        self.cancel_all(self.loop)
        self.run_in(self.loop, self.finish())
        self.assertEqual(self.called, [1, 1, 2])

    def test_cancelling_the_task_before_it_starts_loses_no_callback(self) -> None:
        self.queue_events(self.called.append, 1, 2).join(TIMEOUT)
        self.loop.call_soon(self.loop.stop)
        self.loop.run_forever()
        [task] = asyncio.all_tasks(self.loop)
        task.cancel()
        self.run_in(self.loop, self.finish())
        self.assertEqual(self.called, [1, 2])

    # --- direct messages and requests

    def ask(self, function: Any, value: Any = 1) -> Any:
        return self.caller.answer(Callback(function), Direct(value, "a" * 64, "", 0.0))

    def test_result_or_exception_of_sync_and_async_handlers_is_the_response(self) -> None:

        async def double(direct: Direct) -> Any:
            await asyncio.sleep(0)
            return 2 * direct.message

        def fail(direct: Direct) -> Any:
            raise Panic

        plain, slow, failed = self.ask(lambda direct: direct.message), self.ask(double), self.ask(fail)
        self.run_until(self.loop, lambda: plain.called and slow.called and failed.called)
        self.assertEqual((self.successResultOf(plain), self.successResultOf(slow)), (1, 2))
        self.failureResultOf(failed, Panic)

    def test_cancelled_request_cancels_its_handler_or_never_starts_it(self) -> None:
        ends = asyncio.Queue[Any]()

        async def wait(direct: Direct) -> None:
            self.called.append(direct.message)
            try:
                await asyncio.sleep(TIMEOUT)
            except asyncio.CancelledError:
                ends.put_nowait(direct.message)
                raise

        running = self.ask(wait, 1)
        self.run_until(self.loop, lambda: self.called)
        waiting = self.ask(wait, 2)
        for asked in (running, waiting):
            asked.cancel()
            self.failureResultOf(asked, CancelledError)
        self.assertEqual(self.run_in(self.loop, ends.get()), 1)
        self.assertEqual(self.called, [1])

    def test_closing_the_loop_fails_the_running_request_and_rejects_the_next(self) -> None:

        def wait(direct: Direct) -> Any:
            self.called.append(direct.message)
            return asyncio.sleep(TIMEOUT)

        asked = self.ask(wait)
        self.run_until(self.loop, lambda: self.called)
        self.assertNoResult(asked)
        self.loop.close()
        self.reactor.advance(LOOP_CHECK_INTERVAL)
        self.failureResultOf(asked, RuntimeError)
        self.assertRaises(AskError, self.ask, lambda direct: None)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_queued_request_is_handled_in_the_next_loop(self) -> None:
        asked = self.ask(lambda direct: direct.message)
        loop = self.new_loop()
        self.run_in(loop, self.move())
        self.run_until(loop, lambda: asked.called)
        self.run_in(self.loop, asyncio.sleep(0))
        self.assertEqual(self.successResultOf(asked), 1)
