"""A direct message is confirmed when its handler starts, not while it waits for a thread or an event loop."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.networks.test_threadcallbacks import TIMEOUT, Reactor
from twisted_p2p import AskError
from twisted_p2p.networks.asynciocallbacks import LOOP_CHECK_INTERVAL, LoopCaller
from twisted_p2p.networks.nodethread import CallbackRunner
from twisted_p2p.networks.threadcallbacks import ThreadCaller
from twisted_p2p.nodes.callbackregistry import Callback
from twisted_p2p.testing import MemoryNetwork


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
        loop, caller = asyncio.new_event_loop(), LoopCaller(self.reactor, bool)
        self.addCleanup(loop.close)

        async def adopt() -> None:
            caller.adopt_current_loop()

        loop.run_until_complete(adopt())
        self.handle_with(caller, Callback(lambda direct: received.append(direct.value)))
        return loop

    def test_message_is_confirmed_once_the_event_loop_runs(self) -> None:
        received: list[Any] = []
        loop, sent = self.idle_loop(received), self.send()
        self.assertNoResult(sent)
        loop.run_until_complete(asyncio.sleep(0))
        self.reactor.turn()
        self.assertEqual((self.network.result(sent), received), (None, ["message"]))

    def test_sender_gets_an_error_if_the_event_loop_closes_first(self) -> None:
        loop, sent = self.idle_loop([]), self.send()
        loop.close()
        self.reactor.advance(LOOP_CHECK_INTERVAL)
        self.assertRaises(AskError, self.network.result, sent)
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
