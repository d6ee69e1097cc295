"""Tests for the queues of service calls: `CallBacklog` at the caller, and the slots of a handler at the worker."""

from math import inf

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.direct.request_server import HANDED_BACK
from twisted_p2p.core.wire import ServiceTerms
from twisted_p2p.nodes.handlers import ConcurrencyLimits
from twisted_p2p.nodes.pubsub.calls import Callback, Concurrency
from twisted_p2p.nodes.services.backlog import MAX_DURATIONS, CallBacklog, WaitingCall
from twisted_p2p.nodes.wire_errors import NO_HANDLER, RequestRefused
from twisted_p2p.testing import make_direct


class BacklogTests(SynchronousTestCase):
    def setUp(self):
        self.backlog = CallBacklog()

    def add(self, *deadlines):
        calls = [WaitingCall(number, 0.0, deadline) for number, deadline in enumerate(deadlines)]
        for call in reversed(calls):
            self.backlog.add(call)
        return calls

    def order(self, now):
        return [call.number for call in self.backlog.in_order(now)]

    def record(self, *durations):
        for seconds in durations:
            self.backlog.record(seconds)

    def overload(self):
        """Let calls be open since long ago, and one time out at 0, so that the overload lasts until 100."""
        self.backlog.on_first_call(-100.0)
        self.backlog.on_starved(WaitingCall(-1, -10.0, 0.0))

    def test_under_overload_calls_that_are_short_of_time_follow_the_others_with_the_most_time_first(self):
        self.add(10, 11, inf, 12, 13)
        self.record(1.0, 1.0)
        self.overload()
        self.assertEqual(self.order(8.0), [0, 1, 2, 3, 4])
        self.assertEqual(self.order(9.5), [2, 3, 4, 1, 0])

    def test_discard_removes_only_its_own_call(self):
        late, _, other, _ = self.add(1, 1, 10, 10)
        self.record(1.0, 1.0)
        self.overload()
        self.order(0.0)
        self.assertEqual([*map(self.backlog.discard, [late, other, late, other])], [True, True, False, False])
        self.assertEqual(self.order(0.0), [3, 1])

    def test_estimates_ignore_rare_long_jobs_and_forget_old_ones(self):
        self.record(*[100.0] * MAX_DURATIONS, *[1.0] * 40, *[3.0] * 22)
        self.overload()
        [call] = self.add(10)
        self.assertEqual(self.backlog.spare_time(call, 0.0), 10 - 2 * 3.0)
        call.is_late = True
        self.assertEqual(self.backlog.spare_time(call, 0.0), 10 - 1.0)

    def test_one_long_job_makes_no_call_late(self):
        self.add(10, 11)
        self.record(16.0, 0.1)
        self.overload()
        self.assertEqual(self.order(5.0), [0, 1])

    def test_order_is_kept_while_no_call_times_out(self):
        self.add(10, 11)
        self.record(5.0, 5.0)
        self.backlog.on_first_call(-100.0)
        self.assertEqual(self.order(9.0), [0, 1])

    def test_order_is_kept_until_calls_have_been_open_for_a_whole_timeout(self):
        self.add(10, 11)
        self.record(5.0, 5.0)
        self.backlog.on_first_call(-2.0)
        self.backlog.on_starved(WaitingCall(-1, 0.0, 5.0))
        self.backlog.on_starved(WaitingCall(-1, 0.0, 6.0))
        self.assertEqual((self.order(8.0), self.order(9.5)), ([0, 1], [1, 0]))

    def test_caller_with_one_call_at_a_time_detects_overload_at_its_second_timeout(self):
        [call] = self.add(20)
        for began, spare in (0.0, inf), (6.0, 9.0):
            self.backlog.on_first_call(began)
            self.backlog.on_starved(WaitingCall(-1, began, began + 5))
            self.assertEqual(self.backlog.spare_time(call, 11.0), spare)

    def test_overload_ends_after_ten_timeouts_and_a_single_timeout_does_not_renew_it(self):
        [call] = self.add(101)
        self.overload()
        self.assertEqual([self.backlog.spare_time(call, now) for now in (99.0, 100.0)], [2.0, inf])
        self.backlog.on_first_call(101.0)
        self.backlog.on_starved(WaitingCall(-1, 101.0, 102.0))
        self.assertEqual(self.backlog.spare_time(call, 102.0), inf)


class SlotTests(SynchronousTestCase):
    """The handler has one slot, which the request "first" holds."""

    def setUp(self):
        self.clock, self.running = Clock(), {}
        self.limits = ConcurrencyLimits(self.clock, lambda _, direct: self.running.setdefault(direct.value, Deferred()))
        self.handler = Callback(bool, "jobs", concurrency=Concurrency(1))
        self.call("first")

    def call(self, value, wait=None, age=0, origin="a", named=True):
        direct = make_direct(value, "jobs", origin=origin * 64)
        if wait is not None:
            vars(direct)["_terms"] = ServiceTerms(named, wait, age)
        return self.limits.call(self.handler, direct)

    def finish_all(self):
        while unfinished := [each for each in self.running.values() if not each.called]:
            unfinished[0].callback(None)
            self.clock.advance(0)
        return [*self.running][1:]

    def assert_handed_back(self, call):
        self.assertEqual(str(self.failureResultOf(call, RequestRefused).value), HANDED_BACK)

    def test_call_is_handed_back_after_its_wait_with_the_later_service_calls_of_its_caller(self):
        self.call("earlier", 5_000)
        handed_back, later = self.call("handed back", 500), self.call("later", 5_000)
        self.call("ordinary"), self.call("other caller", 5_000, origin="b")
        self.clock.advance(0.49)
        self.assertNoResult(handed_back)
        self.clock.advance(0.02)
        self.assert_handed_back(handed_back), self.assert_handed_back(later)
        self.assertEqual(self.finish_all(), ["earlier", "ordinary", "other caller"])

    def test_call_whose_wait_ends_just_after_the_running_call_starts_and_is_not_handed_back(self):
        self.clock.callLater(0.5, self.running["first"].callback, None)
        due, behind = self.call("due", 500), self.call("behind", 500)
        self.clock.advance(0.5)
        self.assertNoResult(due)
        self.assertEqual([*self.running], ["first", "due"])
        self.assert_handed_back(behind)

    def test_started_or_cancelled_call_leaves_no_timer(self):
        self.call("cancelled", 500).addErrback(bool).cancel()
        self.call("started", 500)
        self.assertEqual((self.finish_all(), self.clock.getDelayedCalls()), (["started"], []))

    def test_age_moves_a_call_ahead_or_back(self):
        self.call("late", 9_000, age=-2_000), self.call("ordinary")
        self.clock.advance(1)
        self.call("young", 9_000, age=900), self.call("old", 9_000, age=1_100)
        self.assertEqual(self.finish_all(), ["old", "ordinary", "young", "late"])

    def test_latency_does_not_reorder_the_calls_of_one_caller(self):
        self.call("delayed", 9_000, age=960)
        self.call("prompt", 9_000, age=1_000), self.call("other caller", 9_000, age=980, origin="b")
        self.assertEqual(self.finish_all(), ["other caller", "delayed", "prompt"])

    def test_order_of_arrival_survives_a_clock_that_is_set_back(self):
        self.clock.advance(10)
        self.call("before")
        self.clock.rightNow = 5
        self.call("after")
        self.assertEqual(self.finish_all(), ["before", "after"])

    def test_catch_all_handler_refuses_only_calls_that_expect_a_named_one(self):
        self.handler = Callback(bool)
        self.assertEqual(str(self.assertRaises(RequestRefused, self.call, "named", 500)), NO_HANDLER)
        self.call("any", 500, named=False), self.call("ordinary")
        self.assertEqual([*self.running], ["first", "any", "ordinary"])

    def test_blocking_handler_without_a_limit_takes_one_service_call_per_caller(self):
        self.handler = Callback(bool, "jobs", is_blocking=True)
        calls = [self.call(number, 500, origin=origin) for number, origin in enumerate("aab")]
        self.clock.advance(0.5)
        self.assert_handed_back(calls[1])
        self.assertEqual([*self.running], ["first", 0, 2])
