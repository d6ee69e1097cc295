"""Tests for a signal handler that stops the peer in the middle of another call.

A trace function plays the handler: like a handler, it runs in the interrupted thread, between two lines.
"""

import contextlib
import functools
import itertools
import queue
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any

from tests.fakenode import THREAD_TIMEOUT, NetworkCase
from twisted_p2p.errors import NotRunning
from twisted_p2p.threaded import node_thread, reactor_thread

WAKE_UP = ("put", "callFromThread", "wakeUp")


def interrupt(call: Callable[[], object], functions: tuple[str, ...], line: int, handler: Callable[[], object]) -> bool:
    """Run `call`, and run `handler` before the given line among those of `functions`. Return whether it ran."""
    lines = itertools.count()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if event == "line" and next(lines) == line:
            handler()
        return trace if frame.f_code.co_name in functions else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(before)
    return next(lines) > line


class SignalStopTests(NetworkCase):
    """`stop` completes wherever it interrupts a call, and that call then succeeds or raises NotRunning."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(reactor_thread, "END_TIMEOUT", THREAD_TIMEOUT)
        self.patch(node_thread, "STOP_TIMEOUT", THREAD_TIMEOUT)

    def test_stop_while_start_enables_the_callbacks_does_not_deadlock(self) -> None:
        """`set` covers a `threading.Event`, whose lock is not reentrant."""
        functions = "start_delivery", "_allow_delivery", "set"

        def start(peer: Any, line: int) -> bool:
            with contextlib.suppress(NotRunning):
                return interrupt(peer.start, functions, line, peer.stop)
            return True

        for line in itertools.count():
            peer = self.make()
            was_interrupted = self.in_thread(functools.partial(start, peer, line)).get(timeout=THREAD_TIMEOUT)
            peer.stop()
            if not was_interrupted:
                break
        self.assertGreater(line, 1)

    def test_peer_starts_without_a_usable_simple_queue(self) -> None:
        """gevent patches `queue` and `threading` separately, so a `SimpleQueue` may not work between threads."""
        self.patch(queue, "SimpleQueue", None)
        self.peer.start()
        self.assertIn(self.peer, self.peer.running())

    def stop_at_each_line(self, call: Callable[[], object], *functions: str) -> None:
        for line in itertools.count():
            self.peer.start()
            thread, stops = self.node_thread.thread, list[bool]()
            waker = thread.reactor.waker

            def stop(thread: Any = thread, stops: list[bool] = stops) -> None:
                self.peer.stop()
                stops.append(thread._thread in threading.enumerate())

            with contextlib.suppress(NotRunning):
                if not interrupt(call, (*functions, *WAKE_UP), line, stop):
                    break
            self.assertEqual(stops, [False], f"line {line}")
            self.assertEqual((thread.reactor.waker, thread._pending), (None, set()))
            if sys.platform != "win32":
                self.assertFalse(hasattr(waker, "o"))  # closing deletes the descriptor
        self.assertGreater(line, 5)

    def test_stop_during_a_call_into_the_reactor_thread(self) -> None:
        self.stop_at_each_line(lambda: self.in_reactor(bool), "call")

    def test_stop_during_a_broadcast_either_sends_the_message_or_raises(self) -> None:
        def broadcast() -> None:
            try:
                self.peer.broadcast("x")
            except NotRunning:
                self.assertTrue(self.node.batches.empty())
                raise
            self.assertEqual(self.node.batches.get(timeout=THREAD_TIMEOUT)[0], [b"x"])

        self.stop_at_each_line(broadcast, "_try_enqueue", "_add")

    def test_stop_during_a_broadcast_that_has_to_wait(self) -> None:
        def broadcast() -> None:
            self.node_thread.publishing.begin_all([self.node.prepare("x")])[0].result(THREAD_TIMEOUT)

        self.stop_at_each_line(broadcast, "_wait")

    def test_stop_during_the_waits_of_another_stop(self) -> None:
        """Neither wait may hold a lock that the nested one, or the awaited thread, needs."""
        self.patch(node_thread, "DELIVER_TIMEOUT", 2 * THREAD_TIMEOUT)
        self.patch(reactor_thread, "END_TIMEOUT", 2 * THREAD_TIMEOUT)
        for line in itertools.count():
            self.peer.start()
            run, began = self.node_thread, time.monotonic()
            if not interrupt(self.peer.stop, ("join_thread", "notify_all"), line, self.peer.stop):
                break
            self.assertLess(time.monotonic() - began, 2 * THREAD_TIMEOUT, f"a wait timed out at line {line}")
            self.assertIsNone(run.thread.reactor.waker)
        self.assertGreater(line, 0)
