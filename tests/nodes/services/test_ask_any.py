"""Tests for `ask_any`: discovery, balancing, and when a request goes to a second peer."""

from collections import Counter
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AskError, Direct, NoAnswer, Node, NoHandler, NotJSON, NotRunning, PeerLost
from twisted_p2p.core.direct import request_server
from twisted_p2p.core.wire import REPLY_MAX
from twisted_p2p.nodes import wire_errors
from twisted_p2p.nodes.direct_messaging import HANDLERS_TOPIC, EncodedValue
from twisted_p2p.nodes.services import balancer
from twisted_p2p.nodes.services.lookup import MAX_LOOKUP_TOPICS, list_handlers
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork


class ServiceCase(SynchronousTestCase):
    """A caller, and three peers that have no handlers yet."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.caller, self.ann, self.bob, self.cid = (self.network.node() for _ in range(4))
        self.network.settle()
        self.runs: list[tuple[Any, Any]] = []
        """The node and the value of each call of a handler."""

    def work(self, node: Any, name: str, seconds: float = 0, topic: str | None = "jobs", **options: Any) -> Any:
        """Add a handler that responds with `name` after `seconds`, and return it."""

        def handler(request: Direct) -> Any:
            self.runs.append((node, request.value))
            return pause(node.shell.clock, seconds).addCallback(lambda _: name)

        node.on_direct(handler, topic, **options)
        return handler

    def ask(self, value: Any = None, topic: str = "jobs", **options: Any) -> Any:
        return self.network.result(self.caller.ask_any(value, topic, **options))

    def in_turn(self, count: int, seconds: float = 0) -> Counter[str]:
        """Make calls one after another, with a pause before each, and count the responses."""
        return Counter(self.network.advance(seconds) or self.ask() for _ in range(count))

    def burst(self, count: int, **options: Any) -> Deferred[Counter[str]]:
        calls = [self.caller.ask_any(number, "jobs", **options) for number in range(count)]
        return gatherResults(calls, consumeErrors=True).addCallback(Counter)

    def count_lookups(self, node: Node) -> list[Any]:
        """Make a node without handlers record the lookups that it receives."""
        lookups: list[Any] = []
        node.directs.set_internal_handler(HANDLERS_TOPIC, lambda request: lookups.append(request.value))
        return lookups


class DiscoveryTests(ServiceCase):
    def test_no_handler_anywhere_fails_at_once_and_names_the_topic(self) -> None:
        self.work(self.ann, "ann", topic="other")
        began = self.network.world.now
        self.assertEqual(str(self.assertRaises(NoHandler, self.ask)), "No peer has a handler for the topic 'jobs'.")
        self.assertLess(self.network.world.now - began, 0.1)

    def test_handler_added_after_any_number_of_failed_calls_gets_the_next_call(self) -> None:
        for _ in range(12):
            self.assertRaises(NoHandler, self.ask)
        self.work(self.ann, "ann")
        self.assertEqual(self.ask(), "ann")

    def test_handler_that_moves_to_another_peer_is_followed(self) -> None:
        handler = self.work(self.ann, "ann")
        self.ask()
        self.ann.remove_callback(handler)
        self.work(self.bob, "bob")
        self.assertEqual(self.ask(), "bob")

    def test_worker_that_joins_gets_its_share_of_the_next_burst(self) -> None:
        self.work(self.ann, "ann", 1)
        self.ask()
        self.work(self.network.node(), "new", 1)
        self.network.settle()
        self.assertEqual(self.network.result(self.burst(6)), {"ann": 3, "new": 3})

    def test_second_handler_on_a_known_peer_is_found_while_the_topic_is_in_use(self) -> None:
        self.work(self.ann, "ann")
        self.ask()
        self.work(self.bob, "bob")
        self.assertGreaterEqual(self.in_turn(20, 0.25)["bob"], 5)

    def test_calls_share_lookups_whether_they_are_frequent_or_rare(self) -> None:
        self.work(self.ann, "ann")
        lookups = self.count_lookups(self.cid)
        self.in_turn(100)
        self.assertEqual(len(lookups), 1)
        self.in_turn(10, 4)
        self.assertEqual(len(lookups), 2)

    def test_one_lookup_serves_all_topics_of_the_workers(self) -> None:
        for number in range(30):
            self.work(self.ann, str(number), topic=f"api.{number}")
        lookups = self.count_lookups(self.cid)
        self.assertEqual([self.ask(topic=f"api.{number}") for number in range(30)], [*map(str, range(30))])
        self.assertEqual(len(lookups), 1)

    def test_call_waits_until_the_caller_has_joined(self) -> None:
        self.work(self.ann, "ann")
        self.assertEqual(self.network.result(self.network.node().ask_any(None, "jobs")), "ann")

    def test_topics_are_compared_in_normal_form(self) -> None:
        self.work(self.ann, "ann", topic="caf\u00e9")
        self.assertEqual(self.ask(topic="cafe\u0301"), "ann")

    def test_stalled_bystander_does_not_delay_a_call(self) -> None:
        self.work(self.ann, "ann")
        self.network.freeze(self.cid)
        began = self.network.world.now
        self.assertEqual(self.ask(), "ann")
        self.assertLess(self.network.world.now - began, 1)

    def test_stalled_worker_is_not_reported_as_absent(self) -> None:
        self.work(self.ann, "ann")
        self.network.freeze(self.ann)
        call = self.caller.ask_any(None, "jobs")
        self.network.advance(4.5)
        self.network.thaw(self.ann)
        self.assertEqual(self.network.result(call), "ann")

    def test_timeout_during_a_stalled_lookup_names_the_missing_handler(self) -> None:
        self.network.freeze(self.ann)
        self.assertIn("no handler was found", str(self.assertRaises(NoAnswer, self.ask, timeout=2)))

    def test_catch_all_handler_is_used_only_while_no_peer_names_the_topic(self) -> None:
        self.work(self.ann, "catch-all", topic=None)
        handler = self.work(self.bob, "named")
        self.assertEqual(self.in_turn(4), {"named": 4})
        self.bob.remove_callback(handler)
        moved = self.work(self.cid, "moved")
        self.assertEqual(self.ask(), "moved")
        self.cid.remove_callback(moved)
        self.assertRaises(NoHandler, self.ask, timeout=3)
        self.network.advance(balancer.RESTART_SECONDS)
        self.assertEqual(self.ask(), "catch-all")

    def test_caller_is_a_worker_like_any_other(self) -> None:
        self.work(self.caller, "own", 1)
        self.work(self.ann, "ann", 1)
        self.assertEqual(self.network.result(self.burst(6)), {"own": 3, "ann": 3})

    def test_peer_that_is_alone_calls_its_own_handler_with_a_copy(self) -> None:
        network, value = MemoryNetwork(), [1]
        node = network.node()
        node.on_direct(lambda request: [request.value.pop(), request.origin])
        self.assertEqual((network.result(node.ask_any(value)), value), ([1, node.peer], [1]))

    def test_invalid_replies_to_a_lookup_are_ignored(self) -> None:
        self.work(self.ann, "ann")
        for reply in (b"7", b'{"topics":{"jobs":-1}}', b'{"topics":[]}'):
            self.bob.directs.set_internal_handler(HANDLERS_TOPIC, lambda _, reply=reply: EncodedValue(reply))
            self.assertRaises(NoHandler, self.ask, topic="none")
        self.assertEqual(self.in_turn(2), {"ann": 2})

    def test_cached_topics_are_bounded(self) -> None:
        self.patch(balancer, "MAX_TOPICS", 5)
        topics = [f"api.{number}" for number in range(20)]
        self.ann.on_direct(lambda request: request.topic, topics)
        self.assertEqual(self.network.result(gatherResults([self.caller.ask_any(0, each) for each in topics])), topics)
        self.assertEqual(len(self.caller._Node__parts.services.balancer._services), 5)

    def test_reply_always_has_room_for_the_requested_topics(self) -> None:
        topics = ["\U0001f600" * 62 + f"{number:02}" for number in range(99)]
        reply = list_handlers({"topics": topics[-MAX_LOOKUP_TOPICS:]}, dict.fromkeys([None, *topics], 1000)).json
        self.assertLessEqual(len(reply), REPLY_MAX)
        self.assertTrue(all(topic.encode() in reply for topic in topics[-MAX_LOOKUP_TOPICS:]))


class BalancingTests(ServiceCase):
    def test_worker_whose_requests_time_out_is_avoided_although_it_answers_lookups(self) -> None:
        self.work(self.ann, "stuck", 1_000, concurrency=1)
        self.work(self.bob, "bob", 0.5, concurrency=1)
        calls = (self.caller.ask_any(0, "jobs", timeout=5).addErrback(lambda each: each.type) for _ in range(40))
        self.assertEqual(Counter(map(self.network.result, calls)), {NoAnswer: 1, "bob": 39})
        self.work(self.ann, "recovered")
        self.network.advance(60)
        self.assertEqual(self.in_turn(4), {"recovered": 2, "bob": 2})

    def test_timeouts_of_slow_jobs_do_not_delay_other_calls(self) -> None:
        self.ann.on_direct(lambda request: Deferred() if request.value else "fast", "jobs")
        self.ask()
        for _ in range(20):
            self.assertRaises(NoAnswer, self.ask, "slow", timeout=0.1)
            self.assertEqual(self.ask(timeout=0.1), "fast")

    def test_idle_workers_take_turns(self) -> None:
        for node, name in ((self.ann, "ann"), (self.bob, "bob"), (self.cid, "cid")):
            self.work(node, name)
        self.assertEqual(self.in_turn(9), {"ann": 3, "bob": 3, "cid": 3})

    def test_worker_with_an_outstanding_request_is_avoided(self) -> None:
        self.work(self.ann, "slow", 20)
        self.work(self.bob, "fast")
        both = self.burst(2)
        self.network.advance(1)
        self.assertEqual(self.in_turn(5), {"fast": 5})
        self.network.result(both)

    def test_backlog_goes_to_the_worker_that_is_free(self) -> None:
        self.work(self.ann, "slow", 5, concurrency=1)
        self.work(self.bob, "fast", 0.1, concurrency=1)
        self.assertEqual(self.network.result(self.burst(30)), {"slow": 1, "fast": 29})

    def test_backlog_goes_to_a_handler_that_is_added_later(self) -> None:
        self.work(self.ann, "slow", 10, concurrency=1)
        jobs = self.burst(10)
        self.network.advance(1)
        self.work(self.bob, "late", concurrency=1)
        self.assertEqual(self.network.result(jobs), {"slow": 1, "late": 9})

    def test_burst_beyond_the_request_limit_runs_each_job_once_and_in_order(self) -> None:
        self.work(self.ann, "ann", 0.1)
        self.network.result(self.burst(200))
        self.assertEqual([value for _, value in self.runs], [*range(200)])


class FailoverTests(ServiceCase):
    def setUp(self) -> None:
        super().setUp()
        self.handlers = [
            self.work(node, name, 1, concurrency=1) for node, name in ((self.ann, "ann"), (self.bob, "bob"))
        ]

    def kill_during_job(self, **options: Any) -> Any:
        call = self.caller.ask_any(None, "jobs", **options)
        self.network.advance(0.5)
        self.network.kill(self.runs[0][0])
        return self.network.result(call)

    def test_request_that_may_have_run_is_not_repeated(self) -> None:
        self.assertRaises(PeerLost, self.kill_during_job)
        self.assertEqual(len(self.runs), 1)

    def test_retry_repeats_it_on_another_worker(self) -> None:
        self.kill_during_job(retry=True)
        self.assertEqual({node for node, _ in self.runs}, {self.ann, self.bob})

    def test_retry_without_another_worker_reports_the_loss_instead_of_no_handler(self) -> None:
        self.bob.remove_callback(self.handlers[1])
        self.assertRaises(PeerLost, self.kill_during_job, retry=True)

    def test_retry_waits_for_the_only_worker_to_restart(self) -> None:
        self.bob.remove_callback(self.handlers[1])
        call = self.caller.ask_any(None, "jobs", timeout=30, retry=True)
        self.network.advance(0.5)
        self.network.kill(self.ann)
        self.network.advance(10)
        self.work(self.network.restart(self.ann), "restarted")
        self.assertEqual(self.network.result(call), "restarted")

    def test_retry_gives_up_on_a_job_that_every_attempt_loses(self) -> None:
        def lose(request: Direct) -> None:
            self.runs.append((None, None))
            raise AskError(wire_errors.WORKER_LOST)

        self.ann.on_direct(lose, "poison")
        self.assertRaises(AskError, self.ask, topic="poison", timeout=50, retry=True)
        self.assertEqual(len(self.runs), 3)

    def test_removing_a_handler_passes_queued_requests_on_before_its_running_job_ends(self) -> None:
        handler = self.work(self.cid, "cid", 50, "long", concurrency=1)
        running, queued = (self.caller.ask_any(number, "long", timeout=None) for number in range(2))
        self.network.advance(0.5)
        self.work(self.bob, "bob", topic="long")
        self.cid.remove_callback(handler)
        self.assertEqual(self.network.result(queued, 5), "bob")
        self.assertEqual(self.network.result(running), "cid")

    def test_retry_replaces_a_frozen_worker_once_it_is_declared_failed(self) -> None:
        call = self.caller.ask_any(None, "jobs", timeout=None, retry=True)
        self.network.advance(0.5)
        self.network.freeze(self.runs[0][0])
        self.network.result(call)
        self.assertEqual(len(self.runs), 2)

    def test_worker_that_died_while_idle_costs_no_call(self) -> None:
        self.in_turn(2)
        self.network.kill(self.ann)
        self.network.advance(0.05)
        self.assertEqual(self.in_turn(3), {"bob": 3})

    def test_removing_a_handler_passes_its_queued_requests_on(self) -> None:
        jobs = self.burst(4)
        self.network.advance(0.5)
        self.ann.remove_callback(self.handlers[0])
        self.assertEqual((self.network.result(jobs), len(self.runs)), ({"ann": 1, "bob": 3}, 4))

    def test_stopping_worker_passes_its_queued_requests_on(self) -> None:
        calls = [self.caller.ask_any(number, "jobs").addErrback(lambda failure: failure.type) for number in range(4)]
        self.network.advance(0.5)
        self.ann.stopService()
        self.assertEqual(Counter(self.network.result(gatherResults(calls))), {PeerLost: 1, "bob": 3})

    def test_busy_before_the_handler_is_passed_on(self) -> None:
        self.in_turn(2)
        self.patch(request_server, "MAX_OPEN_REQUESTS", 1)
        self.patch(request_server, "_RESERVED_REQUESTS", 0)
        self.ann.on_direct(lambda _: Deferred(), "block")
        self.cid.ask(self.ann.peer, None, "block", timeout=None)
        self.network.advance(0.1)
        self.assertEqual(self.in_turn(2), {"bob": 2})

    def test_busy_after_the_handler_is_not_passed_on(self) -> None:
        self.patch(request_server, "MAX_OPEN_BYTES", 1_000)
        for node in (self.ann, self.bob):
            node.on_direct(lambda _: self.runs.append((None, None)) or "x" * 2_000, "jobs")
        self.assertEqual(str(self.assertRaises(AskError, self.ask)), wire_errors.TOO_MANY_REQUESTS)
        self.assertEqual(len(self.runs), 1)

    def test_no_error_text_of_a_handler_passes_the_request_on(self) -> None:
        def reject(request: Direct) -> None:
            self.runs.append((None, None))
            raise AskError(request.value)

        for node in (self.caller, self.ann, self.bob):
            node.on_direct(reject, "jobs")
        texts = [*wire_errors._TO_WIRE, *wire_errors._TO_WIRE.values(), request_server.HANDED_BACK, "Bad job."]
        for text in texts:
            self.assertNotIsInstance(self.assertRaises(AskError, self.ask, text), NoHandler)
        self.assertEqual(len(self.runs), len(texts))

    def test_error_of_a_nested_call_is_the_verdict_of_the_handler_even_with_retry(self) -> None:
        for node in (self.ann, self.bob):
            node.on_direct(lambda _, node=node: self.runs.append((node, 0)) or node.ask(self.cid.peer, 0, "db"), "jobs")
        self.assertIn("'db'", str(self.assertRaises(AskError, self.ask, retry=True)))
        self.assertEqual(len(self.runs), 1)


@dataclass
class Job:
    number: int


class CallTests(ServiceCase):
    def test_typed_values_and_bytes_are_restored(self) -> None:
        self.ann.on_direct(lambda request: Job(request.value.number + 1), "jobs", type=Job)
        self.ann.on_direct(lambda request: request.value[::-1], "bytes")
        self.assertEqual((self.ask(Job(1), type=Job), self.ask(b"ab", "bytes")), (Job(2), b"ba"))

    def test_peer_can_be_given_by_its_record(self) -> None:
        self.work(self.ann, "ann")
        [ann] = [each for each in self.caller.peers if each.id == self.ann.peer]
        stream = self.caller.ask_stream(ann, 1, "jobs")
        calls = [self.caller.ask(ann, 1, "jobs"), self.caller.send(ann, 1, "jobs"), anext(stream)]
        self.assertEqual([*map(self.network.result, calls)], ["ann", None, "ann"])

    def test_invalid_arguments_are_rejected_before_anything_is_sent(self) -> None:
        self.assertRaises(NotJSON, self.caller.ask_any, object())
        self.assertRaises(ValueError, self.caller.ask_any, 1, "p2p-map")
        self.assertRaises((TypeError, ValueError), self.caller.ask_any, 1, retry="maybe")
        self.assertRaises(TypeError, self.caller.ask_any, 1, type=Node)
        self.assertRaises(TypeError, self.caller.on_direct, print, blocking=True)

    def test_timeout_names_topic_and_peer_and_cancels_the_handler(self) -> None:
        for node in (self.ann, self.caller):
            running: Deferred[None] = Deferred()
            node.on_direct(lambda _, running=running: running, node.peer[:4])
            error = self.assertRaises(NoAnswer, self.ask, topic=node.peer[:4], timeout=2, retry=True)
            self.assertIn(f"2 s on the topic '{node.peer[:4]}': peer {node.peer[:8]}", str(error))
            self.network.advance(0.1)
            self.assertTrue(running.called)

    def test_cancelled_calls_never_run_and_free_their_worker(self) -> None:
        self.work(self.ann, "ann", 1, concurrency=1)
        calls = [self.caller.ask_any(number, "jobs") for number in range(4)]
        self.network.advance(0.5)
        for call in calls[::-1]:
            call.cancel()
            self.failureResultOf(call, CancelledError)
        self.ask("next")
        self.assertEqual([value for _, value in self.runs], [0, "next"])

    def test_stopping_fails_running_and_waiting_calls(self) -> None:
        self.work(self.ann, "ann", 50, concurrency=1)
        self.work(self.caller, "own", 50, concurrency=1)
        calls = [self.caller.ask_any(number, "jobs", retry=True) for number in range(6)]
        self.network.advance(0.5)
        self.network.result(self.caller.stopService())
        for call in calls:
            self.failureResultOf(call, NotRunning)

    def test_errors_of_ask_and_send_name_the_topic_and_the_peer(self) -> None:
        stream = self.caller.ask_stream(self.ann.peer, 1, "jobs")
        for call in (
            self.caller.ask(self.ann.peer, 1, "jobs"),
            self.caller.send(self.ann.peer, 1, "jobs"),
            anext(stream),
        ):
            error = self.assertRaises(NoHandler, self.network.result, call)
            self.assertIn(f"Topic: 'jobs', peer: {self.ann.peer[:8]}.", str(error))
        self.work(self.ann, "ann", 5)
        error = self.assertRaises(NoAnswer, self.network.result, self.caller.ask(self.ann.peer, 1, "jobs", 1))
        self.assertEqual(
            repr(error), f"""NoAnswer("The request timed out. Topic: 'jobs', peer: {self.ann.peer[:8]}.")"""
        )
