"""The handlers and iterators of a `Node` do not see the context variables of other requests."""

from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import Direct
from twisted_p2p.testing import MemoryNetwork


class ContextTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.worker, self.ann = self.network.node(), self.network.node()
        self.network.settle()
        self.user = ContextVar("user", default="nobody")
        self.seen: list[str] = []

    def log_in(self, request: Direct) -> None:
        self.seen.append(self.user.get())
        self.user.set(request.value)

    def current_user(self) -> Iterator[str]:
        yield self.user.get()

    def result_of(self, call: Any) -> Any:
        waiting = Deferred.fromCoroutine(call) if not isinstance(call, Deferred) else call
        self.network.advance(1)
        return self.successResultOf(waiting)

    def test_requests_messages_and_streams_leave_no_values_behind(self) -> None:
        for concurrency in None, 1:
            self.worker.on_direct(self.log_in, concurrency=concurrency)
            self.result_of(self.ann.ask(self.worker.peer, "a"))
            self.result_of(self.ann.send(self.worker.peer, "b"))
            self.result_of(self.ann.ask_stream(self.worker.peer, "c").next_batch())
            self.result_of(self.ann.ask_all("d"))
            self.result_of(self.ann.ask_any("e"))
        self.assertEqual((self.seen, self.user.get()), (["nobody"] * 10, "nobody"))

    def test_handler_sees_what_the_program_sets_in_the_reactor_thread_at_any_time(self) -> None:
        self.user.set("before")
        self.worker.on_direct(self.log_in)
        self.result_of(self.ann.ask(self.worker.peer, "a"))
        self.user.set("after")
        self.result_of(self.ann.ask(self.worker.peer, "b"))
        self.assertEqual(self.seen, ["before", "after"])

    def test_job_that_another_job_starts_gets_the_values_of_the_program(self) -> None:
        async def delegate(request: Direct) -> None:
            self.user.set(request.value)
            await self.worker.ask_any("inner", "log-in")

        self.user.set("program")
        self.worker.on_direct(self.log_in, "log-in")
        self.worker.on_direct(delegate, "delegate")
        for _ in range(2):  # the second call knows the worker, and starts its handler at once
            self.result_of(self.ann.ask(self.worker.peer, "outer", "delegate"))
        self.assertEqual(self.seen, ["program"] * 2)

    def test_iterator_sees_the_values_of_its_handler(self) -> None:
        def plain(request: Direct) -> Iterator[str]:
            self.log_in(request)
            return self.current_user()

        async def coroutine(request: Direct) -> Iterator[str]:
            return plain(request)

        for name, handler in ("a", plain), ("b", coroutine), ("c", lambda request: succeed(plain(request))):
            self.worker.on_direct(handler)
            self.assertEqual(self.result_of(self.ann.ask_stream(self.worker.peer, name).next_batch()), [name])
        self.assertEqual(self.seen, ["nobody"] * 3)

    def test_iterator_does_not_see_the_values_of_the_job_that_wakes_its_handler(self) -> None:
        gate = Deferred[Any]()

        def wake(request: Direct) -> None:
            self.log_in(request)
            gate.callback(self.current_user())

        self.worker.on_direct(lambda _: gate, "wait")
        self.worker.on_direct(wake, "wake")
        items = Deferred.fromCoroutine(self.ann.ask_stream(self.worker.peer, None, "wait").next_batch())
        self.network.advance(1)
        self.result_of(self.ann.ask(self.worker.peer, "waker", "wake"))
        self.assertEqual(self.result_of(items), ["nobody"])
