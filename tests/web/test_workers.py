"""HTTP clients that answer requests: `/api/workers` and `/api/answers`."""

from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from tests.logs import logged, texts
from tests.web.client import HttpResponse, HttpTestConnection, connect
from tests.web.test_routing_table import StreamCase
from twisted_p2p.errors import AskError, NoAnswer, NoHandler
from twisted_p2p.nodes.argument_checks import _check_literal
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.wire_errors import NO_HANDLER, TOO_MANY_REQUESTS, WORKER_LATE, WORKER_LOST, to_wire
from twisted_p2p.web.access_control import GuardedResource, HttpGuard
from twisted_p2p.web.api_base import OCTET_STREAM
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.responses import WorkerEvent
from twisted_p2p.web.routing_table import make_root
from twisted_p2p.web.running_peers import BODY_MAX


class WorkerCase(StreamCase):
    """Base class in which bob sends requests to the HTTP clients of ann."""

    def worker(self, *topics: str, **options: Any) -> HttpTestConnection:
        connection = self.connect()
        connection.send("POST", "/api/workers", {"topics": topics or ["jobs"], **options})
        ready, _, rest = connection.transport.value().partition(b"}\n\n")
        self.assertIn(b'data: {"event":"ready"', ready)
        self.worker_id = msgspec.json.decode(ready.rpartition(b"data: ")[2] + b"}")["id"]
        connection.transport.clear()
        connection.transport.write(rest)
        return connection

    def events(self, connection: HttpTestConnection) -> list[dict[str, Any]]:
        events = super().events(connection)
        msgspec.convert(events, list[WorkerEvent])
        return events

    def values(self, connection: HttpTestConnection) -> list[Any]:
        return [event["message"] for event in self.events(connection)]

    def ask(self, value: Any = 1, topic: str = "jobs", timeout: float | None = None) -> Deferred[Any]:
        asked = self.bob.ask(self.ann.peer, value, topic, timeout)
        self.network.advance(0.3)
        return asked

    def answer(self, event: dict[str, Any], **fields: Any) -> HttpResponse:
        return self.request("POST", "/api/answers", {"id": event["id"], **fields}, wait=0.3)

    def error(self, asked: Deferred[Any]) -> str:
        return str(self.failureResultOf(asked, AskError).value)


class AnswerTests(WorkerCase):
    """A worker's responses and errors reach the caller."""

    def test_stopping_peer_refuses_waiting_and_new_requests_and_finishes_the_running_one(self) -> None:
        worker, running, waiting = self.worker(concurrency=1), self.ask(1), self.ask(2)
        internals_of(self.ann).prepare_stop(has_groups=False)
        self.assertEqual([self.error(each) for each in (self.ask(3), waiting)], ["The peer is shutting down."] * 2)
        (event,) = self.events(worker)
        self.answer(event, value="done")
        self.assertEqual(self.successResultOf(running), "done")

    def test_peer_is_not_idle_until_the_worker_has_answered_even_if_the_caller_has_given_up(self) -> None:
        worker, asked = self.worker(), self.ask()
        (event,) = self.events(worker)
        idle = self.ann.when_idle()
        asked.addErrback(lambda _: None).cancel()
        self.network.advance(1)
        self.assertNoResult(idle)
        self.answer(event, value="done")
        self.successResultOf(idle)

    def test_request_names_its_sender_and_is_answered_once(self) -> None:
        worker, asked = self.worker(), self.ask({"n": 3})
        (event,) = self.events(worker)
        shown = [event[name] for name in ("event", "peer", "nick", "topic", "message")]
        self.assertEqual(shown, ["request", self.bob.peer, "bob", "jobs", {"n": 3}])
        self.assertEqual(self.answer(event, value=[9]).json, {"sent": True})
        self.assertEqual(self.successResultOf(asked), [9])
        self.assertEqual(self.answer(event, value=[9]).status, 404)

    def test_topic_that_looks_like_a_pattern_is_warned_of(self) -> None:
        log = logged(self)
        _check_literal.cache_clear()
        self.worker("renders.*")
        self.assertIn("'renders.*' is literal", "".join(texts(log)))

    def test_ask_all_and_ask_stream_reach_a_worker(self) -> None:
        worker = self.worker()
        polled = self.bob.ask_all("all", "jobs")
        self.network.advance(0.3)
        self.answer(*self.events(worker), value="here")
        self.assertEqual(self.network.result(polled), {self.ann.peer: "here"})

        async def read() -> list[Any]:
            return [item async for item in self.bob.ask_stream(self.ann.peer, 1, "jobs")]

        streamed = Deferred.fromCoroutine(read())
        self.network.advance(0.3)
        self.answer(*self.events(worker), value="item")
        self.assertEqual(self.network.result(streamed), ["item"])

    def test_bytes_travel_in_both_directions(self) -> None:
        worker, marked, raw = self.worker(), self.ask(b"\xff\x00"), self.ask("/wA=")
        first, second = self.events(worker)
        self.assertEqual((first["message"], first["binary"], "binary" in second), ("/wA=", True, False))
        self.answer(first, value="AAE=", binary=True)
        self.request("POST", f"/api/answers?id={second['id']}", b"\2", 0.3, content_type="application/octet-stream")
        self.assertEqual((self.successResultOf(marked), self.successResultOf(raw)), (b"\0\1", b"\2"))

    def test_error_reaches_the_caller_but_cannot_pose_as_a_refusal(self) -> None:
        worker = self.worker()
        for text in ("No such user.", NO_HANDLER, to_wire(NO_HANDLER), TOO_MANY_REQUESTS):
            asked = self.ask()
            self.answer(*self.events(worker), error=text)
            self.assertEqual(self.error(asked), text if text == "No such user." else f"The HTTP worker failed: {text}")

    def test_invalid_answer_fails_only_its_own_request(self) -> None:
        worker, other = self.worker(), self.ask()
        (event,) = self.events(worker)
        for fields in ({"value": 1, "error": "x"}, {"error": ""}, {"value": "?", "binary": True}, {"valeu": 1}):
            asked = self.ask()
            self.assertEqual(self.answer(*self.events(worker), **fields).status, 400, fields)
            self.assertIn("handled the request, but its response cannot be sent", self.error(asked))
        self.answer(event)
        self.assertIsNone(self.successResultOf(other))

    def test_answer_beyond_the_body_limit_fails_the_request_wherever_its_id_is(self) -> None:
        worker, large = self.worker(), "x" * BODY_MAX
        for send in (
            lambda id: self.request("POST", "/api/answers", {"id": id, "value": large}, 0.3),
            lambda id: self.request("POST", "/api/answers", {"value": large, "id": id}, 0.3),
            lambda id: self.request(
                "POST", f"/api/answers?id={id}", bytes(BODY_MAX + 1), 0.3, content_type=OCTET_STREAM
            ),
        ):
            asked = self.ask()
            response = send(self.events(worker)[0]["id"])
            self.assertEqual((response.status, f"exceeds {BODY_MAX} bytes" in response.json["error"]), (413, True))
            self.assertIn("handled the request, but its response is too large", self.error(asked))

    def test_oversized_response_fails_for_both_sides(self) -> None:
        worker, asked = self.worker(), self.ask()
        self.assertEqual(self.answer(*self.events(worker), value="x" * (self.config.message_max + 1)).status, 413)
        self.assertIn("handled the request, but its response is too large", self.error(asked))


class RegistrationTests(WorkerCase):
    """Which requests a worker gets."""

    def test_worker_gets_only_requests_on_its_topics(self) -> None:
        worker = self.worker("caf\xe9", "")
        self.assertIn("no handler", self.error(self.ask(1, "jobs")))
        sent = self.bob.send(self.ann.peer, 2)
        for value, topic in ((3, "cafe\u0301"), (4, "")):
            self.ask(value, topic).addErrback(lambda _: None)
        self.assertIn("no handler", self.error(sent))
        self.assertEqual(self.values(worker), [3, 4])

    def test_programs_handlers_take_precedence(self) -> None:
        worker = self.worker("jobs", "other")
        self.ann.on_direct(lambda _: "program", topic="jobs")
        self.assertEqual(self.successResultOf(self.ask()), "program")
        self.assertEqual(self.events(worker), [])
        refused = self.request("POST", "/api/workers", {"topics": ["other", "jobs"]})
        self.assertEqual((refused.status, "'jobs'" in refused.json["error"]), (409, True))

    def test_invalid_registration_is_refused(self) -> None:
        bodies: list[dict[str, Any]] = [{"topics": each} for each in ([], "jobs", ["p2p.map"], ["\n"], ["a"] * 101)]
        for body in (*bodies, {"topics": ["jobs"], "concurrency": 0}, {"topics": ["jobs"], "timeout": 0}):
            self.assertEqual(self.request("POST", "/api/workers", body).status, 400, body)
        self.assertIn("no handler", self.error(self.ask()))

    def test_web_port_guards_both_routes(self) -> None:
        connection = connect(GuardedResource(make_root(self.overview), HttpGuard("secret")))
        for path, body in (("/api/workers", {"topics": ["jobs"]}), ("/api/answers", {"id": "0"})):
            for status, headers in (
                (401, {}),
                (403, {"p2p_token": "secret", "origin": "http://other.example"}),
                (415, {"p2p_token": "secret", "content_type": "text/plain"}),
            ):
                connection.send("POST", path, body, **headers)
                self.assertEqual(connection.answer.status, status)
        self.assertIn("no handler", self.error(self.ask()))

    def test_stream_ends_when_the_peer_stops(self) -> None:
        worker = self.worker()
        self.network.result(self.ann.stopService())
        self.assertTrue(worker.transport.value().endswith(b"0\r\n\r\n"))
        self.assertTrue(self.events(worker)[-1]["ended"])
        self.assertEqual(self.request("POST", "/api/workers", {"topics": ["jobs"]}).status, 503)


class BalancingTests(WorkerCase):
    """Several workers share a topic."""

    def test_idle_workers_take_turns_and_a_busy_one_is_passed_over(self) -> None:
        workers, served = [self.worker(), self.worker()], list[int]()
        for number in range(7):
            self.ask()
            ((index, event),) = [(i, event) for i, each in enumerate(workers) for event in self.events(each)]
            served.append(index)
            if number != 3:
                self.answer(event)
        self.assertEqual(served, [1, 0, 1, 0, 1, 1, 1])

    def test_requests_beyond_the_concurrency_wait_in_order_for_any_worker(self) -> None:
        first = self.worker(concurrency=1)
        for value in "abc":
            self.ask(value)
        (event,) = self.events(first)
        self.assertEqual(self.values(self.worker(concurrency=1)), ["b"])
        self.answer(event)
        self.assertEqual(self.values(first), ["c"])

    def test_worker_that_does_not_read_gets_nothing_until_it_resumes(self) -> None:
        worker = self.worker()
        worker.transport.producer.pauseProducing()
        self.ask("a")
        self.assertEqual(self.values(worker), [])
        worker.transport.producer.resumeProducing()
        self.assertEqual(self.values(worker), ["a"])


class DrainTests(WorkerCase):
    """`DELETE /api/workers/{id}` lets a worker finish its requests."""

    def drain(self, worker_id: str) -> HttpResponse:
        return self.request("DELETE", f"/api/workers/{worker_id}", wait=0.3)

    def test_draining_worker_answers_its_open_request_and_gets_no_other(self) -> None:
        worker, running, waiting = self.worker(concurrency=1), self.ask(), self.ask()
        (event,) = self.events(worker)
        self.assertEqual(self.drain(self.worker_id).json, {"open": 1})
        self.failureResultOf(waiting, NoHandler)
        self.failureResultOf(self.ask(), NoHandler)
        self.assertEqual((self.events(worker), self.ann.directs.list_handlers()), ([], {}))
        self.answer(event, value="done")
        self.assertEqual(self.successResultOf(running), "done")
        self.assertTrue(worker.transport.value().endswith(b"0\r\n\r\n"))
        self.assertEqual([event["event"] for event in self.events(worker)], ["drained"])

    def test_idle_worker_drains_at_once_and_leaves_the_topic_to_the_others(self) -> None:
        other, worker = self.worker(), self.worker()
        self.assertEqual([self.drain(self.worker_id).status for _ in range(2)], [200, 404])
        self.ask("next")
        self.assertEqual((self.events(worker)[0]["event"], self.values(other)), ("drained", ["next"]))


class FailureTests(WorkerCase):
    """The caller learns whether its request may have run."""

    def test_disconnect_fails_its_requests_and_leaves_waiting_ones_to_other_workers(self) -> None:
        first, lost = self.worker(concurrency=1), self.ask("a")
        second, _, waiting = self.worker(concurrency=1), self.ask("b"), self.ask("c")
        (late,) = self.events(first)
        first.lose()
        self.network.advance(0.3)
        self.assertEqual(self.error(lost), WORKER_LOST)
        self.assertEqual(self.answer(late).status, 404)
        self.answer(*self.events(second))
        self.answer(*self.events(second), value="done")
        self.assertEqual(self.successResultOf(waiting), "done")

    def test_only_a_request_that_no_worker_received_gets_no_handler(self) -> None:
        worker, lost, waiting = self.worker(concurrency=1), self.ask(), self.ask()
        worker.lose()
        self.network.advance(0.3)
        self.assertEqual(self.error(lost), WORKER_LOST)
        self.assertIn("no handler", self.error(waiting))

    def test_silent_worker_times_out_and_gets_the_next_request(self) -> None:
        worker, late, _ = self.worker(concurrency=1, timeout=5), self.ask("a"), self.ask("b")
        self.network.advance(5.0)
        self.assertEqual(self.error(late), WORKER_LATE)
        first, cancelled, second = self.events(worker)
        self.assertEqual((cancelled, second["message"]), ({"event": "cancelled", "id": first["id"]}, "b"))
        self.answer(second)

    def test_worker_that_neither_reads_nor_answers_is_dropped(self) -> None:
        worker, lost = self.worker(timeout=5), self.ask()
        worker.transport.producer.pauseProducing()
        waiting = self.ask()
        self.network.advance(5.0)
        self.assertEqual(self.error(lost), WORKER_LOST)
        self.assertIn("no handler", self.error(waiting))
        self.assertTrue(worker.transport.disconnected)

    def test_cancelled_request_keeps_its_slot_and_a_cancelled_waiting_one_never_runs(self) -> None:
        worker = self.worker(concurrency=1)
        abandoned = [self.ask("a", timeout=2), self.ask("b", timeout=1)]
        self.ask("c")
        self.network.advance(3.0)
        for each in abandoned:
            self.failureResultOf(each, NoAnswer)
        first, cancelled = self.events(worker)
        self.assertEqual(cancelled, {"event": "cancelled", "id": first["id"]})
        self.assertEqual(self.answer(first).json, {"sent": False})
        self.assertEqual(self.values(worker), ["c"])


class ServiceCallTests(WorkerCase):
    """Workers count as handlers for `ask_any`."""

    def ask_any(self, **options: Any) -> Deferred[Any]:
        asked = self.bob.ask_any(1, topic="jobs", timeout=30, **options)
        self.network.advance(2.0)
        return asked

    def test_worker_is_found_only_while_it_is_connected(self) -> None:
        self.failureResultOf(self.ask_any(), NoHandler)
        worker, asked = self.worker(), self.ask_any()
        self.answer(*self.events(worker), value="done")
        self.assertEqual(self.successResultOf(asked), "done")
        worker.lose()
        self.assertRaises(NoHandler, self.network.result, self.bob.ask_any(1, topic="jobs", timeout=3))

    def test_call_that_waits_for_a_busy_worker_moves_to_an_idle_one_at_another_peer(self) -> None:
        self.worker(concurrency=1)
        _, waiting = self.ask(), self.ask_any()
        self.overview = NodeOverview(self.other, self.network.world.seconds)
        second = self.worker()
        self.network.advance(4.0)
        self.answer(*self.events(second), value="done")
        self.assertEqual(self.successResultOf(waiting), "done")

    def test_peer_can_call_its_own_worker(self) -> None:
        worker, asked = self.worker(), self.ann.ask_any(1, topic="jobs")
        self.network.advance(2.0)
        self.answer(*self.events(worker), value="done")
        self.assertEqual(self.successResultOf(asked), "done")

    def test_request_that_no_worker_received_moves_to_another_peer_without_retry(self) -> None:
        first, _, waiting = self.worker(concurrency=1), self.ask().addErrback(lambda _: None), self.ask_any()
        self.overview = NodeOverview(self.other, self.network.world.seconds)
        second = self.worker()
        first.lose()
        self.network.advance(5.0)
        self.answer(*self.events(second), value="done")
        self.assertEqual(self.successResultOf(waiting), "done")

    def lose_first_of_two_workers(self, retry: bool) -> tuple[Deferred[Any], HttpTestConnection]:
        """Disconnect ann's worker while it has a request. Return the request, and a worker at another peer."""
        first, asked = self.worker(), self.ask_any(retry=retry)
        self.overview = NodeOverview(self.other, self.network.world.seconds)
        second = self.worker()
        first.lose()
        self.network.advance(5.0)
        return asked, second

    def test_request_of_a_lost_worker_is_not_repeated_by_default(self) -> None:
        asked, second = self.lose_first_of_two_workers(retry=False)
        self.assertEqual((self.error(asked), self.events(second)), (WORKER_LOST, []))

    def test_request_of_a_lost_worker_is_repeated_with_retry(self) -> None:
        asked, second = self.lose_first_of_two_workers(retry=True)
        self.answer(*self.events(second), value="done")
        self.assertEqual(self.successResultOf(asked), "done")
