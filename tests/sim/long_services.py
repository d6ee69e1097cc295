"""A sample of the services fuzzer's plans, and planted faults that each of its checks must find."""

import attrs
import pytest
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.services_fuzz import generate_plan, play
from twisted_p2p import NoHandler, NotStarted
from twisted_p2p.nodes import handlers
from twisted_p2p.nodes.services import backlog, balancer, client
from twisted_p2p.nodes.slot_queue import SlotQueue
from twisted_p2p.sim.fault_plan import FaultStep
from twisted_p2p.testing import MemoryNetwork

WARM_UP_SEED, OVERLOAD_SEED = 2, 4


class PlanTests(SynchronousTestCase):
    def test_plans_meet_the_contract(self):
        for seed in *range(sized(5, 30)), 31:  # 31 has streams
            command = f"python -m tests.sim.services_fuzz --first {seed} --seeds 1 --shrink"
            self.assertEqual(play(generate_plan(seed)).violations, [], command)

    def test_poison_job_at_a_frozen_worker_and_long_job_that_starts_late(self):
        for seed in 61000903, 61001264:
            self.assertEqual(play(generate_plan(seed)).violations, [])

    def test_job_returns_to_a_drained_worker_while_other_callers_fill_the_rest(self):
        self.assertEqual(play(generate_plan(61001617)).violations, [])


class ManyCallersTests(SynchronousTestCase):
    def test_worker_completes_nine_tenths_of_what_it_can_for_callers_with_one_call_each(self):
        network = MemoryNetwork()
        worker, *callers = [network.node() for _ in range(7)]
        network.settle()
        clock, results = worker.shell.clock, []
        worker.on_direct(lambda _: deferLater(clock, 1, lambda: "done"), "jobs", concurrency=1)

        def ask(caller):
            caller.ask_any(None, "jobs", 4).addBoth(results.append).addCallback(lambda _: ask(caller))

        for number, caller in enumerate(callers):
            clock.callLater(0.6 * number, ask, caller)
        network.advance(40)  # Each caller needs several timeouts to detect the overload.
        results.clear()
        network.advance(30)
        self.assertGreaterEqual(results.count("done"), 0.9 * 30)


@pytest.mark.nightly
class PlantedFaultTests(SynchronousTestCase):
    def assert_found(self, seed, *rules, **changes):
        """Assert that a plan, starting with that of `seed` and with `changes` applied, violates each rule."""
        found = set()
        for each in range(seed, seed + 30):
            plan = attrs.evolve(generate_plan(each), **changes)
            found |= {violation.partition(":")[0] for violation in play(plan).violations}
            if found >= {*rules}:
                return
        self.fail(f"Found only {found}")

    def test_response_of_another_request(self):
        decode, answers = client.decode_answer, []
        self.patch(client, "decode_answer", lambda data: answers.append(decode(data)) or answers[0])
        self.assert_found(0, "a result does not belong to its request")

    def test_error_of_another_request(self):
        error_of, errors = client.error_of, []
        self.patch(client, "error_of", lambda *arguments: errors.append(error_of(*arguments)) or errors[-2:][0])
        self.assert_found(0, "an error does not belong to its request")

    def test_unlimited_retries(self):
        self.patch(client, "read_retry", lambda _: 9)
        self.assert_found(0, "a job ran more often than allowed")

    def test_loss_that_is_reported_as_no_handler(self):
        self.patch(client, "error_of", lambda *_: NoHandler())
        self.assert_found(0, "a job ran although its error denies that")

    def test_no_wait_for_lost_workers(self):
        self.patch(balancer, "_is_recent", lambda *_: False)
        self.assert_found(3, "a call did not wait for a restart", "a catch-all handler took a job")

    def test_no_hand_back(self):
        self.patch(SlotQueue, "_hand_back", lambda *_: None)
        traffic = ["long job", "burst", "burst", "long job", "burst"]  # few random plans queue a job behind a long one
        steps = tuple(FaultStep(number / 2, what, number + 5) for number, what in enumerate(traffic))
        self.assert_found(5, "a worker idled while a job waited", steps=steps)

    def test_extra_slot(self):
        self.patch(handlers, "_size_of", lambda key: key.size + 1)
        self.assert_found(0, "concurrency was exceeded")

    def test_timeout_that_fires_late(self):
        ask = client.ServiceClient.ask

        def ask_patiently(self, value, topic, timeout, retry):
            return ask(self, value, topic, timeout and 2 * timeout, retry)

        self.patch(client.ServiceClient, "ask", ask_patiently)
        self.assert_found(0, "a call outlasted its timeout")

    def test_first_in_first_out_under_overload(self):
        self.patch(backlog.CallBacklog, "record", lambda *_: None)
        self.assert_found(OVERLOAD_SEED, "overload wasted capacity")

    def test_newest_first_without_overload(self):
        self.patch(backlog, "_rank", lambda call: (False, 0, -call.number))
        self.assert_found(WARM_UP_SEED, "jobs were reordered without overload")

    def test_refusal_after_a_slow_job(self):
        assign = balancer.ServiceBalancer.assign

        def assign_unless_slow(self, service, call):
            if self._clock.seconds() > call.began + 0.5:
                raise NotStarted()
            return assign(self, service, call)

        self.patch(balancer.ServiceBalancer, "assign", assign_unless_slow)
        self.assert_found(WARM_UP_SEED, "a call was refused before its timeout", "a job failed although there was time")
