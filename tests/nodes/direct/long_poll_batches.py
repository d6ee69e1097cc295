"""A batch of `ask_all` calls slows down to the pace of its handlers, and only if that saves responses."""

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.testing import MemoryNetwork

CALLS = 60


class BatchTests(SynchronousTestCase):
    def begin(self, *handlers, timeout=5, calls=CALLS):
        """Start a batch. Each handler is given as its seconds per request and its concurrency."""
        self.network = MemoryNetwork()
        self.caller = self.network.node()
        for seconds, concurrency in handlers:
            worker = self.network.node()
            clock = self.network.clock(worker)
            worker.on_direct(lambda _, clock=clock, s=seconds: deferLater(clock, s, list), concurrency=concurrency)
            worker.on_direct(lambda _: "up", topic="status")
        self.network.settle()
        self.began = self.network.world.now
        return gatherResults([self.caller.ask_all(number, timeout=timeout) for number in range(calls)])

    def finish(self, batch):
        """Return the number of responses to each call, and the seconds that the batch took."""
        self.network.world.run_until(lambda: batch.called, 300)
        return [len(each) for each in self.successResultOf(batch)], self.network.world.now - self.began

    def test_serial_handlers_lose_no_responses(self):
        for seconds, slots in (0.7, 1), (2, 1), (2, 2):
            counts, took = self.finish(self.begin(*[(seconds, slots)] * 3))
            self.assertEqual(set(counts), {3})
            self.assertLess(took, 1.1 * CALLS * seconds / slots)

    def test_one_slow_or_hung_responder_does_not_set_the_pace(self):
        for seconds in 2, 1000:
            counts, took = self.finish(self.begin((seconds, 1), (0, None)))
            self.assertGreaterEqual(min(counts), 1)
            self.assertLess(took, 31)

    def test_one_responder_that_is_a_little_too_slow_sets_the_pace(self):
        for seconds, timeout in (0.75, 5), (0.3, 2), (0.6, 2):
            counts, took = self.finish(self.begin((seconds, 1), (0, 1), (0, 1), timeout=timeout))
            self.assertEqual(set(counts), {3})
            self.assertLess(took, 1.1 * CALLS * seconds)

    def test_one_slow_responder_does_not_delay_a_steady_caller(self):
        for seconds, timeout, interval, burst in (0.6, 2, 0.25, 0), (3, 10, 2, 0), (3, 10, 1, 0), (0.6, 2, 0.25, 12):
            self.begin((seconds, 1), (0, 1), (0, 1), timeout=timeout, calls=burst)
            world, took = self.network.world, []
            for _ in range(150):
                call = self.caller.ask_all(None, timeout=timeout)
                call.addCallback(lambda _, world=world, at=world.now, into=took: into.append(world.now - at))
                world.run(interval)
            world.run(timeout)
            self.assertEqual(len(took), 150)
            self.assertLess(max(took[100 if burst else 0 :]), 1.1 * timeout)

    def test_pool_of_callers_that_wait_for_their_results_loses_no_responses(self):
        async def call_in_turn():
            return [len(await self.caller.ask_all(None, timeout=2)) for _ in range(4)]

        self.begin((0.6, 1), (0, 1), (0, 1), calls=0)
        pool = []
        for _ in range(16):
            pool.append(Deferred.fromCoroutine(call_in_turn()))
            self.network.advance(0.01)
        self.assertEqual(self.network.result(gatherResults(pool), 60), [[3] * 4] * 16)

    def test_timeout_bounds_a_few_concurrent_calls_to_a_slow_responder(self):
        for calls in 4, 10:
            counts, took = self.finish(self.begin((0.6, 1), (0, 1), timeout=2, calls=calls))
            self.assertGreaterEqual(min(counts), 1)
            self.assertLess(took, 2.1)

    def test_timeout_bounds_a_call_on_congested_links_while_another_topic_has_open_calls(self):
        self.begin((1000, None), calls=0)
        self.network.world.shape(self.network._peers[self.caller], 10_000, 10_000)
        self.caller.broadcast("x" * 250_000)
        self.network.advance(1)
        for _ in range(9):
            self.caller.ask_all("x" * 15_000, timeout=30)
            self.network.advance(0.1)
        self.assertTrue(self.caller.shell.core.polls.waves.is_congested)
        call = self.caller.ask_all(None, topic="status", timeout=1)
        self.network.advance(1.3)
        self.successResultOf(call)

    def test_extended_calls_end_once_their_handler_hangs(self):
        network = self.network = MemoryNetwork()
        caller, worker = network.node(), network.node()
        worker.on_direct(lambda request: deferLater(network.clock(worker), request.value, list), concurrency=1)
        network.settle()
        self.began = network.world.now
        counts, took = self.finish(gatherResults([caller.ask_all(job, timeout=2) for job in [0.3] * 7 + [99] * 4]))
        self.assertEqual(counts, [1] * 7 + [0] * 4)
        self.assertLess(took, 7 * 0.3 + 2.5)

    def finish_on_line(self, rate, request, response):
        network = self.network = MemoryNetwork()
        caller = network.node()
        for _ in range(3):
            network.node().on_direct(lambda _: response)
        network.settle()
        network.world.shape(network._peers[caller], rate, rate)
        self.began = network.world.now
        return self.finish(gatherResults([caller.ask_all(request) for _ in range(40)]))

    def test_long_requests_wait_for_congested_links(self):
        counts, _ = self.finish_on_line(200_000, "x" * 15_000, "")
        self.assertEqual(set(counts), {3})

    def test_calls_that_wait_for_a_slow_line_are_not_repeated(self):
        counts, took = self.finish_on_line(50_000, "", "x" * 4000)
        self.assertEqual(set(counts), {3})
        self.assertLess(took, 13)

    def test_long_responses_slow_a_batch_to_the_rate_of_its_line(self):
        for rate, limit in (250_000, 26), (100_000, 65), (1e8, 4):
            network = self.network = MemoryNetwork()
            caller = network.node()
            for _ in range(3):
                network.node().on_direct(lambda _: "x" * 30_000)
            network.settle()
            network.world.shape(network._peers[caller], rate, rate)
            self.began = network.world.now
            counts, took = self.finish(gatherResults([caller.ask_all(number) for number in range(CALLS)]))
            self.assertEqual(set(counts[20 if rate < 250_000 else 0 :]), {3}, counts)
            self.assertLess(took, limit)
            network.advance(0.1)
            self.assertEqual(caller.shell.core.polls._pacers, {})

    def test_slow_concurrent_handlers_are_not_paced(self):
        counts, took = self.finish(self.begin((3, None), (3, None)))
        self.assertEqual(set(counts), {2})
        self.assertLess(took, 21)

    def test_job_that_exceeds_the_timeout_does_not_slow_two_callers_of_a_concurrent_handler(self):
        network = MemoryNetwork()
        caller, worker = network.node(), network.node()
        worker.on_direct(lambda request: deferLater(network.clock(worker), request.value, list))
        network.settle()

        async def call(jobs):
            for seconds in jobs:
                await caller.ask_all(seconds)

        began = network.world.now
        loops = [Deferred.fromCoroutine(call([first, *[3] * 10])) for first in (4, 6)]
        network.result(gatherResults(loops), 100)
        self.assertLess(network.world.now - began, 5 + 10 * 3 + 1)

    def test_paced_batch_delays_neither_other_topics_nor_lookups(self):
        batch = self.begin((2, 1), (2, 1))
        self.network.advance(20)
        calls = [self.caller.ask_all(None, topic="status"), self.caller.ask_any(None, topic="status")]
        self.network.advance(0.6)
        self.assertEqual([len(self.successResultOf(each)) for each in calls], [2, len("up")])
        self.finish(batch)
        self.assertEqual(self.caller.shell.core.polls._pacers, {})
