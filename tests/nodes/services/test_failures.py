"""Tests that one failure of a worker or a job, or overload, does bounded damage to a service."""

from collections import Counter

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.services.test_ask_any import ServiceCase
from twisted_p2p import AskError, LogError, NoAnswer, NoHandler, NotStarted, PeerLost
from twisted_p2p.core.actions import Changed, Kind, RequestReceived
from twisted_p2p.nodes import wire_errors
from twisted_p2p.nodes.services import balancer, client
from twisted_p2p.nodes.services.client import read_retry
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork


class FailureCase(ServiceCase):
    @property
    def balancer(self):
        return self.caller._Node__parts.services.balancer

    def submit(self, value=None, **options):
        """Start a call whose result is its response, or the class of its error."""
        return self.caller.ask_any(value, "jobs", **options).addErrback(lambda failure: failure.type)

    def timed(self, call, limit=60):
        """Return the result of a call, and the whole seconds until it arrives."""
        began = self.network.world.now
        return self.network.result(call, limit), round(self.network.world.now - began)

    def work_for_value(self, node, slots=1):
        """Add a handler that takes as many seconds as the request says."""
        node.on_direct(lambda request: pause(node.shell.clock, request.value), "jobs", concurrency=slots)

    def record_terms(self, node):
        terms = []
        node.shell.listeners.append(lambda e: isinstance(e, RequestReceived) and e.terms and terms.append(e.terms))
        return terms


class RestartTests(FailureCase):
    """Ann is the only worker, and the caller knows her."""

    def setUp(self):
        super().setUp()
        self.handler = self.work(self.ann, "ann", 0.1, concurrency=1)
        self.ask()
        self.patch(balancer, "RESTART_SECONDS", 5.0)

    def test_backlog_and_new_calls_wait_for_the_restart_and_keep_their_order(self):
        calls = [self.submit(number, retry=True) for number in range(5)]
        self.network.advance(0.05)
        self.network.kill(self.ann)
        self.network.advance(2)
        calls.append(self.submit(5))
        self.network.advance(5)
        self.runs.clear()
        self.work(self.network.restart(self.ann), "restarted", concurrency=1)
        self.assertEqual(self.network.result(gatherResults(calls)), ["restarted"] * 6)
        self.assertEqual([value for _, value in self.runs], [*range(6)])

    def test_call_reports_no_handler_at_its_timeout_and_at_once_if_the_loss_is_old(self):
        self.ann.remove_callback(self.handler)
        self.assertEqual(self.timed(self.submit(timeout=8)), (NoHandler, 8))
        self.assertEqual(self.timed(self.submit(timeout=8)), (NoHandler, 0))

    def test_call_without_a_timeout_waits_for_a_limited_time(self):
        self.ann.remove_callback(self.handler)
        result, seconds = self.timed(self.submit(timeout=None))
        self.assertEqual((result, 5 <= seconds <= 8), (NoHandler, True))

    def test_drained_worker_passes_no_job_to_its_catch_all_handler(self):
        self.work(self.ann, "logger", topic=None)
        self.ann.remove_callback(self.handler)
        call = self.submit()
        self.network.advance(7)
        self.work(self.bob, "bob")
        self.assertEqual(self.timed(call, 3)[0], "bob")

    def test_topic_that_never_had_a_worker_still_fails_at_once(self):
        self.network.kill(self.ann)
        self.network.advance(1)
        self.assertRaises(NoHandler, self.network.result, self.caller.ask_any(0, "other"), 0.5)

    def test_departed_worker_leaves_the_table_without_a_call(self):
        self.work(self.bob, "bob", topic="other")
        self.ask(topic="other")
        for topic, peer, kind in (("jobs", self.ann.peer, Kind.FAILED), ("other", self.bob.peer, Kind.LEFT)):
            table = self.balancer.open(topic).table
            self.assertEqual([*table.workers], [peer])
            self.balancer.on_change(Changed(kind, peer))
            self.assertEqual(table.workers, {})

    def test_worker_that_has_refused_a_call_gets_it_once_it_is_back_and_the_others_are_busy(self):
        self.work(self.bob, "bob", 50, concurrency=1)
        self.ann.remove_callback(self.handler)
        self.submit(timeout=None)
        self.network.advance(0.5)
        self.ann.on_direct(self.handler, "jobs", concurrency=1)
        self.network.advance(2)
        self.balancer.open("jobs").needs_lookup = True
        self.ask()
        self.ann.remove_callback(self.handler)
        call = self.submit()
        self.network.advance(1.5)
        self.work(self.ann, "back")
        self.assertEqual(self.timed(call, 6)[0], "back")

    def test_call_outlasts_more_restarts_than_it_has_rounds(self):
        def refuse(request):
            self.runs.append(None)
            self.ann.remove_callback(refuse)
            handler = refuse if len(self.runs) <= client.MAX_ROUNDS + 1 else lambda _: "back"
            self.ann.shell.clock.callLater(0.5, self.ann.on_direct, handler, "jobs")
            raise wire_errors.RequestRefused(wire_errors.STOPPING)

        self.ann.on_direct(refuse, "jobs")
        self.assertEqual(self.ask(), "back")

    def test_worker_that_refuses_is_tried_once_a_second_while_the_others_are_busy(self):
        def refuse(request):
            refusals.append(request)
            if len(refusals) < 10:
                raise wire_errors.RequestRefused(wire_errors.STOPPING)

        refusals = []
        self.work_for_value(self.ann)
        self.submit(100, timeout=None), self.submit(100, timeout=None)
        self.network.advance(0.1)
        self.caller.on_direct(refuse, "jobs")
        self.submit(0)
        self.network.advance(0.5)
        self.assertEqual(len(refusals), 1)

    def test_lookup_during_which_a_peer_joins_is_repeated(self):
        self.patch(balancer, "PEERS_PER_SECOND", 1)  # as in a large network, the join starts no lookup at once
        call = self.caller.ask_any(0, "other")
        self.network.advance(0.0001)
        self.balancer.on_change(Changed(Kind.JOINED, self.bob.peer))
        self.network.advance(0.2)
        self.work(self.bob, "bob", topic="other")
        self.assertEqual(self.network.result(call), "bob")

    def test_failed_lookup_is_reported_instead_of_no_handler(self):
        def fail(*_):
            raise LogError("The disk is full.")

        self.patch(type(self.balancer._polls), "poll", fail)
        self.ann.remove_callback(self.handler)
        self.assertEqual(self.timed(self.submit()), (LogError, 0))


class JoinTests(SynchronousTestCase):
    def test_call_finds_a_first_worker_whose_record_is_still_in_transit(self):
        network = MemoryNetwork()
        caller, worker = network.node(), network.node()
        worker.on_direct(lambda _: "ok", "jobs")
        network.world.run_until(lambda: worker.shell.core.baseline.is_member, 5)
        self.assertEqual((caller.peers, network.result(caller.ask_any(1, "jobs"))), ([], "ok"))

    def test_first_call_finds_a_worker_that_has_only_just_returned(self):
        network = MemoryNetwork()
        caller, worker = network.node(), network.node()
        network.settle()
        network.result(worker.stopService())
        network.advance(1)
        worker = network.restart(worker)
        worker.on_direct(lambda _: "ok", "jobs")
        network.result(worker.when_ready())
        self.assertEqual(network.result(caller.ask_any(1, "jobs")), "ok")


class RetryTests(FailureCase):
    def lose(self, request):
        self.runs.append(self.network.world.now)
        raise AskError(wire_errors.WORKER_LOST)

    def test_retry_is_a_flag_or_the_number_of_runs(self):
        self.assertEqual([*map(read_retry, (False, None, True, "yes", 0, 1, 2, 7))], [1, 1, 3, 3, 1, 1, 2, 7])
        self.assertRaises(ValueError, read_retry, -1)
        self.assertRaises(TypeError, read_retry, 2.5)

    def test_runs_are_limited_however_many_workers_there_are(self):
        for node in (self.caller, self.ann, self.bob, self.cid):
            node.on_direct(self.lose, "jobs")
        for retry, runs in ((True, 3), (2, 2), (False, 1)):
            self.runs.clear()
            self.assertEqual((self.network.result(self.submit(retry=retry)), len(self.runs)), (AskError, runs))

    def test_number_of_runs_may_exceed_the_number_of_rounds(self):
        self.ann.on_direct(self.lose, "jobs")
        self.assertEqual((self.network.result(self.submit(retry=5)), len(self.runs)), (AskError, 5))

    def test_workers_that_die_together_cost_a_job_one_run(self):
        nodes = [self.ann, self.bob, self.cid]
        for node in nodes:
            self.work(node, "first", 1)
        call = self.submit(retry=2)
        self.network.advance(0.5)
        for node in sorted(nodes, key=lambda each: each is not self.runs[0][0]):
            self.network.kill(node)
            self.network.advance(0.05)
        self.work(self.network.restart(self.ann), "restarted")
        self.assertEqual(self.network.result(call), "restarted")

    def test_worker_that_is_listed_but_always_refuses_gets_three_rounds(self):
        def refuse(request):
            self.runs.append(None)
            raise wire_errors.RequestRefused(wire_errors.TOO_MANY_REQUESTS)

        self.ann.on_direct(refuse, "jobs")
        self.assertEqual((self.timed(self.submit()), len(self.runs)), ((AskError, 2), client.MAX_ROUNDS))

    def test_job_that_may_have_run_is_never_reported_as_not_started(self):
        self.work_for_value(self.ann), self.work_for_value(self.bob)
        self.caller.ask(self.bob.peer, 50, "jobs", None)
        call = self.submit(50, retry=True, timeout=4)
        self.network.advance(1.5)
        self.network.kill(self.ann)
        self.assertIn(self.network.result(call), (PeerLost, NoAnswer))

    def test_job_that_may_have_run_is_never_reported_as_lacking_a_handler(self):
        def lose_and_leave(request):
            self.ann.remove_callback(lose_and_leave)
            self.lose(request)

        self.patch(balancer, "RESTART_SECONDS", 2.0)
        self.ann.on_direct(lose_and_leave, "jobs")
        self.assertEqual((self.network.result(self.submit(retry=True, timeout=None)), len(self.runs)), (AskError, 1))

    def test_only_a_job_that_may_run_again_leaves_a_silent_worker(self):
        self.patch(type(self.balancer), "should_leave", lambda _, service, call, worker, waited: len(self.runs) == 1)
        self.work(self.ann, "done", 5), self.work(self.bob, "done", 5)
        for retry, runs in ((False, 1), (True, 2)):
            self.runs.clear()
            self.assertEqual((self.ask(retry=retry, timeout=20), len(self.runs)), ("done", runs))

    def test_timeout_between_two_attempts_reports_that_the_job_may_have_run(self):
        for node in (self.ann, self.bob):
            node.on_direct(self.lose, "jobs")
        self.assertEqual((self.network.result(self.submit(retry=True, timeout=0.2)), len(self.runs)), (NoAnswer, 1))


class OutlierTests(FailureCase):
    def reject(self, request):
        raise AskError("The database is unreachable.")

    def test_failing_worker_gets_few_jobs_until_it_recovers(self):
        self.ann.on_direct(self.reject, "jobs", concurrency=1)
        self.work(self.bob, "bob", 0.05, concurrency=1)
        results = Counter(self.network.result(gatherResults([self.submit() for _ in range(16)])))
        # Five failures eject Ann, who may have one more job by then.
        self.assertIn(results, [{AskError: 5, "bob": 11}, {AskError: 6, "bob": 10}])
        self.work(self.ann, "ann")
        self.network.advance(1)
        self.assertEqual(self.in_turn(4), {"ann": 2, "bob": 2})

    def test_timeout_counts_as_a_failure(self):
        self.work_for_value(self.ann)
        self.assertEqual(self.network.result(self.submit(9, timeout=2)), NoAnswer)
        service = self.balancer.open("jobs")
        worker = service.table.workers[self.ann.peer]
        self.assertEqual((worker.failure_rate, len(worker.overdue)), (0.1, 1))
        self.ask(0)
        self.assertEqual(len(worker.overdue), 0)


class HandBackTests(FailureCase):
    def test_job_behind_a_long_one_moves_to_the_worker_that_becomes_idle(self):
        self.work_for_value(self.ann), self.work_for_value(self.bob)
        _, *short = (self.submit(seconds, timeout=None) for seconds in (100, 0.2, 0.2, 0.2))
        self.assertEqual(self.timed(gatherResults(short)), ([None] * 3, 1))

    def test_job_leaves_a_worker_that_another_caller_keeps_busy(self):
        for busy in (self.ann, self.bob):
            self.work_for_value(busy)
            self.cid.ask(busy.peer, 100, "jobs", None)
        self.work_for_value(self.cid)
        self.assertEqual([self.timed(self.submit(0)) for _ in range(3)], [(None, 0)] * 3)

    def test_job_returns_to_the_only_worker_with_its_age_and_finds_a_handler_that_is_added_later(self):
        self.work_for_value(self.ann)
        self.cid.ask(self.ann.peer, 100, "jobs", None)
        terms, call = self.record_terms(self.ann), self.submit(0)
        self.network.advance(1.5)
        self.assertEqual(
            [(each.named, each.wait, each.age // 1000) for each in terms], [(True, 1000, 0), (True, 1000, 1)]
        )
        self.network.advance(2)
        self.work(self.bob, "bob")
        self.assertEqual(self.timed(call, 3)[0], "bob")

    def test_call_that_is_cancelled_while_it_is_being_assigned_frees_its_worker(self):
        self.caller.on_direct(lambda _: calls[1].cancel(), "jobs", concurrency=1)
        calls = [self.submit(), self.submit()]
        self.assertEqual(self.network.result(gatherResults(calls)), [None, CancelledError])
        self.assertEqual(self.balancer.open("jobs").table.outstanding, {})

    def test_request_on_another_topic_passes_a_full_one(self):
        self.ann.on_direct(lambda _: Deferred(), "jobs")
        self.work(self.ann, "stopped", topic="stop")
        for _ in range(70):
            self.submit(timeout=None)
        self.network.advance(0.5)
        self.assertEqual(self.timed(self.caller.ask(self.ann.peer, None, "stop")), ("stopped", 0))


class OverloadTests(FailureCase):
    def setUp(self):
        super().setUp()
        self.work_for_value(self.ann)
        self.ask(1)

    def test_overloaded_worker_completes_nine_tenths_of_what_it_can(self):
        calls = [self.network.advance(0.5) or self.submit(1, timeout=5) for _ in range(60)]
        results = Counter(self.network.result(gatherResults(calls)))
        self.assertGreaterEqual(results[None], 0.9 * (30 + 4))
        self.assertGreater(results[NotStarted], 3 * results[NoAnswer])

    def run_in_order(self, durations, timeout):
        """Submit jobs on a new topic with one slot. Return the order in which they start, and their results."""
        started = []

        def work(request):
            started.append(request.value)
            return pause(self.ann.shell.clock, durations[request.value])

        self.ann.on_direct(work, "new", concurrency=1)
        calls = [self.caller.ask_any(number, "new", each) for number, each in enumerate(timeout)]
        return started, self.network.result(gatherResults([each.addErrback(lambda f: f.type) for each in calls]))

    def test_jobs_behind_a_slow_first_job_complete_in_order(self):
        self.assertEqual(self.run_in_order([16] + [0] * 9, [30] * 10), ([*range(10)], [None] * 10))

    def test_jobs_behind_a_job_that_times_out_complete_in_order(self):
        self.assertEqual(self.run_in_order([99] + [0] * 9, [5] + [9] * 9), ([*range(10)], [NoAnswer] + [None] * 9))

    def test_batch_that_needs_almost_its_whole_timeout_completes_in_order(self):
        self.assertEqual(self.run_in_order([3, 3, 3, 0.1, 0.1, 0.1], [10] * 6), ([*range(6)], [None] * 6))

    def test_job_starts_in_the_last_tenth_of_a_second_of_its_timeout(self):
        self.cid.ask(self.ann.peer, 1.97, "jobs", None)
        self.network.advance(0.02)
        self.assertIsNone(self.network.result(self.submit(0, timeout=2)))

    def test_call_that_is_short_of_time_runs_if_no_other_needs_the_worker(self):
        self.assertEqual(
            self.network.result(gatherResults([self.submit(1, timeout=4.5) for _ in range(3)])), [None] * 3
        )

    def test_waits_shrink_towards_the_timeout_and_a_late_call_gives_way_only_under_overload(self):
        self.ask(1)
        self.cid.ask(self.ann.peer, 100, "jobs", None)
        self.network.advance(0.5)
        terms = self.record_terms(self.ann)
        first = self.submit(1, timeout=3.5)
        self.network.advance(3.45)
        self.assertEqual([round(each.wait / 1000, 1) for each in terms[:4]], [1.0, 1.0, 0.7, 0.4])
        self.assertEqual([each for each in terms if each.age < 0], [])
        second = self.submit(1, timeout=3.5)
        self.assertEqual(self.network.result(gatherResults([first, second])), [NotStarted] * 2)
        self.assertLess(terms[-1].age, 0)

    def test_call_that_never_gets_a_worker_reports_that_at_its_timeout(self):
        self.submit(100, timeout=None), self.submit(100, timeout=None)
        error = self.assertRaises(NotStarted, self.ask, 1, timeout=0.5)
        self.assertIn("no worker was available. It has not started.", str(error))

    def test_call_that_is_handed_back_just_before_its_timeout_is_not_sent_again(self):
        self.ann.on_direct(lambda _: Deferred(), "new", concurrency=1)
        self.cid.ask(self.ann.peer, 0, "new", None)
        call = self.caller.ask_any(None, "new", 2).addErrback(lambda failure: failure.type)
        self.network.advance(1.999)
        self.assertNoResult(call)
        self.assertIs(self.network.result(call), NotStarted)
