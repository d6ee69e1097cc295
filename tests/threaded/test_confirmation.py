"""A direct message is confirmed when its handler starts or after a short wait, and is then never dropped."""

from __future__ import annotations

import asyncio
import queue
import threading
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.threaded.test_thread_callbacks import TIMEOUT, Reactor
from twisted_p2p import AskError, Direct
from twisted_p2p.nodes.callbacks import Callback
from twisted_p2p.nodes.pubsub.hub import SubscriptionHub
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.threaded.asyncio_callbacks import LOOP_CHECK_INTERVAL, LoopCaller
from twisted_p2p.threaded.confirmation import START_TIMEOUT, Confirmation
from twisted_p2p.threaded.node_thread import CallbackRunner
from twisted_p2p.threaded.thread_callbacks import ThreadCaller, awaited_by


def when_waiting(caller, function):
    """Call `function` whenever `wait_for_confirmed` is about to block."""
    wait = caller._lock.wait

    def call_and_wait(timeout):
        function()
        return wait(timeout)

    caller._lock.wait = call_and_wait


class ConfirmationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network, self.reactor = MemoryNetwork(), Reactor()
        self.sender, self.recipient = self.network.node(), self.network.node()
        self.network.settle()

    def handle_with(self, caller: CallbackRunner, callback: Callback) -> None:
        self.recipient.directs.set_handler(lambda direct: caller.answer(callback, direct))

    def send(self) -> Deferred[None]:
        sent = self.sender.send(self.recipient.peer, "message")
        self.network.advance(0.1)
        return sent

    def test_message_is_confirmed_while_its_handler_thread_runs(self) -> None:
        gate = threading.Event()
        self.addCleanup(gate.set)
        self.handle_with(ThreadCaller(self.reactor, bool), Callback(lambda direct: gate.wait(TIMEOUT)))
        sent = self.send()
        self.assertNoResult(sent)
        self.reactor.turn()
        self.assertIsNone(self.network.result(sent))

    def test_sender_gets_an_error_if_the_handler_is_removed_while_the_message_is_queued(self) -> None:
        started, gate = threading.Event(), threading.Event()
        callback = Callback(lambda direct: (started.set(), gate.wait(TIMEOUT)))
        self.handle_with(ThreadCaller(self.reactor, bool), callback)
        self.sender.ask(self.recipient.peer, "occupies the thread")
        sent = self.send()
        self.assertTrue(started.wait(TIMEOUT))
        callback.is_removed = True
        gate.set()
        self.reactor.turn()
        self.reactor.turn()
        self.assertRaises(AskError, self.network.result, sent)

    def idle_loop(self, received: list[Any]) -> asyncio.AbstractEventLoop:
        """Return an event loop that handles the messages, but is not running."""
        loop, self.loop_caller = asyncio.new_event_loop(), LoopCaller(self.reactor, bool)
        self.addCleanup(loop.close)
        loop.run_until_complete(self.adopt())
        self.handle_with(self.loop_caller, Callback(lambda direct: received.append(direct.value)))
        return loop

    async def adopt(self, iterations: int = 0) -> None:
        self.loop_caller.adopt_current_loop()
        for _ in range(iterations):
            await asyncio.sleep(0)

    def turn_loop(self, loop: asyncio.AbstractEventLoop, iterations: int) -> None:
        for _ in range(iterations):
            loop.stop()
            loop.run_forever()

    def test_message_is_confirmed_once_the_event_loop_runs(self) -> None:
        received: list[Any] = []
        loop, sent = self.idle_loop(received), self.send()
        self.assertNoResult(sent)
        loop.run_until_complete(asyncio.sleep(0))
        self.reactor.turn()
        self.assertEqual((self.network.result(sent), received), (None, ["message"]))

    def test_sender_gets_an_error_if_the_event_loop_shuts_down_first(self) -> None:
        loop, sent = self.idle_loop([]), self.send()
        loop.call_soon(lambda: [task.cancel() for task in asyncio.all_tasks()])
        self.turn_loop(loop, 4)
        self.reactor.turn()
        self.assertRaises(AskError, self.network.result, sent)
        self.assertEqual(len(self.flushLoggedErrors(asyncio.CancelledError)), 1)

    def test_message_that_waits_for_a_blocked_loop_is_confirmed_and_survives_that_loop(self) -> None:
        for has_task in (False, True):
            received: list[Any] = []
            loop, sent = self.idle_loop(received), self.send()
            self.reactor.advance(START_TIMEOUT)
            self.assertIsNone(self.network.result(sent))
            if has_task:
                self.turn_loop(loop, 1)
            loop.close()
            self.reactor.advance(LOOP_CHECK_INTERVAL)
            self.assertEqual((received, self.loop_caller.wait_for_confirmed(0)), ([], 1))
            asyncio.run(self.adopt(iterations=3))
            self.reactor.turn()
            self.assertEqual(received, ["message"])

    def test_confirmed_message_survives_the_cancellation_of_its_task(self) -> None:
        received: list[Any] = []
        loop, _ = self.idle_loop(received), self.send()
        self.reactor.advance(START_TIMEOUT)
        loop.call_soon(lambda: [task.cancel() for task in asyncio.all_tasks()])
        self.turn_loop(loop, 6)
        self.assertEqual(received, ["message"])

    def test_message_behind_a_running_request_is_confirmed_and_handled_even_if_the_handler_is_removed(self) -> None:
        gate, received, hub = threading.Event(), list[Any](), SubscriptionHub()
        self.addCleanup(gate.set)
        started, caller = threading.Event(), ThreadCaller(self.reactor, bool, hub)
        callback = Callback(lambda direct: (started.set(), gate.wait(TIMEOUT), received.append(direct.value)))
        self.handle_with(caller, callback)
        self.sender.ask(self.recipient.peer, "request")
        sent = self.send()
        self.assertTrue(started.wait(TIMEOUT))
        self.reactor.advance(START_TIMEOUT)
        self.assertIsNone(self.network.result(sent))
        callback.is_removed = hub.is_stopping = True
        self.assertEqual(caller.wait_for_confirmed(0), 1)
        gate.set()
        self.assertEqual((caller.wait_for_confirmed(TIMEOUT), received), (0, ["request", "message"]))

    def test_stop_waits_for_a_message_that_is_confirmed_by_the_start_of_its_handler(self) -> None:
        gate, ended, hub = threading.Event(), list[bool](), SubscriptionHub()
        caller, hub.is_stopping = ThreadCaller(self.reactor, bool, hub), True
        self.handle_with(caller, Callback(lambda direct: ended.append(gate.wait(TIMEOUT))))
        self.send()
        self.reactor.turn()
        when_waiting(caller, gate.set)
        self.assertEqual((caller.wait_for_confirmed(TIMEOUT), ended), (0, [True]))

    def start_during_stop(self, is_request=False, is_reserved=False):
        """Start a handler that blocks. Return its caller, and whether the handler knows that the stop awaits it."""
        gate, seen, hub = threading.Event(), queue.SimpleQueue(), SubscriptionHub()
        self.addCleanup(gate.set)
        caller, hub.is_stopping = ThreadCaller(self.reactor, bool, hub), True
        callback = Callback(lambda _: (seen.put(awaited_by.get()), gate.wait()), is_reserved=is_reserved)
        caller.answer(callback, Direct(1, "a", "", 0.0, is_request))
        return caller, seen.get(timeout=TIMEOUT) is hub

    def test_stop_awaits_neither_a_request_nor_a_message_that_the_inbox_waits_for(self) -> None:
        for caller, is_awaited in self.start_during_stop(is_request=True), self.start_during_stop(is_reserved=True):
            when_waiting(caller, self.fail)
            self.assertEqual((caller.wait_for_confirmed(TIMEOUT), is_awaited), (0, False))

    def test_hurry_ends_a_wait_in_another_thread(self) -> None:
        (caller, is_awaited), is_waiting = self.start_during_stop(), threading.Event()
        self.assertTrue(is_awaited)
        when_waiting(caller, is_waiting.set)
        stop = threading.Thread(target=caller.wait_for_confirmed, args=[2 * TIMEOUT], daemon=True)
        stop.start()
        self.assertTrue(is_waiting.wait(TIMEOUT))
        caller.hurry()
        stop.join(TIMEOUT)
        self.assertFalse(stop.is_alive())

    def test_stop_does_not_wait_for_a_handler_that_started_before_it(self) -> None:
        started, gate, ended, hub = threading.Semaphore(0), threading.Semaphore(0), list[Any](), SubscriptionHub()
        self.addCleanup(gate.release)

        def handle(direct: Any) -> None:
            started.release()
            gate.acquire(timeout=TIMEOUT)
            ended.append(direct.value)

        caller = ThreadCaller(self.reactor, bool, hub)
        self.handle_with(caller, Callback(handle))
        self.sender.ask(self.recipient.peer, "request")
        self.send()
        self.reactor.advance(START_TIMEOUT)
        gate.release()
        self.assertTrue(all(started.acquire(timeout=TIMEOUT) for _ in range(2)))
        hub.is_stopping = True
        self.assertEqual((caller.wait_for_confirmed(2 * TIMEOUT), ended), (0, ["request"]))

    def test_refused_message_is_not_confirmed_by_the_timeout(self) -> None:
        confirmed = list[bool]()
        confirmation = Confirmation(self.reactor, SimpleNamespace(on_started=lambda: confirmed.append(True)))
        self.assertTrue(confirmation.try_refuse())
        self.reactor.advance(START_TIMEOUT)
        self.assertEqual((confirmed, confirmation.is_confirmed), ([], False))
