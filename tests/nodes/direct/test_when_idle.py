"""Tests for `Node.when_idle`. `tests/live/api/live_when_idle.py` covers threads and event loops."""

from twisted.internet.defer import CancelledError, Deferred, gatherResults

from tests.nodes.direct.test_direct_messaging import DirectCase
from twisted_p2p import NoAnswer, NotRunning, PeerLost
from twisted_p2p.nodes.waiters import pause


class WhenIdleTests(DirectCase):
    """Bob is the worker."""

    def setUp(self) -> None:
        super().setUp()
        self.finished: list[object] = []

    async def work(self, request):
        await pause(self.bob.shell.clock, 5)
        self.finished.append(request.value)
        return request.value

    def finished_when_idle(self) -> list[object]:
        self.network.advance(1)
        return self.network.result(self.bob.when_idle().addCallback(lambda _: [*self.finished]))

    def test_idle_node_returns_at_once_even_with_a_timeout_of_zero(self) -> None:
        self.bob.on_direct(lambda request: 1)
        self.ask(None)
        self.successResultOf(self.bob.when_idle(0))

    def test_running_request_is_answered_although_the_worker_then_stops(self) -> None:
        self.bob.on_direct(self.work)
        asked = self.alice.ask(self.bob.id, 7)
        self.network.advance(1)
        self.bob.remove_callback(self.work)
        self.bob.when_idle().addCallback(lambda _: self.bob.stopService())
        self.assertEqual(self.network.result(asked), 7)

    def test_stop_alone_still_fails_the_request_and_the_error_names_the_remedy(self) -> None:
        self.bob.on_direct(self.work)
        asked = self.alice.ask(self.bob.id, 7)
        self.network.advance(1)
        self.bob.stopService()
        self.assertIn("when_idle", str(self.assertRaises(PeerLost, self.network.result, asked)))

    def test_drained_worker_finishes_its_job_and_its_waiting_ones_go_to_another(self) -> None:
        self.bob.on_direct(self.work, "jobs", concurrency=1)
        asked = gatherResults([self.alice.ask_any(number, "jobs") for number in range(3)])
        self.network.advance(1)
        self.network.node().on_direct(lambda request: "other", "jobs")
        self.bob.remove_callback(self.work)
        self.bob.when_idle().addCallback(lambda _: self.bob.stopService())
        self.assertEqual(self.network.result(asked), [0, "other", "other"])

    def test_requests_that_wait_for_a_slot_count(self) -> None:
        self.bob.on_direct(self.work, concurrency=1)
        for number in range(3):
            self.alice.ask(self.bob.id, number)
        self.assertEqual(self.finished_when_idle(), [0, 1, 2])

    def test_node_is_not_idle_between_two_queued_calls(self) -> None:
        for call, concurrency in (self.alice.send, None), (self.alice.ask, 1):
            jobs = [Deferred(), Deferred()]
            self.bob.on_direct(lambda request, jobs=jobs: jobs[request.value], concurrency=concurrency)
            for number in range(2):
                call(self.bob.id, number)
            self.network.advance(1)
            jobs[0].callback(None)
            self.failureResultOf(self.bob.when_idle(0), TimeoutError)
            jobs[1].callback(None)
            self.network.result(self.bob.when_idle(1))

    def test_direct_messages_count(self) -> None:
        self.bob.on_direct(self.work)
        for number in range(2):
            self.alice.send(self.bob.id, number)
        self.assertEqual(self.finished_when_idle(), [0, 1])

    def test_scatter_gather_request_counts(self) -> None:
        self.bob.on_direct(self.work)
        self.alice.ask_all(7, timeout=20)
        self.assertEqual(self.finished_when_idle(), [7])

    def test_call_to_the_own_service_counts(self) -> None:
        self.bob.on_direct(self.work, "jobs")
        self.bob.ask_any(7, "jobs")
        self.assertEqual(self.finished_when_idle(), [7])

    def test_clean_up_of_a_handler_whose_caller_has_given_up_counts(self) -> None:
        async def work(request):
            try:
                await Deferred()
            finally:
                await self.work(request)

        self.bob.on_direct(work)
        self.assertRaises(NoAnswer, self.ask, 7, timeout=1)
        self.assertEqual(self.finished_when_idle(), [7])

    def test_stream_counts_until_its_caller_has_read_it(self) -> None:
        self.bob.on_direct(lambda request: iter(range(10**6)))
        stream = self.alice.ask_stream(self.bob.id, None)
        self.network.result(anext(stream))
        self.assertRaises(TimeoutError, self.network.result, self.bob.when_idle(1))
        stream.close()
        self.network.result(self.bob.when_idle(1))

    def test_clean_up_of_a_closed_stream_counts(self) -> None:
        async def produce(request):
            try:
                yield 1
                await Deferred()
            finally:
                await self.work(request)

        self.bob.on_direct(produce)
        with self.alice.ask_stream(self.bob.id, 7) as stream:
            self.network.result(anext(stream))
        self.assertEqual(self.finished_when_idle(), [7])

    def test_handler_that_has_failed_does_not_count(self) -> None:
        async def fail(request):
            raise ZeroDivisionError(await self.work(request))

        self.bob.on_direct(fail)
        self.alice.ask(self.bob.id, 7).addErrback(lambda _: None)
        self.assertEqual(self.finished_when_idle(), [7])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_request_of_the_protocol_does_not_count(self) -> None:
        held = []
        self.bob.directs.set_internal_handler("p2p.test", lambda request: held.append(request) or Deferred())
        self.alice.directs.ask(self.bob.id, 1, "p2p.test", True, None)
        self.network.advance(1)
        self.assertEqual(len(held), 1)
        self.successResultOf(self.bob.when_idle())

    def test_handler_continues_after_a_timeout_and_after_a_cancellation_of_the_wait(self) -> None:
        self.bob.on_direct(self.work)
        asked = self.alice.ask(self.bob.id, 7)
        self.network.advance(1)
        error = self.assertRaises(TimeoutError, self.network.result, self.bob.when_idle(1.5))
        self.assertIn("still running after 1.5 s", str(error))
        waiting = self.bob.when_idle()
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.assertEqual(self.network.result(asked), 7)

    def test_stop_fails_the_wait_and_later_calls(self) -> None:
        self.bob.on_direct(self.work)
        self.alice.ask(self.bob.id, 7).addErrback(lambda _: None)
        self.network.advance(1)
        waiting = self.bob.when_idle(None)
        self.bob.stopService()
        self.assertRaises(NotRunning, self.network.result, waiting)
        self.assertRaises(NotRunning, self.bob.when_idle)

    def test_invalid_timeout_is_raised_at_once(self) -> None:
        self.assertRaises(TypeError, self.bob.when_idle, "soon")
