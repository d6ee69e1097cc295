"""Tests for `async def` message callbacks, and for subscriptions to several topics."""

from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN, AskError, Gap, Message
from twisted_p2p.testing import MemoryNetwork


class TwoNodes(SynchronousTestCase):
    """Alice broadcasts, and Bob subscribes."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, retention_count=20))
        self.alice, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.seen: list[Any] = []
        self.gate: Deferred[None] = Deferred()

    def send(self, *values: Any, topic: str = "") -> None:
        for value in values:
            self.alice.broadcast(value, topic)
            self.network.advance(0.05)

    async def handle(self, message: Message) -> None:
        self.seen.append(message.value)
        if message.value == "wait":
            await self.gate
        if message.value == "fail":
            raise KeyError


class AsyncHandlerTests(TwoNodes):
    """A coroutine function gets one message at a time."""

    def test_next_message_waits_for_the_previous_call_but_other_callbacks_do_not(self) -> None:
        others: list[Message] = []
        self.bob.on_message(self.handle)
        self.bob.on_message(others.append)
        self.send("wait", "fail", 3)
        self.assertEqual((self.seen, len(others)), (["wait"], 3))
        self.gate.callback(None)
        self.network.advance(0.1)
        self.assertEqual(self.seen, ["wait", "fail", 3])
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)

    def test_base_exception_is_logged_and_delivery_continues(self) -> None:
        async def exiting(message: Message) -> None:
            self.seen.append(message.value)
            raise SystemExit

        self.bob.on_message(exiting)
        self.send(1, 2)
        self.assertEqual(self.seen, [1, 2])
        self.assertTrue(self.flushLoggedErrors(SystemExit))

    def test_callback_added_before_the_start_gets_messages(self) -> None:
        carol = self.network.node(start=False)
        carol.on_message(self.handle)
        carol.startService()
        self.network.settle()
        self.send(1)
        self.assertEqual(self.seen, [1])

    def test_removed_callback_is_not_called_again(self) -> None:
        self.bob.on_message(self.handle)
        self.send(1)
        self.assertTrue(self.bob.remove_callback(self.handle))
        self.send(2)
        self.assertEqual(self.seen, [1])

    def test_stop_cancels_the_running_call(self) -> None:
        self.bob.on_message(self.handle)
        self.send("wait", 2)
        self.network.result(self.bob.stopService())
        self.assertTrue(self.gate.called)
        self.assertEqual(self.seen, ["wait"])

    def test_messages_dropped_before_a_slow_callback_reads_them_are_reported_as_a_gap(self) -> None:
        gaps: list[Gap] = []
        self.bob.on_gap(gaps.append)
        self.bob.on_message(self.handle)
        self.send("wait", *range(60))
        self.network.advance(30)
        self.gate.callback(None)
        self.network.advance(0.1)
        self.assertEqual(self.seen[-1], 59)
        self.assertGreater(len(gaps), 0)
        self.assertEqual(len(self.seen) + sum(gap.last - gap.first + 1 for gap in gaps), 61)


class SeveralTopicsTests(TwoNodes):
    """`topic` may be a list."""

    def test_callbacks_and_readers_get_each_listed_topic_once(self) -> None:
        topics, plain = ["tx", "caf\u00e9", "tx"], list[Message]()
        self.bob.on_message(self.handle, topic=topics)
        self.bob.on_message(plain.append, topic=topics)
        reader = self.bob.messages(topic={*topics})
        for number, topic in enumerate(("tx", "", "cafe\u0301", "t")):
            self.send(number, topic=topic)
        self.assertEqual(self.seen, [0, 2])
        self.assertEqual([message.value for message in plain], [0, 2])
        self.assertEqual(self.network.result(reader.next_batch()), plain)

    def test_request_handler_serves_each_listed_topic(self) -> None:
        self.bob.on_direct(lambda request: request.topic, topic=("a", "b"))
        self.assertRaises(ValueError, self.bob.on_direct, print, topic=["c", "p2p.map"])
        for topic in "ab":
            self.assertEqual(self.network.result(self.alice.ask(self.bob.peer, None, topic)), topic)
        self.assertRaises(AskError, self.network.result, self.alice.ask(self.bob.peer, None, "c"))

    def test_empty_or_invalid_list_is_refused(self) -> None:
        for topics, error in (([], ValueError), ([None], ValueError), ([5], TypeError), (b"tx", TypeError)):
            self.assertRaises(error, self.bob.on_message, print, topic=topics)
