"""Tests for `on_direct(concurrency=N)`, and for `on_direct` as a decorator."""

from collections.abc import Iterator
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import Direct
from twisted_p2p.testing import MemoryNetwork


class ConcurrencyTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.worker, self.ann, self.bob = (self.network.node() for _ in range(3))
        self.network.settle()
        self.started: dict[Any, Deferred[Any]] = {}

    def hold(self, request: Direct) -> Deferred[Any]:
        return self.started.setdefault(request.value, Deferred())

    def running(self) -> list[Any]:
        self.network.advance(0.2)
        return [value for value, done in self.started.items() if not done.called]

    def test_limit_covers_all_callers_and_all_topics_of_the_handler(self) -> None:
        self.worker.on_direct(self.hold, ["a", "b"], concurrency=2)
        first = self.ann.ask(self.worker.peer, 1, "a")
        self.assertEqual(self.running(), [1])
        for number in (2, 3, 4):
            self.bob.ask(self.worker.peer, number, "b")
        self.assertEqual(self.running(), [1, 2])
        self.started[1].callback("done")
        self.assertEqual((self.running(), self.successResultOf(first)), ([2, 3], "done"))

    def test_failed_and_cancelled_calls_free_their_slots(self) -> None:
        self.worker.on_direct(self.hold, concurrency=1)
        calls = [self.ann.ask(self.worker.peer, number).addErrback(lambda _: None) for number in range(4)]
        self.running()
        calls[1].cancel()
        calls[0].cancel()
        self.assertEqual(self.running(), [2])
        self.started[2].errback(KeyError())
        self.assertEqual((self.running(), [*self.started]), ([3], [0, 2, 3]))
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)

    def test_messages_of_one_sender_run_concurrently_and_are_confirmed_when_they_start(self) -> None:
        self.worker.on_direct(self.hold, concurrency=2)
        sent = [self.ann.send(self.worker.peer, number) for number in range(3)]
        self.assertEqual(self.running(), [0, 1])
        self.successResultOf(sent[1])
        self.assertNoResult(sent[2])
        self.started[1].callback(None)
        self.assertEqual(self.running(), [0, 2])
        self.successResultOf(sent[2])

    def test_streamed_reply_holds_its_slot_until_it_ends(self) -> None:
        opened = []

        def count(request: Direct) -> Iterator[str]:
            opened.append(request.value)
            while True:
                yield "x" * 100_000

        self.worker.on_direct(count, concurrency=1)
        first, second = (self.ann.ask_stream(self.worker.peer, number) for number in range(2))
        self.network.advance(1)
        self.assertEqual(opened, [0])
        first.close()
        self.network.result(anext(second))
        self.assertEqual(opened, [0, 1])

    def test_no_waiting_handler_starts_after_the_stop(self) -> None:
        self.worker.on_direct(self.hold, concurrency=1)
        self.ann.ask(self.worker.peer, 0).addErrback(lambda _: None)
        self.ann.send(self.worker.peer, 1).addErrback(lambda _: None)
        self.running()
        self.network.result(self.worker.stopService())
        self.assertEqual((self.running(), [*self.started]), ([], [0]))

    def test_invalid_limits_are_rejected(self) -> None:
        for limit, error in ((0, ValueError), (1_001, ValueError), (True, TypeError), (1.5, TypeError)):
            self.assertIn("concurrency", str(self.assertRaises(error, self.worker.on_direct, concurrency=limit)))

    def test_decorator_registers_the_function_and_keeps_it(self) -> None:
        @self.worker.on_direct
        def other(request: Direct) -> str:
            return "other"

        @self.worker.on_direct(topic="jobs", concurrency=2)
        async def work(request: Direct) -> str:
            return "work"

        responses = [self.network.result(self.ann.ask(self.worker.peer, 0, topic)) for topic in ("jobs", "x")]
        self.assertEqual(responses, ["work", "other"])
        self.assertTrue(self.worker.remove_callback(work) and self.worker.remove_callback(other))
