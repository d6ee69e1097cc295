"""Tests for direct messages and RPC through the `Node` API."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AskError, Direct, LogError, NoAnswer, Node, NotJSON, NotRunning, PeerAway, PeerLost
from twisted_p2p.nodes.direct_messaging import FAILURE_LOG_LIMIT
from twisted_p2p.nodes.wire_errors import HANDLER_FAILED, from_wire, to_wire
from twisted_p2p.testing import MemoryNetwork


class DirectCase(SynchronousTestCase):
    """Two connected nodes: Alice sends requests to Bob."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.alice, self.bob = self.network.node(), self.network.node()
        self.network.settle()

    def ask(self, value: Any, topic: str = "", timeout: float | None = 30.0) -> Any:
        return self.network.result(self.alice.ask(self.bob.peer, value, topic, timeout))


class AskTests(DirectCase):
    """Requests and their possible outcomes."""

    def test_handler_gets_value_origin_and_topic_and_its_result_is_the_response(self) -> None:
        asked: list[Direct] = []
        self.bob.on_direct(lambda request: asked.append(request) or {"sum": sum(request.message)}, topic="add")
        self.assertEqual(self.ask([1, 2, 3], "add"), {"sum": 6})
        [request] = asked
        self.assertEqual((request.message, request.origin, request.topic), ([1, 2, 3], self.alice.peer, "add"))
        self.assertLess(abs(request.time - self.network.world.seconds()), 1)

    def test_request_goes_to_the_latest_topic_handler_or_the_default_or_is_rejected(self) -> None:
        self.bob.on_direct(lambda request: "first", topic="a")
        self.bob.on_direct(lambda request: "second", topic="a")
        self.assertEqual(self.ask(None, "a"), "second")
        self.assertIn("has no handler", str(self.assertRaises(AskError, self.ask, None, "b")))
        self.bob.on_direct(lambda request: "any")
        self.assertEqual((self.ask(None, "b"), self.ask(None), self.ask(None, "a")), ("any", "any", "second"))

    def test_async_handler_can_send_requests_and_does_not_block_other_requests(self) -> None:
        slow: Deferred[str] = Deferred()
        self.bob.on_direct(lambda request: slow, topic="slow")

        async def back(request: Direct) -> Any:
            return [await self.bob.ask(request.origin, request.message)]

        self.bob.on_direct(back, topic="back")
        self.alice.on_direct(lambda request: request.message + 1)
        waiting = self.alice.ask(self.bob.peer, None, "slow")
        self.assertEqual(self.ask(1, "back"), [2])
        self.assertNoResult(waiting)
        slow.callback("at last")
        self.assertEqual(self.network.result(waiting), "at last")

    def test_ask_error_reaches_the_caller_and_other_errors_are_only_logged_remotely(self) -> None:

        def refuse(request: Direct) -> None:
            raise AskError("No such block \ud800.")

        self.bob.on_direct(refuse, topic="refuse")
        self.assertEqual(str(self.assertRaises(AskError, self.ask, 1, "refuse")), "No such block ?.")
        for topic, answer in (("divide", lambda request: 1 / 0), ("no JSON", lambda request: {1, 2})):
            self.bob.on_direct(answer, topic=topic)
            self.assertIn("The peer's handler failed", str(self.assertRaises(AskError, self.ask, 1, topic)))
        self.assertEqual([type(failure.value) for failure in self.flushLoggedErrors()], [ZeroDivisionError, NotJSON])

    def test_handler_failure_keeps_its_released_text_on_the_wire(self) -> None:
        """Peers compare this text to recognise a temporary failure."""
        released = "The callback there has failed: the log of that peer says why."
        self.assertEqual((to_wire(HANDLER_FAILED), from_wire(released)), (released, HANDLER_FAILED))

    def test_response_during_a_log_failure_is_dropped_without_an_error(self) -> None:
        """All links are closed then, so the response has no recipient."""
        answer: Deferred[int] = Deferred()
        self.bob.on_direct(lambda request: answer)
        self.alice.ask(self.bob.peer, None).addErrback(lambda _: None)
        self.network.advance(1)

        def broken(call: object) -> None:
            raise LogError

        self.patch(self.bob.shell, "run", broken)
        answer.callback(1)
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_request_can_be_cancelled_during_a_log_failure(self) -> None:
        self.bob.on_direct(lambda request: Deferred())
        asked = self.alice.ask(self.bob.peer, None)
        self.network.advance(1)

        def broken(call: object) -> None:
            raise LogError

        self.patch(self.alice.shell, "run", broken)
        asked.cancel()
        self.failureResultOf(asked, CancelledError)

    def test_logging_of_handler_failures_is_rate_limited(self) -> None:
        self.bob.on_direct(lambda request: 1 / 0)
        for _ in range(100):
            self.assertRaises(AskError, self.ask, 1)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), FAILURE_LOG_LIMIT[0])

    def test_timeout_or_cancellation_cancels_the_remote_handler(self) -> None:
        cancelled: list[Deferred[None]] = []
        self.bob.on_direct(lambda request: Deferred(cancelled.append))
        self.assertRaises(NoAnswer, self.ask, None, timeout=5)
        self.network.advance(1)
        self.assertEqual(len(cancelled), 1)
        withdrawn = self.alice.ask(self.bob.peer, None)
        self.network.advance(1)
        withdrawn.cancel()
        self.failureResultOf(withdrawn, CancelledError)
        self.network.advance(1)
        self.assertEqual(len(cancelled), 2)

    def test_killed_peer_fails_pending_requests_as_lost_and_new_ones_as_away(self) -> None:
        self.bob.on_direct(lambda request: Deferred())
        waiting = self.alice.ask(self.bob.peer, None)
        self.network.advance(1)
        self.network.kill(self.bob)
        self.assertRaises(PeerLost, self.network.result, waiting)
        self.assertRaises(PeerAway, self.ask, None)

    def test_request_without_timeout_to_a_frozen_peer_fails_with_peer_lost(self) -> None:
        self.network.freeze(self.bob)
        self.assertRaises(PeerLost, self.ask, None, timeout=None)

    def test_stopping_the_node_fails_its_pending_requests(self) -> None:
        self.bob.on_direct(lambda request: Deferred())
        waiting = self.alice.ask(self.bob.peer, None, timeout=None)
        self.network.advance(1)
        stopped = self.alice.stopService()
        self.network.advance(10)
        self.successResultOf(stopped)
        self.assertIsInstance(self.failureResultOf(waiting).value, PeerLost | NotRunning)
        self.assertRaises(NotRunning, self.alice.ask, self.bob.peer, None)

    def test_invalid_peer_topic_timeout_or_value_raises_immediately(self) -> None:
        for peer in ("bob", self.bob.peer.upper(), self.alice.peer):
            self.assertRaises(ValueError, self.alice.ask, peer, 1)
        self.assertRaises(TypeError, self.alice.ask, None, 1)
        self.assertRaises(TypeError, self.alice.ask, self.bob.peer, 1, topic=5)
        self.assertRaises(TypeError, self.alice.ask, self.bob.peer, 1, timeout="soon")
        self.assertRaises(NotJSON, self.alice.ask, self.bob.peer, {1})
        self.assertRaises(TypeError, self.alice.on_direct, 5)
        self.assertRaises(PeerAway, self.network.result, self.alice.ask("0" * 64, 1))

    def test_errback_at_stop_can_cancel_another_pending_request(self) -> None:
        self.bob.on_direct(lambda request: Deferred())
        kinds = (
            (lambda: self.alice.ask(self.bob.peer, 1), self.alice.directs.end),
            (lambda: self.alice.ask_all(1), self.alice._Node__parts.inquiries.stop),
        )
        for ask, end in kinds:
            first, second = ask(), ask()
            first.addErrback(lambda failure, second=second: second.cancel() or failure)
            end()
            self.failureResultOf(first, NotRunning)
            self.failureResultOf(second, CancelledError)


class SendTests(DirectCase):
    """Direct messages, which have no response."""

    def send(self, *values: Any) -> list[Deferred[None]]:
        return [self.alice.send(self.bob.peer, value, "chat") for value in values]

    def test_messages_reach_only_the_recipient_in_order_and_are_acknowledged(self) -> None:
        carol, received, elsewhere = self.network.node(), list[Any](), list[Any]()
        self.bob.on_direct(lambda message: received.append(message.message), topic="chat")
        for callback in (carol.on_direct, carol.on_message, self.bob.on_message):
            callback(elsewhere.append)
        self.network.settle()
        sent = self.send("one", {"two": 2}, None)
        self.network.advance(1)
        self.assertEqual([self.successResultOf(each) for each in sent], [None] * 3)
        self.assertEqual((received, elsewhere), (["one", {"two": 2}, None], []))

    def test_queue_of_a_sender_is_removed_once_its_handler_finishes(self) -> None:
        taken: Deferred[None] = Deferred()
        self.bob.on_direct(lambda message: taken)
        self.network.result(self.alice.send(self.bob.peer, 1))
        self.assertEqual(len(self.bob.directs.inbox._queues), 1)
        taken.callback(None)
        self.assertEqual(self.bob.directs.inbox._queues, {})

    def test_next_message_waits_for_the_previous_handler(self) -> None:
        """A message is acknowledged when its own handler starts."""
        received: list[tuple[str, Deferred[None]]] = []
        self.bob.on_direct(lambda message: received.append((message.message, Deferred())) or received[-1][1])
        sent = self.send("one", "two")
        self.network.advance(1)
        self.successResultOf(sent[0])
        self.assertNoResult(sent[1])
        received[0][1].callback(None)
        self.network.advance(1)
        self.successResultOf(sent[1])
        self.assertEqual([text for text, _ in received], ["one", "two"])

    def test_missing_handler_is_reported_to_the_sender_but_a_failing_handler_is_not(self) -> None:
        [sent] = self.send("hello")
        self.network.advance(1)
        self.failureResultOf(sent, AskError)
        self.bob.on_direct(lambda message: 1 / 0)
        [sent] = self.send("hello")
        self.network.advance(1)
        self.successResultOf(sent)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_handlers_that_send_to_each_other_do_not_deadlock(self) -> None:

        def play(node: Node) -> Any:
            return lambda ball: node.send(ball.origin, ball.message + 1) if ball.message < 500 else succeed(None)

        last: list[int] = []
        for node in (self.alice, self.bob):
            node.on_direct(play(node))
        self.bob.on_direct(lambda ball: last.append(ball.message) or play(self.bob)(ball))
        self.network.result(self.alice.send(self.bob.peer, 1))
        self.network.advance(20)
        self.assertEqual(last[-1], 499)


class MetadataTests(DirectCase):
    """The metadata that peers publish about themselves."""

    def test_metadata_reaches_all_peers_and_rapid_updates_are_coalesced(self) -> None:
        carol = self.network.node(about={"nick": "Zoë & co", "roles": "miner"})
        self.network.settle()
        for node in (self.alice, carol):
            self.assertEqual(node.about(carol.peer), {"nick": "Zoë & co", "roles": "miner"})
        self.assertEqual(self.alice.about(self.bob.peer), {})
        carol.set_about({"nick": "Zoe"})
        self.network.advance(1)
        self.assertEqual(self.alice.about(carol.peer), {"nick": "Zoe"})
        for nick in ("a", "b", "c"):
            carol.set_about({"nick": nick})
        self.network.advance(1)
        self.assertEqual(self.alice.about(carol.peer), {"nick": "Zoe"})
        self.network.advance(10)
        self.assertEqual(self.alice.about(carol.peer), {"nick": "c"})

    def test_invalid_metadata_and_peer_ids_are_rejected(self) -> None:
        for about in ({"p2p": "3"}, {"p2p-doors": ""}, {"nick": "x" * 400}, {"nick": "\ud800"}):
            self.assertRaises(ValueError, self.alice.set_about, about)
        for about in ("ann", {"age": 5}, ["nick"]):
            self.assertRaises(TypeError, self.alice.set_about, about)
        self.assertRaises(ValueError, self.alice.about, "bob")
        self.assertEqual(self.alice.about("0" * 64), {})
