"""Tests for `Node.ask_all`, the scatter-gather request."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import Direct, MessageTooBig, NotRunning
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import INQUIRY_MAX
from twisted_p2p.testing import MemoryNetwork


class AskAllTests(SynchronousTestCase):
    """Five nodes, of which the first sends the requests."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(3)
        self.node, *self.others = [self.network.node() for _ in range(5)]
        self.network.settle()

    def test_each_handler_is_called_once_with_value_origin_and_topic(self) -> None:
        asked: list[Direct] = []
        for number, other in enumerate(self.others):

            def respond(direct: Direct, number: int = number) -> Any:
                asked.append(direct)
                return {"height": number}

            other.on_direct(respond, topic="height")
        began = self.network.world.now
        answers = self.network.result(self.node.ask_all([1, "x"], topic="height"))
        self.assertEqual(answers, {other.peer: {"height": number} for number, other in enumerate(self.others)})
        self.assertLess(self.network.world.now - began, 0.1)
        self.assertEqual(
            [(each.message, each.origin, each.topic) for each in asked], [([1, "x"], self.node.peer, "height")] * 4
        )

    def test_missing_failing_oversized_and_slow_responses_are_omitted(self) -> None:
        """The slow handler is cancelled."""
        silent, failing, long, slow = self.others
        waiting: Deferred[Any] = Deferred()
        silent.on_direct(lambda direct: 1, topic="another")
        failing.on_direct(lambda direct: 1 / 0)
        long.on_direct(lambda direct: "x" * LAN.message_max)
        slow.on_direct(lambda direct: waiting)
        began = self.network.world.now
        self.assertEqual(self.network.result(self.node.ask_all("?", timeout=2)), {})
        self.assertEqual(round(self.network.world.now - began), 2)
        self.network.advance(0.5)
        self.assertTrue(waiting.called)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError, MessageTooBig)), 2)

    def test_frozen_peer_does_not_block_the_other_responses(self) -> None:
        for other in self.others:
            other.on_direct(lambda direct: direct.message + 1)
        self.network.freeze(self.others[0])
        self.assertEqual(
            self.network.result(self.node.ask_all(1, timeout=3)), {other.peer: 2 for other in self.others[1:]}
        )

    def test_eleventh_request_is_delayed_by_the_rate_limit_and_then_answered(self) -> None:
        for other in self.others:
            other.on_direct(lambda direct: direct.message)
        began = self.network.world.now
        asked = [self.node.ask_all(number) for number in range(11)]
        for number, each in enumerate(asked):
            self.assertEqual(self.network.result(each), {other.peer: number for other in self.others})
        self.assertEqual(round(self.network.world.now - began, 1), 0.3)

    def test_invalid_arguments_raise_and_stop_fails_pending_requests(self) -> None:
        self.assertRaises(MessageTooBig, self.node.ask_all, "x" * INQUIRY_MAX)
        self.assertRaises(ValueError, self.node.ask_all, 1, timeout=61)
        self.assertRaises(ValueError, self.node.ask_all, 1, timeout=None)
        for other in self.others:
            other.on_direct(lambda direct: Deferred())
        asked = self.node.ask_all(1)
        self.network.advance(0.1)
        self.node.stopService()
        self.failureResultOf(asked, NotRunning)
        self.assertRaises(NotRunning, self.node.ask_all, 1)
