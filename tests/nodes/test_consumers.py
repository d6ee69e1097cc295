"""Names, acknowledgements, unfinished work and the state of consumers, on a `Node`."""

import contextlib
import sqlite3
import sys

import attrs
from twisted.internet.defer import CancelledError, Deferred

from tests.logs import texts
from tests.nodes.test_resumption import ResumptionCase
from twisted_p2p import ConsumerInfo, NotRunning
from twisted_p2p.core.actions import MessageGap
from twisted_p2p.nodes import reader
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.pubsub import first_cursors
from twisted_p2p.nodes.pubsub.consumer_status import CALL_TIMEOUT, STALL_TIMEOUT
from twisted_p2p.nodes.pubsub.final_calls import DELIVER_TIMEOUT
from twisted_p2p.nodes.pubsub.resumption import MAX_ENDED


class NameTests(ResumptionCase):
    def test_name_keeps_its_position_through_each_kind_of_consumer(self):
        adders = (
            lambda bob: bob.subscribe("a", self.record, name="x"),
            lambda bob: bob.on_message(self.record, name="x"),
            lambda bob: bob.on_messages(lambda batch: [*map(self.record, batch)], name="x"),
            lambda bob: bob.subscribe("*", self.record, name="x"),
        )
        for number, add in enumerate(adders):
            add(self.restart([number]))
            self.assertEqual(self.results(), [number])

    def test_second_open_consumer_of_a_name_is_refused_until_the_first_has_ended(self):
        first = self.bob.subscribe("a", name="x")
        self.assertRaises(ValueError, self.bob.on_message, self.record, name="x")
        self.assertRaises(ValueError, self.bob.delete_consumer, "x")
        first.close()
        self.bob.on_messages(audit := lambda _: None, name="x")
        self.assertRaises(ValueError, self.bob.subscribe, "b", name="x")
        self.bob.remove_callback(audit)
        with self.bob.subscribe("b", name="x"):
            internals_of(self.bob).subscriptions.release_name("x", first._consumer)  # as a late finaliser does
            self.assertRaises(ValueError, self.bob.subscribe, "c", name="x")
        self.assertEqual(self.warnings(), [])

    def test_invalid_name_is_refused(self):
        self.assertIn("must be a string", str(self.assertRaises(TypeError, self.bob.subscribe, "a", name=b"x")))
        for name in "", "a\nb", "x" * 101:
            self.assertRaises(ValueError, self.bob.subscribe, "a", name=name)
        for options in {"resume": False}, {"latest": True}, {"after": 0}:
            self.assertRaises(ValueError, self.bob.subscribe, "a", name="x", **options)

    def test_deleted_name_starts_again_at_the_beginning_of_the_run(self):
        self.bob.subscribe("a", name="x").close()
        self.restart(["old"])
        self.results()
        bob = self.restart(["new"])
        self.assertEqual([bob.delete_consumer(each) for each in "xxy"], [True, False, False])
        bob.subscribe("a", self.record, name="x")
        self.assertEqual(self.results(), ["new"])


class AcknowledgementTests(ResumptionCase):
    def subscribe(self, **options):
        return self.bob.subscribe("a", auto_ack=False, **options)

    def test_next_run_starts_at_the_oldest_open_message_and_marks_those_that_were_handed_out(self):
        self.restart(range(6))
        jobs = self.subscribe()
        taken = [self.next_of(jobs) for _ in range(4)]
        for job in taken[3], taken[0], taken[0], taken[2]:
            jobs.ack(job)
        for _ in range(5):  # an unacknowledged message is never skipped
            self.restart()
            jobs = self.subscribe()
            taken = [self.next_of(jobs) for _ in range(4)]
        self.assertEqual((self.got, self.gaps), (["1 again", "2 again", "3 again", "4 again"], []))
        jobs.close()
        for job in taken:
            jobs.ack(job)
        self.restart().subscribe("a", self.record)
        self.assertEqual(self.results(), [5])

    def test_delivery_pauses_while_too_many_messages_are_open(self):
        for options in {}, {"resume": False}:
            self.setUp()
            taken = []
            jobs = self.subscribe(callback=taken.append, max_messages=2, **options)
            self.publish(*range(9))
            for count in range(2, 10):
                self.assertEqual([each.value for each in taken], [*range(count)])
                jobs.ack(taken[count - 2])
                self.network.advance(0.1)

    def test_skipped_messages_need_no_acknowledgement(self):
        self.restart(["mismatched", 1, 2])
        self.subscribe(callback=self.fail_at(1, ValueError()), type=int)
        self.results()
        self.restart().subscribe("a", self.record)
        self.assertEqual((self.results(), [gap.reason for gap in self.gaps]), (["2 again"], ["mismatched", "failed"]))

    def test_gap_is_finished_together_with_the_open_message_before_it(self):
        self.restart([0, 1])
        jobs = self.subscribe(on_gap=self.gaps.append)
        first, second = self.next_of(jobs), self.next_of(jobs)
        jobs.ack(second)
        position, gap = jobs._consumer.claim.position, MessageGap("", 0, 1, 1, position=second.cursor + 5)
        jobs._consumer.queue.put([gap])
        jobs._consumer.poll()
        self.assertEqual((self.gaps, position.cursor), ([gap], first.cursor - 1))
        jobs.ack(first)
        self.assertEqual(position.cursor, gap.cursor)

    def test_paused_iteration_ends_at_its_timeout(self):
        self.patch(reader, "BATCH_BYTES", 1)
        self.restart(range(9))
        jobs = self.subscribe(max_messages=1, timeout=1)
        self.next_of(jobs)
        self.assertIsNone(self.network.result(anext(jobs, None)))

    def test_ack_is_refused_with_auto_ack_or_without_a_message(self):
        jobs = self.restart([0]).subscribe("a")
        self.assertRaises(ValueError, jobs.ack, self.next_of(jobs))
        self.assertRaises(TypeError, self.subscribe().ack, 0)


class UnfinishedWorkTests(ResumptionCase):
    def run_loop(self, work):
        """Start a loop that catches whatever ends it, and then closes its subscription."""

        async def loop(jobs):
            with jobs, contextlib.suppress(CancelledError, SystemExit):
                async for job in jobs:
                    await work(job)

        running = Deferred.fromCoroutine(loop(self.restart([0, 1]).subscribe("a")))
        self.results()
        return running

    def next_run(self):
        self.restart(kill=False).subscribe("a", self.record)
        return self.results()

    def test_caught_cancellation_leaves_the_message_unfinished(self):
        self.run_loop(lambda _: Deferred()).cancel()
        self.assertEqual(self.next_run(), ["0 again", 1])

    def test_stop_leaves_the_message_of_a_waiting_loop_unfinished(self):
        running = self.run_loop(lambda _: Deferred())
        self.assertEqual(self.next_run(), ["0 again", 1])
        running.cancel()

    def test_exception_that_ends_a_loop_before_the_stop_leaves_the_message_unfinished(self):
        async def loop():
            async for _ in jobs:
                raise ValueError

        jobs = self.restart([0, 1]).subscribe("a")
        running = Deferred.fromCoroutine(loop())
        self.results()
        self.failureResultOf(running, ValueError)
        self.assertEqual(self.next_run(), ["0 again", 1])

    def test_message_whose_call_a_close_prevents_stays_unfinished(self):
        self.restart([0, 1])
        jobs = self.bob.subscribe("a", self.record)
        self.patch(jobs._consumer, "_convert", lambda item: jobs.close() or item.unpack())
        self.assertEqual((self.results(), self.next_run()), ([], ["0 again", 1]))

    def test_coroutine_that_an_earlier_call_has_started_does_not_finish_the_running_one(self):
        async def stop_later():
            await gate
            self.bob.stopService()

        def work(job):
            if job.value:
                return Deferred()
            Deferred.fromCoroutine(stop_later())
            return None

        gate = Deferred()
        self.restart([0, 1]).subscribe("a", work)
        self.results()
        gate.callback(None)
        self.network.advance(3 * DELIVER_TIMEOUT)
        self.bob = self.network.restart(self.bob)
        self.bob.subscribe("a", self.record)
        self.assertEqual(self.results(), ["1 again"])

    def test_only_an_exit_with_an_error_leaves_the_message_unfinished(self):
        for code, expected in (1, ["0 again", 1]), ("fatal", ["0 again", 1]), (0, [1]), (None, [1]):
            self.setUp()
            self.run_loop(lambda _, code=code: sys.exit(code))
            self.assertEqual(self.next_run(), expected)

    def test_exceptions_are_observed_only_until_the_stop(self):
        self.run_loop(lambda _: sys.exit())
        owner = internals_of(self.bob).resumptions
        interruptions = sys.modules["twisted_p2p.nodes.pubsub.interruptions"]
        self.assertIn(owner, interruptions._owners)
        self.next_run()
        self.assertNotIn(owner, interruptions._owners)

    def test_closed_callback_finishes_its_message_only_by_returning(self):
        for has_returned, expected in (False, ["0 again", 1]), (True, [1]):
            self.setUp()
            gate = Deferred()
            jobs = self.restart([0, 1]).subscribe("a", lambda _, gate=gate: gate)
            self.results()
            jobs.close()
            if has_returned:
                gate.callback(None)
            self.restart().subscribe("a", self.record)
            self.assertEqual(self.results(), expected)

    def test_callback_that_removes_itself_in_a_batch_leaves_the_rest(self):
        self.restart().on_message(remove := lambda _: self.bob.remove_callback(remove))
        self.results()
        self.network.result(self.alice.broadcast_all([0, 1], "a"))
        self.results()
        self.assertEqual(self.next_run(), [1])

    def test_stop_lets_a_running_callback_reply_and_begins_no_further_call(self):
        async def work(job):
            await gate
            self.record(job)
            await self.bob.broadcast("done", "results")

        gate, results = Deferred(), self.alice.subscribe("results")
        self.restart([0, 1]).subscribe("a", work)
        self.results()
        stopped = self.bob.stopService()
        self.network.advance(DELIVER_TIMEOUT - 1)
        gate.callback(None)
        self.network.result(stopped)
        self.assertEqual((self.got, self.network.result(anext(results)).value), ([0], "done"))
        self.bob, self.got = self.network.restart(self.bob), []
        self.bob.subscribe("a", self.record)
        self.assertEqual(self.results(), [1])

    def test_callback_that_joins_a_stop_does_not_wait_for_itself(self):
        async def work(job):
            await gate
            await self.bob.stopService()

        gate = Deferred()
        self.restart([0]).subscribe("a", work)
        self.results()
        stopped = self.bob.stopService()
        gate.callback(None)
        self.network.advance(DELIVER_TIMEOUT / 2)
        self.successResultOf(stopped)

    def test_stop_cancels_a_call_at_its_timeout(self):
        for timeout, seconds in (0, 0), (None, DELIVER_TIMEOUT):
            self.restart([0]).subscribe("a", lambda _: Deferred())
            self.results()
            self.bob.stopService(timeout=timeout)
            self.network.advance(seconds + 0.1)
            self.assertRaises(NotRunning, self.bob.broadcast, 0)
            self.network.advance(10)
            self.bob = self.network.restart(self.bob)

    def test_outages_and_retries_of_one_run_skip_no_message(self):
        outage = RuntimeError()
        outage.__cause__ = sqlite3.OperationalError("database is locked")
        self.restart([0])
        for error, restarts in (ValueError(), False), (ExceptionGroup("", [outage]), True):
            for _ in range(5):
                with contextlib.suppress(Exception), self.bob.subscribe("a", name="x") as jobs:
                    self.assertEqual(self.next_of(jobs).value, 0)
                    raise error
                self.assertEqual(self.got[-1:], ["0 again"] if len(self.got) > 1 or restarts else [0])
                if restarts:
                    self.restart()
        self.assertEqual(self.gaps, [])

    def test_runs_that_fail_in_the_same_message_skip_it_with_a_gap_and_an_error(self):
        error = ValueError()
        error.__context__ = error
        self.restart([0, 1])
        for _ in range(2):
            with contextlib.suppress(ValueError), self.bob.subscribe("a", name="x") as jobs:
                self.assertEqual(self.next_of(jobs).value, 0)
                raise error
            self.restart()
        self.bob.subscribe("a", self.record, name="x")
        self.assertEqual((self.results(), [gap.reason for gap in self.gaps]), ([1], ["failed"]))
        self.assertEqual(sum("now skipped" in text for text in texts(self.log)), 1)

    def test_error_at_the_stop_leaves_the_message_of_a_dropped_loop_unfinished(self):
        for error, expected in (None, [1]), (ValueError(), ["0 again", 1]):
            self.setUp()
            self.next_of(self.restart([0, 1]).subscribe("a"))
            self.bob.subscribe("other")
            internals_of(self.bob).subscriptions.settle(error)
            self.assertEqual(self.next_run(), expected)

    def test_restarts_while_a_callback_waits_for_its_database_skip_no_message(self):
        for run in range(6):
            self.restart([0] * (not run)).subscribe("a", self.fail_at(0, sqlite3.OperationalError()))
            self.results()
        self.assertEqual((self.got[0], self.gaps), ("0 again", []))

    def test_crashes_in_a_batch_skip_only_the_guilty_message(self):
        def handle(messages):
            batches.append([each.value for each in messages])
            if 2 in batches[-1]:
                self.network._peers[self.bob].delivered = self.bob.shell.delivered.hand_over()  # as a kill leaves it

        batches = []
        self.restart().on_messages(handle)
        self.results()
        self.network.result(self.alice.broadcast_all(range(5), "a"))
        for _ in range(3):
            self.results()
            self.restart().on_messages(handle)
        self.results()
        self.assertEqual(batches, [[0, 1, 2, 3, 4], [0], [1], [2], [3], [4], [2], [3, 4], [3, 4]])
        self.assertEqual([gap.reason for gap in self.gaps], ["failed"])


class CostTests(ResumptionCase):
    def count_reads(self):
        """Return a list that receives the cursor of each read of the log."""
        shared, reads = internals_of(self.bob).shared_reader, []
        log = shared.log
        shared.log = attrs.evolve(log, open_reader=lambda *each: reads.append(each[0]) or log.open_reader(*each))
        return reads

    def test_late_consumer_of_a_quiet_topic_reads_no_log(self):
        self.restart().subscribe("a", self.record)
        self.publish(*range(5))
        reads = self.count_reads()
        self.bob.subscribe("b", self.record), self.bob.subscribe("c.*.>", self.record)
        self.bob.on_message(self.record, "d")
        self.assertEqual((self.results(), reads), ([*range(5)], []))

    def test_log_that_the_index_lacks_is_read_only_once(self):
        for own in False, True:
            self.restart(range(5))
            self.results()
            reads = self.count_reads()
            for number in range(3):
                self.bob.subscribe(f"reply.{own}.{number}", self.record, own=own)
                self.results()
            self.assertEqual(len(reads), 1)

    def test_late_consumer_gets_what_has_arrived_while_no_consumer_was_open(self):
        with self.restart().subscribe("other"):
            self.publish("indexed", topic="b")
        self.publish("not indexed")
        self.bob.subscribe("other", id)
        self.publish("indexed", topic="b")
        self.bob.subscribe("a", self.record)
        self.assertEqual(self.results(), ["not indexed"])

    def test_late_consumer_gets_its_messages_beyond_a_full_index(self):
        self.patch(first_cursors, "MAX_TOPICS", 2)
        self.restart().subscribe("other", self.record)
        for topic in "abcd":
            self.publish(topic, topic=topic)
        self.bob.subscribe("d", self.record), self.bob.subscribe("b", self.record)
        self.assertEqual(sorted(self.results()), ["b", "d"])

    def test_positions_of_requests_share_their_syncs_and_still_get_an_earlier_reply(self):
        urgent = []
        self.restart().subscribe("other", id)
        self.patch(type(self.bob.shell.delivered), "sync_soon", lambda _, is_urgent: urgent.append(is_urgent))
        for number in range(2 * MAX_ENDED):
            self.bob.subscribe(f"reply.{number}").close()
        self.publish("early", topic="reply.last")
        self.bob.subscribe("reply.last", self.record, resume=None), self.bob.subscribe("b", id, name="x")
        self.assertEqual((self.results(), urgent), (["early"], [True, *[False] * 2 * MAX_ENDED, True]))

    def test_consumer_after_many_requests_still_continues_its_predecessor(self):
        self.restart().subscribe("a", id, name="old")
        self.restart(["missed"])
        self.results()
        self.restart()
        for number in range(2 * MAX_ENDED):
            self.bob.subscribe(f"reply.{number}").close()
        self.bob.subscribe("a", self.record)
        self.assertEqual(self.results(), ["missed"])

    def test_consumers_at_scattered_positions_share_one_pass(self):
        self.patch(reader, "BATCH_BYTES", 1)
        self.restart(range(40))
        for number in range(20):
            self.bob.subscribe("a", self.hang_at(2 * number), name=str(number))
        self.results()
        self.restart()
        reads = self.count_reads()
        for number in range(20):
            self.bob.subscribe("a", self.record, name=str(number))
        self.assertEqual(len(self.results()), sum(range(2, 42, 2)))
        self.assertLessEqual(len(reads), 40 * 4 / 3 + 1)


class StatusTests(ResumptionCase):
    def stall_warnings(self):
        return [each for each in texts(self.log) if "no progress" in each or "has not opened" in each]

    def test_hung_callback_is_shown_and_reported_once(self):
        self.restart(["mismatched", 0, 1, 2]).subscribe(["b", "a"], self.hang_at(0), type=int, name="x")
        self.results()
        self.network.advance(STALL_TIMEOUT - 10)
        [info] = self.bob.consumers()
        self.assertIn("test_resumption.ResumptionCase.hang_at.<locals>.<lambda>", info.function)
        expected = ConsumerInfo("x", ("a", "b"), info.function, resumes=True, waiting=2, skipped=1)
        self.assertEqual(attrs.evolve(info, running_for=None), expected)
        self.assertGreaterEqual(info.running_for, STALL_TIMEOUT - 11)
        self.network.advance(2 * STALL_TIMEOUT)
        [warning] = self.stall_warnings()
        self.assertIn("(x: 2 waiting, running for 30 s, 1 skipped)", warning)
        self.assertTrue(self.bob.consumers()[0].stalled)

    def test_long_call_without_waiting_messages_is_stalled_only_after_ten_minutes(self):
        self.restart([0]).subscribe("a", self.hang_at(0))
        for expected in 0, 1:
            self.network.advance(CALL_TIMEOUT * 0.6)
            self.assertEqual(len(self.stall_warnings()), expected)

    def test_slow_progress_idleness_and_an_unread_newest_value_are_no_stall(self):
        jobs, newest = self.restart(range(9)).subscribe("a"), self.bob.subscribe("a", latest=True)
        self.bob.on_message(self.fail_at(0, ValueError()), "a")
        self.publish(9)
        for _ in range(10):
            self.next_of(jobs)
            self.network.advance(STALL_TIMEOUT - 5)
        self.network.advance(2 * CALL_TIMEOUT)
        shown = [(each.resumes, each.waiting, each.skipped, each.running_for is None) for each in self.bob.consumers()]
        self.assertEqual(shown, [(True, 0, 0, False), (False, newest.pending, 0, True), (True, 0, 1, True)])
        self.assertEqual(self.stall_warnings(), [])

    def test_loop_that_is_never_read_or_never_acknowledges_is_stalled(self):
        self.restart(range(3))
        kept = self.bob.subscribe("a"), self.bob.subscribe("a", id, auto_ack=False, max_messages=2)
        self.network.advance(STALL_TIMEOUT + 10)
        shown = [(each.stalled, each.waiting, each.unacknowledged) for each in self.bob.consumers()]
        self.assertEqual((shown, len(self.stall_warnings())), ([(True, 3, 0), (True, 1, 2)], len(kept)))

    def test_unopened_name_causes_a_warning_only_while_messages_wait_for_it(self):
        self.bob.subscribe("a", name="x").close()
        self.restart()
        self.publish("other", topic="b")
        self.network.advance(2 * STALL_TIMEOUT)
        [info] = self.bob.consumers()
        self.assertEqual((info.name, info.open, info.waiting, info.more_in_log), ("x", False, 0, False))
        self.publish(0)
        self.network.advance(STALL_TIMEOUT + 5)
        [warning] = self.stall_warnings()
        self.assertIn("(x: not open, 1 waiting)", warning)
        self.bob.delete_consumer("x")
        self.assertEqual(self.bob.consumers(), [])

    def test_stop_cancels_the_timers_of_the_consumers(self):
        self.restart().subscribe("a", self.hang_at(0))
        self.publish(0)
        parts = internals_of(self.bob)
        timers = parts.consumer_monitor._timer, parts.resumptions._idle_timer
        self.bob.stopService(timeout=0)
        self.network.advance(0.05)
        self.assertEqual([each.active() for each in timers], [False, False])

    def test_printed_message_shows_its_value_and_marks(self):
        self.restart(["tea"]).subscribe("a", self.hang_at("tea"))
        self.results()
        message = self.next_of(self.restart().subscribe("a"))
        fields = f"value='tea', topic='a', origin={self.alice.peer!r}, cursor={message.cursor}"
        self.assertEqual(repr(message), f"Message({fields}, repeated=True)")
