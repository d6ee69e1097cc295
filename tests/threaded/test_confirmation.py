"""A direct message is confirmed when its handler starts or after a short wait, and is then never dropped."""

import asyncio
import queue
import threading
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.threaded.test_thread_callbacks import TIMEOUT, Reactor
from twisted_p2p import AskError, Direct
from twisted_p2p.nodes.pubsub.calls import Callback
from twisted_p2p.nodes.pubsub.hub import SubscriptionHub
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.threaded.asyncio_callbacks import LOOP_CHECK_INTERVAL, LoopCaller
from twisted_p2p.threaded.confirmation import START_TIMEOUT, Confirmation
from twisted_p2p.threaded.node_thread import CallbackRunner
from twisted_p2p.threaded.thread_callbacks import ThreadCaller, calling_handler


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
            self.assertEqual((received, self.recipient.directs.inbox.owed), ([], 1))
            asyncio.run(self.adopt(iterations=3))
            self.reactor.turn()
            self.assertEqual((received, self.recipient.directs.inbox.owed), (["message"], 0))

    def test_confirmed_message_survives_the_cancellation_of_its_task(self) -> None:
        received: list[Any] = []
        loop, _ = self.idle_loop(received), self.send()
        self.reactor.advance(START_TIMEOUT)
        loop.call_soon(lambda: [task.cancel() for task in asyncio.all_tasks()])
        self.turn_loop(loop, 6)
        self.assertEqual(received, ["message"])

    def block_threads(self) -> None:
        """Handle messages in threads. Each handler reports its start to `begun`, and then waits for `gate`."""
        self.begun, self.gate, self.hub = queue.SimpleQueue[Any](), threading.Semaphore(0), SubscriptionHub()
        self.addCleanup(self.gate.release, 2)
        self.callback = Callback(lambda _: (self.begun.put(calling_handler.get()[1]), self.gate.acquire()))
        self.handle_with(ThreadCaller(self.reactor, bool, self.hub), self.callback)

    def queue_behind_request(self) -> None:
        self.block_threads()
        self.sender.ask(self.recipient.peer, "request").addErrback(bool)
        sent = self.send()
        self.assertFalse(self.begun.get(timeout=TIMEOUT))
        self.reactor.advance(START_TIMEOUT)
        self.assertIsNone(self.network.result(sent))

    def finish_handler(self) -> None:
        self.gate.release()
        self.reactor.turn()

    def test_stop_awaits_a_queued_message_until_its_handler_returns_even_if_that_was_removed(self) -> None:
        self.queue_behind_request()
        self.callback.is_removed = self.hub.is_stopping = True
        stopped = self.recipient.stopService()
        self.network.advance(60)
        self.finish_handler()
        self.assertTrue(self.begun.get(timeout=TIMEOUT))
        self.network.advance(50)
        self.assertNoResult(stopped)
        self.finish_handler()
        self.network.result(stopped, 0.1)

    def test_stop_awaits_and_reports_a_message_that_is_confirmed_by_the_start_of_its_handler(self) -> None:
        self.block_threads()
        self.hub.is_stopping, events = True, logged(self)
        self.send()
        self.reactor.turn()
        self.assertTrue(self.begun.get(timeout=TIMEOUT))
        stopped = self.recipient.stopService(timeout=0)
        self.network.advance(9.9)
        self.assertNoResult(stopped)
        self.network.result(stopped, 1)
        self.assertIn("1 confirmed direct messages are not handled yet", "".join(texts(events)))

    def test_stop_does_not_wait_for_a_handler_that_started_before_it(self) -> None:
        self.queue_behind_request()
        self.finish_handler()
        self.assertFalse(self.begun.get(timeout=TIMEOUT))
        self.hub.is_stopping = True
        self.network.result(self.recipient.stopService(), 1)

    def test_stop_reports_but_does_not_await_a_message_whose_loop_is_closed(self) -> None:
        loop, _, events = self.idle_loop([]), self.send(), logged(self)
        self.reactor.advance(START_TIMEOUT)
        loop.close()
        self.recipient.directs.inbox.can_progress = self.loop_caller.progress_check()
        self.network.result(self.recipient.stopService(), 1)
        self.assertIn("1 confirmed direct messages are not handled yet", "".join(texts(events)))

    def test_handlers_can_progress_in_a_loop_that_the_stop_does_not_block_and_in_threads(self) -> None:
        loop, gate = self.idle_loop([]), threading.Event()
        self.addCleanup(gate.set)
        outside = self.loop_caller.progress_check()

        async def check() -> tuple[bool, bool]:
            return outside(), self.loop_caller.progress_check()()

        self.assertEqual((outside(), loop.run_until_complete(check())), (False, (True, False)))
        self.loop_caller.answer(Callback(lambda _: gate.wait(), is_blocking=True), Direct(1, "a", "", 0.0))
        self.assertTrue(outside())

    def test_message_whose_handler_starts_just_before_the_timeout_is_confirmed_once(self) -> None:
        confirmed = list[bool]()
        confirmation = Confirmation(self.reactor, SimpleNamespace(on_started=lambda: confirmed.append(True)))
        confirmation.on_started(is_owed=False)
        self.reactor.advance(START_TIMEOUT)
        self.reactor.turn()
        self.assertEqual((confirmed, confirmation.is_owed), ([True], False))

    def test_refused_message_is_not_confirmed_by_the_timeout(self) -> None:
        confirmed = list[bool]()
        confirmation = Confirmation(self.reactor, SimpleNamespace(on_started=lambda: confirmed.append(True)))
        self.assertTrue(confirmation.try_refuse())
        self.reactor.advance(START_TIMEOUT)
        self.assertEqual((confirmed, confirmation.is_owed), ([], False))
