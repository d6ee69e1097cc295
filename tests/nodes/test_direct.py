"""Messages and questions to one peer, as an application has them."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AskError, Direct, LogError, NoAnswer, Node, NotJSON, NotRunning, PeerAway, PeerLost
from twisted_p2p.nodes.direct import LOGGED
from twisted_p2p.testing import MemoryNetwork


class Case(SynchronousTestCase):
    """Alice asks Bob."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.alice, self.bob = self.network.node(), self.network.node()
        self.network.settle()

    def ask(self, value: Any, topic: str = "", timeout: float | None = 30.0) -> Any:
        return self.network.result(self.alice.ask(self.bob.peer, value, topic, timeout))


class AskTests(Case):
    """Questions, and what may come of them."""

    def test_answer(self) -> None:
        """The asker gets what the callback returns; the callback knows who asks, and what about."""
        asked: list[Direct] = []
        self.bob.on_direct(lambda question: asked.append(question) or {"sum": sum(question.message)}, topic="add")
        self.assertEqual(self.ask([1, 2, 3], "add"), {"sum": 6})
        [question] = asked
        self.assertEqual((question.message, question.origin, question.topic), ([1, 2, 3], self.alice.peer, "add"))
        self.assertLess(abs(question.time - self.network.world.seconds()), 1)

    def test_topics(self) -> None:
        """Each topic has one callback, the last; what has none goes to the one for all, or is refused."""
        self.bob.on_direct(lambda question: "first", topic="a")
        self.bob.on_direct(lambda question: "second", topic="a")
        self.assertEqual(self.ask(None, "a"), "second")
        self.assertIn("has no handler", str(self.assertRaises(AskError, self.ask, None, "b")))
        self.bob.on_direct(lambda question: "any")
        self.assertEqual((self.ask(None, "b"), self.ask(None), self.ask(None, "a")), ("any", "any", "second"))

    def test_later(self) -> None:
        """A callback may take its time, by a Deferred or a coroutine, and ask itself; others are answered meanwhile."""
        slow: Deferred[str] = Deferred()
        self.bob.on_direct(lambda question: slow, topic="slow")

        async def back(question: Direct) -> Any:
            return [await self.bob.ask(question.origin, question.message)]

        self.bob.on_direct(back, topic="back")
        self.alice.on_direct(lambda question: question.message + 1)
        waiting = self.alice.ask(self.bob.peer, None, "slow")
        self.assertEqual(self.ask(1, "back"), [2])
        self.assertNoResult(waiting)
        slow.callback("at last")
        self.assertEqual(self.network.result(waiting), "at last")

    def test_raising(self) -> None:
        """An AskError is for the asker; any other error is logged there, and the asker hears only that it failed."""

        def refuse(question: Direct) -> None:
            raise AskError("No such block \ud800.")

        self.bob.on_direct(refuse, topic="refuse")
        self.assertEqual(str(self.assertRaises(AskError, self.ask, 1, "refuse")), "No such block ?.")
        for topic, answer in (("divide", lambda question: 1 / 0), ("no JSON", lambda question: {1, 2})):
            self.bob.on_direct(answer, topic=topic)
            self.assertIn("the log of that peer says why", str(self.assertRaises(AskError, self.ask, 1, topic)))
        self.assertEqual([type(failure.value) for failure in self.flushLoggedErrors()], [ZeroDivisionError, NotJSON])

    def test_log_failed(self) -> None:
        """An answer that is ready while the log takes nothing is nobody's: all links have ended. It is no error."""
        answer: Deferred[int] = Deferred()
        self.bob.on_direct(lambda question: answer)
        self.alice.ask(self.bob.peer, None).addErrback(lambda _: None)
        self.network.advance(1)

        def broken(call: object) -> None:
            raise LogError

        self.patch(self.bob.shell, "run", broken)
        answer.callback(1)
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_withdrawn_while_log_fails(self) -> None:
        """A question can be withdrawn, whatever the log does."""
        self.bob.on_direct(lambda question: Deferred())
        asked = self.alice.ask(self.bob.peer, None)
        self.network.advance(1)

        def broken(call: object) -> None:
            raise LogError

        self.patch(self.alice.shell, "run", broken)
        asked.cancel()
        self.failureResultOf(asked, CancelledError)

    def test_raising_for_ever(self) -> None:
        """Who makes a callback fail again and again does not fill the log."""
        self.bob.on_direct(lambda question: 1 / 0)
        for _ in range(100):
            self.assertRaises(AskError, self.ask, 1)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), LOGGED[0])

    def test_silent(self) -> None:
        """Who has no answer in time is asked no longer: its own work on it is cancelled."""
        cancelled: list[Deferred[None]] = []
        self.bob.on_direct(lambda question: Deferred(cancelled.append))
        self.assertRaises(NoAnswer, self.ask, None, timeout=5)
        self.network.advance(1)
        self.assertEqual(len(cancelled), 1)
        withdrawn = self.alice.ask(self.bob.peer, None)
        self.network.advance(1)
        withdrawn.cancel()
        self.failureResultOf(withdrawn, CancelledError)
        self.network.advance(1)
        self.assertEqual(len(cancelled), 2)

    def test_killed(self) -> None:
        """Who dies over a question may have had it; afterwards it is away, which is known at once or after a dial."""
        self.bob.on_direct(lambda question: Deferred())
        waiting = self.alice.ask(self.bob.peer, None)
        self.network.advance(1)
        self.network.kill(self.bob)
        self.assertRaises(PeerLost, self.network.result, waiting)
        self.assertRaises(PeerAway, self.ask, None)

    def test_frozen(self) -> None:
        """Who stands still is found out by its link, before a patient asker gives up."""
        self.network.freeze(self.bob)
        self.assertRaises(PeerLost, self.ask, None, timeout=None)

    def test_stopped(self) -> None:
        """The node that asks stops: nobody waits for ever."""
        self.bob.on_direct(lambda question: Deferred())
        waiting = self.alice.ask(self.bob.peer, None, timeout=None)
        self.network.advance(1)
        stopped = self.alice.stopService()
        self.network.advance(10)
        self.successResultOf(stopped)
        self.assertIsInstance(self.failureResultOf(waiting).value, PeerLost | NotRunning)
        self.assertRaises(NotRunning, self.alice.ask, self.bob.peer, None)

    def test_arguments(self) -> None:
        """What is no peer, no topic or no JSON is said at once."""
        for peer in ("bob", self.bob.peer.upper(), self.alice.peer):
            self.assertRaises(ValueError, self.alice.ask, peer, 1)
        self.assertRaises(TypeError, self.alice.ask, None, 1)
        self.assertRaises(TypeError, self.alice.ask, self.bob.peer, 1, topic=5)
        self.assertRaises(TypeError, self.alice.ask, self.bob.peer, 1, timeout="soon")
        self.assertRaises(NotJSON, self.alice.ask, self.bob.peer, {1})
        self.assertRaises(TypeError, self.alice.on_direct, 5)
        self.assertRaises(PeerAway, self.network.result, self.alice.ask("0" * 64, 1))

    def test_strangers(self) -> None:
        """In a larger network anybody can be asked, neighbour or not, and 5,000 questions are answered in order."""
        nodes = [self.network.node() for _ in range(12)]
        self.network.settle()
        heard: list[int] = []
        far = next(node for node in nodes if node.peer not in [each["peer"] for each in self.alice.connections])
        far.on_direct(lambda question: heard.append(question.message) or -question.message)
        asked = [self.alice.ask(far.peer, n) for n in range(5_000)]
        self.assertEqual(self.network.result(asked[-1]), -4_999)
        self.assertEqual([self.successResultOf(each) for each in asked[:-1]], [-n for n in range(4_999)])
        self.assertEqual(heard, [*range(5_000)])

    def test_cancelled_at_the_end(self) -> None:
        """When a node stops, its open questions fail; a program may cancel the others as soon as one has failed."""
        self.bob.on_direct(lambda question: Deferred())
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


class SendTests(Case):
    """Messages to one peer."""

    def send(self, *values: Any) -> list[Deferred[None]]:
        return [self.alice.send(self.bob.peer, value, "chat") for value in values]

    def test_arrives(self) -> None:
        """It arrives at that peer alone, in order, and the sender knows when it is there."""
        carol, heard, elsewhere = self.network.node(), list[Any](), list[Any]()
        self.bob.on_direct(lambda message: heard.append(message.message), topic="chat")
        for callback in (carol.on_direct, carol.on_message, self.bob.on_message):
            callback(elsewhere.append)
        self.network.settle()
        sent = self.send("one", {"two": 2}, None)
        self.network.advance(1)
        self.assertEqual([self.successResultOf(each) for each in sent], [None] * 3)
        self.assertEqual((heard, elsewhere), (["one", {"two": 2}, None], []))

    def test_nothing_left(self) -> None:
        """Of a peer that has said something nothing is left, however long the callback took for it."""
        taken: Deferred[None] = Deferred()
        self.bob.on_direct(lambda message: taken)
        self.network.result(self.alice.send(self.bob.peer, 1))
        self.assertEqual(len(self.bob.directs._queues), 1)
        taken.callback(None)
        self.assertEqual(self.bob.directs._queues, {})

    def test_one_at_a_time(self) -> None:
        """The next message waits until the callback of the one before is done; it has arrived when its own begins."""
        heard: list[tuple[str, Deferred[None]]] = []
        self.bob.on_direct(lambda message: heard.append((message.message, Deferred())) or heard[-1][1])
        sent = self.send("one", "two")
        self.network.advance(1)
        self.successResultOf(sent[0])
        self.assertNoResult(sent[1])
        heard[0][1].callback(None)
        self.network.advance(1)
        self.successResultOf(sent[1])
        self.assertEqual([text for text, _ in heard], ["one", "two"])

    def test_refused(self) -> None:
        """Nobody listens there: the sender is told. A callback that fails is the receiver's own matter."""
        [sent] = self.send("hello")
        self.network.advance(1)
        self.failureResultOf(sent, AskError)
        self.bob.on_direct(lambda message: 1 / 0)
        [sent] = self.send("hello")
        self.network.advance(1)
        self.successResultOf(sent)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_to_and_fro(self) -> None:
        """Two callbacks that answer each message by another one go on for ever, if they are let."""

        def play(node: Node) -> Any:
            return lambda ball: node.send(ball.origin, ball.message + 1) if ball.message < 500 else succeed(None)

        last: list[int] = []
        for node in (self.alice, self.bob):
            node.on_direct(play(node))
        self.bob.on_direct(lambda ball: last.append(ball.message) or play(self.bob)(ball))
        self.network.result(self.alice.send(self.bob.peer, 1))
        self.network.advance(20)
        self.assertEqual(last[-1], 499)


class AboutTests(Case):
    """What peers say of themselves to everybody."""

    def test_about(self) -> None:
        """Everybody can read it, also of who has said it before the start, and the last change counts."""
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

    def test_arguments(self) -> None:
        """What can't be said is refused, and nothing changes."""
        for about in ({"p2p": "3"}, {"p2p-doors": ""}, {"nick": "x" * 400}, {"nick": "\ud800"}):
            self.assertRaises(ValueError, self.alice.set_about, about)
        for about in ("ann", {"age": 5}, ["nick"]):
            self.assertRaises(TypeError, self.alice.set_about, about)
        self.assertRaises(ValueError, self.alice.about, "bob")
        self.assertEqual(self.alice.about("0" * 64), {})
