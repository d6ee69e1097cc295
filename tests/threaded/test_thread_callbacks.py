"""Tests for the threads that run the callbacks of the blocking API."""

import queue
import threading
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import AskError, NotRunning
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.pubsub.calls import Callback
from twisted_p2p.nodes.replies.buffer import ReplyBuffer
from twisted_p2p.threaded import thread_callbacks
from twisted_p2p.threaded.thread_callbacks import (
    MAX_HANDLER_THREADS,
    MAX_THREADS_PER_PEER,
    THREAD_RETRY_DELAY,
    ThreadCaller,
)

TIMEOUT = 20.0  # seconds to wait for a thread, so that a hang fails the test


class Reactor(Clock):
    """A reactor that queues calls from other threads, for the test's thread to run."""

    def __init__(self) -> None:
        super().__init__()
        self.pending_calls: queue.Queue[Callable[[], object]] = queue.Queue()

    def callFromThread(self, function: Callable[..., object], *arguments: Any) -> None:
        self.pending_calls.put(lambda: function(*arguments))

    def turn(self) -> None:
        """Run the next call from another thread."""
        self.pending_calls.get(timeout=TIMEOUT)()


class ThreadCallerTests(SynchronousTestCase):
    """Each handler blocks until the test releases it."""

    def setUp(self) -> None:
        self.reactor, self.begun = Reactor(), queue.Queue[Any]()
        self.gates: dict[Any, threading.Event] = {}
        self.is_over = False
        self.caller = ThreadCaller(self.reactor, lambda: self.is_over)
        self.callback = Callback(self.respond)

    def respond(self, direct: Direct) -> Any:
        self.begun.put(direct.message)
        assert self.gates[direct.message].wait(TIMEOUT)
        return direct.message

    def ask(self, peer: str, value: Any, topic: str = "") -> Any:
        self.gates[value] = threading.Event()
        return self.caller.answer(self.callback, Direct(value, peer, topic, 0.0, True))

    def begin(self, count: int) -> set[Any]:
        """Wait until `count` handlers have started, and return their values."""
        return {self.begun.get(timeout=TIMEOUT) for _ in range(count)}

    def run_and_wait_until_idle(self, handler: Callable[[Direct], Any]) -> Any:
        self.patch(thread_callbacks, "IDLE_TIMEOUT", 2 * TIMEOUT)
        self.addCleanup(self.caller.close)
        self.addCleanup(setattr, self, "is_over", True)  # runs first, so that the thread ends
        asked = self.caller.answer(Callback(handler), Direct(1, "a", "", 0.0, True))
        self.reactor.turn()
        end = time.monotonic() + TIMEOUT
        while not self.caller._idle and time.monotonic() < end:
            time.sleep(0.001)
        return self.successResultOf(asked)

    def test_consecutive_requests_share_a_thread_but_not_its_context_variables(self) -> None:
        user = ContextVar("user", default="anonymous")

        def handler(direct: Direct) -> Any:
            self.begun.put((threading.current_thread(), user.get()))
            user.set("admin")

        for _ in range(3):
            self.run_and_wait_until_idle(handler)
        self.assertEqual([name for _, name in self.begin(3)], ["anonymous"])

    def queue_behind_a_blocked_job(self, handler: Callable[[Direct], Any], count: int) -> list[Any]:
        """Queue requests that run without a pause between them."""
        self.ask("a", "first")
        self.begin(1)
        asked = [self.caller.answer(Callback(handler), Direct(n, "a", "", 0.0, True)) for n in range(count)]
        self.gates["first"].set()
        return [each.addErrback(lambda failure: failure.trap(AskError)) for each in asked]

    def test_queued_requests_do_not_share_context_variables(self) -> None:
        user = ContextVar("user", default="anonymous")

        def handler(direct: Direct) -> Any:
            self.begun.put(user.get())
            user.set("admin")

        self.queue_behind_a_blocked_job(handler, 3)
        self.assertEqual(self.begin(3), {"anonymous"})

    def test_queued_requests_move_to_another_thread_after_a_failure_even_if_the_reactor_has_stopped(self) -> None:
        session = threading.local()

        def handler(direct: Direct) -> Any:
            vars(session).setdefault("rows", []).append(direct.message)
            self.begun.put(tuple(session.rows))
            if direct.message == 1:
                raise AskError("refused")

        self.queue_behind_a_blocked_job(handler, 4)
        self.assertEqual(self.begin(4), {(0,), (0, 1), (2,), (2, 3)})

    def test_thread_whose_handler_has_raised_does_not_wait_for_another_job(self) -> None:
        def handler(direct: Direct) -> Any:
            self.begun.put(threading.current_thread())
            raise AskError("refused")

        self.patch(thread_callbacks, "IDLE_TIMEOUT", 2 * TIMEOUT)
        self.caller.answer(Callback(handler), Direct(1, "a", "", 0.0, True))
        [thread] = self.begin(1)
        thread.join(TIMEOUT)
        self.assertFalse(thread.is_alive())

    def test_iterator_has_the_context_variables_of_its_handler_and_a_thread_that_ends_with_it(self) -> None:
        user = ContextVar("user", default="anonymous")

        def items() -> Iterator[None]:
            yield self.begun.put((threading.current_thread(), user.get()))
            raise AskError("refused")

        producer = self.run_and_wait_until_idle(lambda _: user.set("admin") and items())
        producer.start(ReplyBuffer(lambda _: b"null", 1_000, bool))
        [(thread, name)] = self.begin(1)
        thread.join(TIMEOUT)
        self.assertEqual((name, thread.is_alive()), ("admin", False))

    def test_stopping_ends_the_idle_threads(self) -> None:
        self.run_and_wait_until_idle(lambda _: self.begun.put(threading.current_thread()))
        self.is_over = True
        self.caller.close()
        self.assertFalse(self.begin(1).pop().is_alive())

    def test_thread_ends_once_it_has_been_idle_for_the_timeout(self) -> None:
        self.caller.answer(
            Callback(lambda _: self.begun.put(threading.current_thread())), Direct(1, "a", "", 0.0, True)
        )
        [thread] = self.begin(1)
        thread.join(TIMEOUT)
        self.assertEqual((thread.is_alive(), self.caller._idle), (False, {}))

    def test_requests_are_serialised_only_per_peer_and_topic(self) -> None:
        first, second, other = self.ask("a", 1), self.ask("a", 2), self.ask("b", 3)
        stop = self.ask("a", 4, "stop")
        self.assertEqual(self.begin(3), {1, 3, 4})
        for value, asked in ((3, other), (4, stop)):
            self.gates[value].set()
            self.reactor.turn()
            self.assertEqual(self.successResultOf(asked), value)
        self.assertNoResult(first)
        self.assertTrue(self.begun.empty())
        for value, asked in ((1, first), (2, second)):
            self.gates[value].set()
            self.reactor.turn()
            self.assertEqual(self.successResultOf(asked), value)

    def test_threads_are_limited_per_peer_and_in_total(self) -> None:
        asked = {n: self.ask("a", n, f"{n}") for n in range(MAX_THREADS_PER_PEER + 1)}
        self.assertEqual(self.begin(MAX_THREADS_PER_PEER), {*range(MAX_THREADS_PER_PEER)})
        others = range(100, 100 + MAX_HANDLER_THREADS - MAX_THREADS_PER_PEER + 1)
        asked |= {n: self.ask(f"{n}", n) for n in others}
        self.assertEqual(self.begin(MAX_HANDLER_THREADS - MAX_THREADS_PER_PEER), {*others[:-1]})
        self.assertTrue(self.begun.empty())
        self.gates[0].set()
        self.begin(1)
        for gate in self.gates.values():
            gate.set()
        for _ in asked:
            self.reactor.turn()
        self.assertEqual([self.successResultOf(each) for each in asked.values()], [*asked])

    def test_cancelled_request_is_not_started_or_its_result_is_dropped(self) -> None:
        running, waiting, last = (self.ask("a", n) for n in range(3))
        self.assertEqual(self.begin(1), {0})
        for each in (running, waiting):
            each.cancel()
            self.failureResultOf(each, CancelledError)
        self.assertEqual((running.ended.called, waiting.ended.called), (False, True))  # the end frees a slot
        for gate in self.gates.values():
            gate.set()
        for each in (running, last):
            self.reactor.turn()
            self.assertTrue(each.ended.called)
        self.assertEqual(self.successResultOf(last), 2)
        self.assertEqual(self.begin(1), {2})

    def test_flood_of_cancelled_requests_to_blocked_handlers_leaves_nothing_queued(self) -> None:
        topics = [str(n) for n in range(2 * MAX_THREADS_PER_PEER)]
        blocked = [self.ask("a", topic, topic) for topic in topics[:MAX_THREADS_PER_PEER]]
        self.begin(len(blocked))
        for topic in topics * 5:
            asked = self.ask("a", "flood", topic)
            asked.cancel()
            self.failureResultOf(asked, CancelledError)
        self.assertEqual(([*map(len, self.caller._jobs.values())], [*self.caller._ready]), ([1] * len(blocked), []))
        for gate in self.gates.values():
            gate.set()
        for _ in blocked:
            self.reactor.turn()

    def test_queued_request_fails_with_ask_error_if_its_handler_is_removed(self) -> None:
        first, second = self.ask("a", 1), self.ask("a", 2)
        self.begin(1)
        self.callback.is_removed = True
        self.gates[1].set()
        self.reactor.turn()
        self.reactor.turn()
        self.assertEqual(self.successResultOf(first), 1)
        self.failureResultOf(second, AskError)

    def test_request_is_retried_after_a_thread_failed_to_start(self) -> None:
        start = threading.Thread.start

        def refuse(thread: threading.Thread) -> None:
            raise RuntimeError("can't start new thread")

        self.patch(threading.Thread, "start", refuse)
        asked = self.ask("a", 1)
        self.patch(threading.Thread, "start", start)
        self.gates[1].set()
        self.reactor.advance(THREAD_RETRY_DELAY)
        self.reactor.turn()
        self.assertEqual(self.successResultOf(asked), 1)

    def test_not_running_in_a_callback_is_logged_only_before_the_stop(self) -> None:

        def want(_: object) -> None:
            raise NotRunning

        self.caller.call(Callback(want), "item")
        self.assertEqual(len(self.flushLoggedErrors(NotRunning)), 1)
        self.caller._hub.is_stopping = True
        self.caller.call(Callback(want), "item")
        self.assertEqual(self.flushLoggedErrors(), [])
