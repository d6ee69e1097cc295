"""Tests for `ask_any_stream`: a service call whose reply is streamed."""

from itertools import count

from twisted.internet.defer import CancelledError, Deferred, gatherResults

from tests.nodes.services.test_ask_any import ServiceCase
from twisted_p2p import AskError, NoAnswer, NoHandler, NotJSON, NotRunning, NotStarted, PeerLost, TypeMismatch
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.replies import server
from twisted_p2p.nodes.waiters import pause


class StreamCase(ServiceCase):
    def serve(self, node, name, pauses=(0, 0), topic="jobs", concurrency=1, error=None):
        """Add a handler that yields `name` after each pause, and return it."""

        async def handler(request):
            self.runs.append((node, request.value))
            for seconds in pauses:
                await pause(node.shell.clock, seconds)
                yield name
            if error is not None:
                raise error

        return node.on_direct(handler, topic, concurrency=concurrency)

    def open(self, value=None, **options):
        return self.caller.ask_any_stream(value, "jobs", **options)

    def read(self, stream):
        async def read():
            return [item async for item in stream]

        return Deferred.fromCoroutine(read())

    def all_of(self, stream):
        return self.network.result(self.read(stream))

    def first_of(self, stream):
        return self.network.result(anext(stream))

    def assert_all_free(self):
        self.network.advance(0.1)
        service = internals_of(self.caller).services.balancer._services["jobs"]
        self.assertEqual((service.users, service.table.outstanding), (0, {}))
        for node in self.caller, self.ann, self.bob:
            self.assertEqual(len(internals_of(node).stream_server), 0)


class ReplyTests(StreamCase):
    def test_items_of_many_pages_arrive_in_order_also_from_the_caller_itself(self):
        for worker in self.ann, self.caller:
            handler = worker.on_direct(lambda request: iter(range(request.value)), "jobs")
            self.assertEqual(self.all_of(self.open(100)), [*range(100)])
            self.assert_all_free()
            worker.remove_callback(handler)

    def test_plain_response_is_the_only_item_and_bytes_stay_bytes(self):
        self.ann.on_direct(lambda request: request.value, "jobs")
        self.assertEqual(self.all_of(self.open(b"\xff")), [b"\xff"])

    def test_item_that_does_not_match_the_type_ends_the_stream(self):
        self.serve(self.ann, "ann", [0, 100])
        self.assertRaises(TypeMismatch, self.all_of, self.open(type=int))
        self.assert_all_free()

    def test_invalid_arguments_raise_at_once(self):
        self.assertRaises(NotJSON, self.open, object())
        self.assertRaises(ValueError, self.open, retry=-1)
        self.assertRaises(TypeError, self.open, timeout=[])
        self.assertRaises(TypeError, self.open, type="int")
        self.assertRaises(ValueError, self.caller.ask_any_stream, 1, "p2p.stream")

    def test_topic_without_a_handler_raises_no_handler(self):
        self.assertIn("'jobs'", str(self.assertRaises(NoHandler, self.all_of, self.open())))

    def test_ask_any_names_the_method_for_a_streaming_handler(self):
        self.serve(self.ann, "ann")
        self.assertIn("ask_any_stream()", str(self.assertRaises(AskError, self.ask)))

    def test_timeout_applies_to_each_item_and_not_to_the_whole_stream(self):
        self.serve(self.ann, "ann", [0.8, 0.8, 0.8, 1.2])
        stream = self.open(timeout=1)
        self.assertEqual([self.first_of(stream) for _ in range(3)], ["ann"] * 3)
        self.assertRaises(NoAnswer, self.first_of, stream)
        self.assert_all_free()


class SlotTests(StreamCase):
    def test_waiting_streams_go_to_the_worker_that_becomes_free(self):
        self.serve(self.ann, "ann", [0, 5])
        self.serve(self.bob, "bob", [0, 0.2])
        results = self.network.result(gatherResults([self.read(self.open()) for _ in range(5)]))
        self.assertEqual(sorted(results), [["ann"] * 2] + [["bob"] * 2] * 4)
        self.assert_all_free()

    def test_stream_holds_its_slot_until_it_is_closed_or_dropped(self):
        self.ann.on_direct(lambda request: count(), "jobs", concurrency=1)
        first = self.open()
        self.first_of(first)
        self.assertRaises(NotStarted, self.first_of, self.open(timeout=0.5))
        first.close()
        self.assertEqual([self.first_of(self.open(timeout=1)) for _ in range(2)], [0, 0])
        self.assert_all_free()

    def test_restarted_caller_gets_the_slot_that_its_earlier_run_held(self):
        self.ann.on_direct(lambda request: count(), "jobs", concurrency=1)
        unread = self.open()
        self.first_of(unread)
        self.network.advance(1)
        self.network.kill(self.caller)
        self.caller = self.network.restart(self.caller)
        self.assertEqual(self.first_of(self.open(timeout=5)), 0)

    def test_cancellation_at_any_moment_before_the_first_item_frees_the_slot(self):
        self.ann.on_direct(lambda request: count(), "jobs", concurrency=1)
        self.first_of(self.open())
        for milliseconds in range(8):
            waiting = Deferred.fromCoroutine(anext(self.open()))
            self.network.advance(milliseconds / 1000)
            waiting.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
            self.assert_all_free()

    def test_streams_beyond_the_limit_per_caller_wait_at_the_caller(self):
        self.serve(self.ann, "ann", [0.1], concurrency=None)
        reads = [self.read(self.open()) for _ in range(server.MAX_STREAMS_PER_PEER + 4)]
        self.assertEqual(self.network.result(gatherResults(reads)), [["ann"]] * len(reads))
        worker = internals_of(self.caller).services.balancer._services["jobs"].table.workers[self.ann.id]
        self.assertLess(worker.busy_until, 0)

    def test_worker_without_room_for_a_stream_is_asked_again_after_a_pause(self):
        self.patch(server, "MAX_STREAMS", 1)
        self.serve(self.ann, "ann", [0, 1], concurrency=2)
        requests, answer = [], internals_of(self.ann).stream_server.answer
        self.ann.directs.set_internal_handler("p2p.stream", lambda request: requests.append(1) or answer(request))
        self.assertEqual(
            self.network.result(gatherResults([self.read(self.open()) for _ in range(2)])), [["ann"] * 2] * 2
        )
        self.assertLess(len(requests), 15)


class FailoverTests(StreamCase):
    def start_at_ann(self, pauses, **options):
        """Return a stream that runs at ann, while bob is free."""
        self.serve(self.ann, "ann", pauses)
        stream = self.open(**options)
        self.network.advance(0.5)
        self.serve(self.bob, "bob")
        return stream

    def test_death_before_the_first_item_raises_by_default(self):
        stream = self.start_at_ann([100])
        self.network.kill(self.ann)
        self.assertRaises(PeerLost, self.all_of, stream)
        self.assertEqual(len(self.runs), 1)

    def test_death_before_the_first_item_moves_the_stream_with_retry(self):
        stream = self.start_at_ann([100], retry=True)
        self.network.kill(self.ann)
        self.assertEqual(self.all_of(stream), ["bob"] * 2)

    def test_death_after_the_first_item_raises_even_with_retry(self):
        stream = self.start_at_ann([0, 100], retry=True)
        self.assertEqual(self.first_of(stream), "ann")
        self.network.kill(self.ann)
        self.assertRaises(PeerLost, self.first_of, stream)
        self.assertEqual(len(self.runs), 1)

    def test_stream_that_waits_at_a_stopping_worker_moves_without_retry(self):
        self.serve(self.ann, "ann", [0, 100])
        running, waiting = self.open(), self.open()
        self.first_of(running)
        self.serve(self.bob, "bob")
        self.ann.stopService()
        self.assertEqual(self.all_of(waiting), ["bob"] * 2)
        self.assertRaises(AskError, self.first_of, running)

    def test_removed_handler_is_not_replaced_by_the_catch_all_handler(self):
        handler = self.serve(self.ann, "ann")
        self.serve(self.ann, "catch-all", topic=None)
        self.all_of(self.open())
        self.ann.remove_callback(handler)
        self.serve(self.bob, "bob")
        self.assertEqual(self.all_of(self.open()), ["bob"] * 2)

    def test_removal_of_the_last_handler_raises_no_handler_at_the_timeout(self):
        handler = self.serve(self.ann, "ann")
        self.all_of(self.open())
        self.ann.remove_callback(handler)
        self.assertRaises(NoHandler, self.all_of, self.open(timeout=0.5))

    def test_worker_whose_streams_break_after_the_first_item_is_ejected(self):
        self.serve(self.ann, "ann", [0, 0.01], error=AskError("Out of memory."))
        self.serve(self.bob, "bob")
        for _ in range(16):
            self.network.result(self.read(self.open()).addErrback(lambda failure: failure.trap(AskError)))
        self.assertEqual(sum(node is self.ann for node, _ in self.runs), 5)

    def test_cancelled_wait_does_not_count_against_the_worker(self):
        stream = self.start_at_ann([0, 100])
        waiting = self.read(stream)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        table = internals_of(self.caller).services.balancer._services["jobs"].table
        self.assertEqual(table.workers[self.ann.id].failure_rate, 0)

    def test_stopping_the_caller_ends_running_and_waiting_streams(self):
        self.serve(self.ann, "ann", [0, 100])
        reads = [self.read(self.open()) for _ in range(3)]
        self.network.advance(0.5)
        self.network.result(self.caller.stopService())
        for each in reads:
            self.failureResultOf(each, NotRunning, PeerLost, AskError)
        self.assertRaises(NotRunning, self.open)
