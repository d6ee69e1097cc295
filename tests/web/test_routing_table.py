"""Tests for the HTTP API on an in-memory network."""

import inspect
import json
import re
from pathlib import Path
from typing import Any

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from tests.web.client import HttpResponse, HttpTestConnection, connect
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import History
from twisted_p2p.nodes.node import Node
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web import routing_table
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.api_base import start_event_stream
from twisted_p2p.web.event_stream import MAX_QUEUED_CHANGES, EventId
from twisted_p2p.web.event_writer import KEEPALIVE_INTERVAL
from twisted_p2p.web.monitor.overview import DEPARTED_RETENTION, NodeOverview
from twisted_p2p.web.responses import ErrorResponse
from twisted_p2p.web.routing_table import ROUTES, make_root
from twisted_p2p.web.server import BODY_MAX

WEB = Path(routing_table.__file__).parent


class ApiCase(SynchronousTestCase):
    """Base class with three connected peers: ann, who serves the API, bob, and a peer without a nickname."""

    config = LAN

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=self.config)
        self.ann = self.network.node(about={"nick": "ann"})
        self.overview = NodeOverview(self.ann, self.network.world.seconds)
        self.overview.start()
        self.owner = AdminHandlers(self.overview, self.ann.reload, lambda: self.ann.stopService())
        self.bob = self.network.node(about={"nick": "bob"})
        self.other = self.network.node()
        self.network.settle()

    def connect(self) -> HttpTestConnection:
        return connect(make_root(self.overview, self.owner))

    def request(self, method: str, path: str, value: Any = None, wait: float = 0.0, **headers: str) -> HttpResponse:
        connection = self.connect()
        connection.send(method, path, value, **headers)
        self.network.advance(wait)
        answer = connection.answer
        self.check_declared(method, path, answer)
        return answer

    def check_declared(self, method: str, path: str, answer: HttpResponse) -> None:
        """Check that a JSON response has the type that the routing table declares."""
        for route in ROUTES:
            is_match = re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", route.path), path.partition("?")[0])
            if route.method == method and is_match and answer.headers.get("content-type") == "application/json":
                is_error = answer.status != 200 and route.path != "/readyz"
                msgspec.convert(answer.json, ErrorResponse if is_error else route.response)


class StatusTests(ApiCase):
    """Tests for `/api/status` and `/api/peers`."""

    def test_status_reports_identity_network_and_readiness(self) -> None:
        status = self.request("GET", "/api/status").json
        self.assertEqual((status["peer"], status["nick"], status["network"]), (self.ann.peer, "ann", "p2p"))
        self.assertEqual((status["ready"], status["peers"], status["behind"]), (True, 3, 0))
        self.assertEqual(status["neighbours"], 2)

    def test_peers_lists_the_local_peer_first_and_includes_nicknames(self) -> None:
        peers = self.request("GET", "/api/peers").json
        self.assertEqual([peer["peer"] for peer in peers if peer["self"]], [self.ann.peer])
        self.assertTrue(peers[0]["self"])
        self.assertEqual({peer["nick"] for peer in peers}, {"ann", "bob", ""})
        self.assertEqual({peer["state"] for peer in peers}, {"here"})

    def test_old_departure_is_forgotten_even_if_no_client_lists_the_peers(self) -> None:
        self.network.result(self.other.stopService())
        self.network.advance(1)
        self.overview.date = lambda: self.network.world.seconds() + DEPARTED_RETENTION
        self.network.result(self.bob.stopService())
        self.network.advance(1)
        self.assertEqual([*self.overview._departed], [self.bob.peer])
        states = {peer["peer"]: peer["state"] for peer in self.request("GET", "/api/peers").json}
        self.assertEqual(states, {self.ann.peer: "here", self.bob.peer: "left"})


class MessageRouteTests(ApiCase):
    """Tests for `/api/messages` and `/api/questions`."""

    def test_broadcast_is_delivered_and_the_response_counts_receipts(self) -> None:
        received: list[Any] = []
        self.bob.on_message(lambda message: received.append((message.topic, message.message)))
        answer = self.request("POST", "/api/messages", {"value": [1], "topic": "t", "wait": "all"}, wait=5.0)
        self.assertEqual(received, [("t", [1])])
        self.assertEqual((answer.json["has"], answer.json["of"], answer.json["waiting"]), (2, 2, []))

    def test_wait_one_ignores_a_frozen_peer_and_wait_all_lists_it(self) -> None:
        self.network.freeze(self.other)
        one = self.request("POST", "/api/messages", {"value": "x", "wait": "one"}, wait=1.0)
        self.assertEqual(one.json["has"], 1)
        all_of_them = self.request("POST", "/api/messages", {"value": "y", "wait": "all", "timeout": 2}, wait=3.0)
        self.assertEqual((all_of_them.json["has"], all_of_them.json["waiting"]), (1, [self.other.peer]))

    def test_direct_message_is_addressed_by_nickname_id_prefix_or_id(self) -> None:
        received: list[Any] = []
        self.bob.on_direct(lambda direct: received.append(direct.message))
        for name in ("bob", self.bob.peer[:8], self.bob.peer):
            self.assertEqual(self.request("POST", "/api/messages", {"value": name, "to": name}, wait=2.0).status, 200)
        self.assertEqual(received, ["bob", self.bob.peer[:8], self.bob.peer])

    def test_validator_rejects_a_broadcast_with_400_but_not_a_direct_message(self) -> None:
        self.ann.validate(lambda message: False)
        self.bob.on_direct(lambda direct: None)
        self.assertEqual(self.request("POST", "/api/messages", {"value": 1}).status, 400)
        self.assertEqual(self.request("POST", "/api/messages", {"value": 1, "to": "bob"}, wait=2.0).status, 200)

    def test_direct_message_without_a_handler_gets_502_with_advice(self) -> None:
        answer = self.request("POST", "/api/messages", {"value": 1, "to": "bob"}, wait=2.0)
        self.assertEqual(answer.status, 502)
        self.assertIn("Run p2p follow there to receive them", answer.json["error"])

    def test_departed_recipient_is_reported_as_offline(self) -> None:
        self.network.result(self.bob.stopService())
        self.network.advance(1)
        for name in "bob", self.bob.peer:
            answer = self.request("POST", "/api/messages", {"value": 1, "to": name})
            self.assertEqual((answer.status, answer.json["error"]), (404, "bob is offline."))

    def test_expelled_recipient_is_reported_as_expelled(self) -> None:
        self.ann.invite(name="carol")  # starts the member list
        self.network.advance(5)
        self.ann.expel(self.bob.id)
        self.network.advance(30)
        answer = self.request("POST", "/api/messages", {"value": 1, "to": "bob"})
        self.assertEqual((answer.status, answer.json["error"]), (404, "bob was expelled."))

    def test_unknown_recipient_gets_404_with_a_suggestion(self) -> None:
        answer = self.request("POST", "/api/messages", {"value": 1, "to": "bop"})
        self.assertEqual(answer.status, 404)
        self.assertEqual(answer.json["error"], 'No peer is named "bop". Did you mean bob?')
        answer = self.request("POST", "/api/messages", {"value": 1, "to": "O"})
        self.assertEqual(answer.json["error"], 'No peer is named "O". Did you mean bob?')

    def test_zero_or_negative_timeout_responds_immediately(self) -> None:
        for timeout in (0, -1):
            answer = self.request("POST", "/api/messages", {"value": 1, "wait": "all", "timeout": timeout}, wait=0.1)
            self.assertEqual((answer.status, answer.json["of"]), (200, 2))

    def test_request_to_all_or_one_peer_returns_the_responses(self) -> None:
        self.bob.on_direct(lambda question: question.message + 1, topic="next")
        expected = [{"peer": self.bob.peer, "nick": "bob", "answer": 2}]
        question = {"value": 1, "topic": "next"}
        self.assertEqual(self.request("POST", "/api/questions", question, wait=6.0).json, expected)
        self.assertEqual(self.request("POST", "/api/questions", question | {"to": "bob"}, wait=6.0).json, expected)

    def test_request_without_a_handler_gets_502(self) -> None:
        answer = self.request("POST", "/api/questions", {"to": "bob", "topic": "t"}, wait=6.0)
        self.assertEqual(answer.status, 502)
        self.assertIn("error", answer.json)


class RejectedRequestTests(ApiCase):
    """An invalid request gets a JSON error and has no effect."""

    def refused(self, status: int, *arguments: Any, **headers: str) -> str:
        received: list[Any] = []
        self.bob.on_message(received.append)
        answer = self.request(*arguments, wait=1.0, **headers)
        self.assertEqual((answer.status, received), (status, []))
        return str(answer.json["error"])

    def test_non_json_content_type_gets_400(self) -> None:
        """Another site could make a browser send such a request."""
        self.assertIn("JSON", self.refused(400, "POST", "/api/messages", {"value": 1}, content_type="text/plain"))

    def test_invalid_json_fields_or_values_get_400(self) -> None:
        self.refused(400, "POST", "/api/messages", b'{"value":')
        self.assertIn("value", self.refused(400, "POST", "/api/messages", {}))
        self.assertIn("topik", self.refused(400, "POST", "/api/messages", {"value": 1, "topik": "x"}))
        self.assertIn("wait", self.refused(400, "POST", "/api/messages", {"value": 1, "wait": "some"}))
        self.refused(400, "POST", "/api/messages", {"value": 1, "topic": "x" * 65})
        self.refused(400, "GET", "/api/events?after=-1")

    def test_oversized_message_or_body_gets_413(self) -> None:
        self.refused(413, "POST", "/api/messages", {"value": "x" * 300_000})
        connection = self.connect()
        connection.send("POST", "/api/messages", b'"' + b"x" * BODY_MAX + b'"')
        answer = connection.answer
        self.assertEqual(answer.status, 413)
        self.assertIn("file", answer.json["error"])
        self.assertTrue(connection.transport.disconnecting)

    def test_head_returns_the_headers_of_get_and_logs_nothing(self) -> None:
        log = logged(self)
        answer = self.request("HEAD", "/api/status")
        self.assertEqual((answer.status, answer.body, log), (200, b"", []))
        self.assertGreater(int(answer.headers["content-length"]), 100)
        self.assertEqual(self.request("HEAD", "/api/map", wait=5.0).body, b"")

    def test_head_of_a_stream_ends_and_frees_the_connection(self) -> None:
        connection = self.connect()
        connection.send("HEAD", "/api/events")
        self.network.advance(0.1)
        self.assertEqual(connection.answer.headers["content-type"], "text/event-stream")
        connection.send("GET", "/api/status")
        self.assertEqual(connection.answer.status, 200)

    def test_unknown_path_gets_json_404_for_any_method(self) -> None:
        for path in ("/", "/nothing", "/api", "/api/", "/api/nothing", "/api/status/more", "/healthz/more"):
            for method in ("GET", "POST"):
                self.assertIn(f"Not found: {path}.", self.refused(404, method, path))
        self.assertEqual(self.request("GET", "/api/status/").status, 200)

    def test_unsupported_method_gets_405_with_the_supported_methods(self) -> None:
        self.assertIn("GET", self.refused(405, "DELETE", "/api/status"))


class StreamCase(ApiCase):
    """Base class for tests of server-sent events."""

    def follow(self, path: str = "/api/events", **headers: str) -> HttpTestConnection:
        connection = self.connect()
        connection.send("GET", path, **headers)
        answer = connection.answer
        self.assertEqual(answer.headers["content-type"], "text/event-stream")
        self.assertIn(b'data: {"event":"cursor"', answer.body)
        return connection

    def events(self, connection: HttpTestConnection) -> list[dict[str, Any]]:
        """Return the events received since the last call."""
        data = connection.transport.value().decode()
        connection.transport.clear()
        return [json.loads(line.partition("data: ")[2]) for line in data.splitlines() if "data: " in line]

    def broadcast(self, node: Node, value: Any, topic: str = "") -> None:
        self.network.result(node.broadcast(value, topic))
        self.network.advance(1.0)

    def events_after(self, query: str, **headers: str) -> list[dict[str, Any]]:
        connection = self.connect()
        connection.send("GET", f"/api/events{query}", **headers)
        self.network.advance(0.1)
        return self.events(connection)[1:]


class EventStreamTests(StreamCase):
    """Tests for `/api/events`."""

    def test_header_counts_only_the_direct_messages_that_a_stream_has_received(self) -> None:
        positions = []
        for _ in range(3):
            self.bob.send(self.ann.peer, "hello").addErrback(lambda _: None)  # The first one has no reader.
            self.network.advance(1)
            connection = self.connect()
            connection.send("GET", "/api/events")
            positions.append(connection.answer.headers["p2p-direct-position"].split())
        self.assertEqual(positions, [[positions[0][0], count] for count in "012"])

    def test_messages_and_changes_are_streamed_until_the_client_disconnects(self) -> None:
        connection = self.follow()
        self.broadcast(self.bob, "hello")
        (event,) = self.events(connection)
        self.assertEqual(event["nick"], "bob")
        self.assertEqual((event["event"], event["message"]), ("message", "hello"))
        self.network.result(self.other.stopService())
        self.network.advance(1.0)
        self.assertIn(("left", self.other.peer), [(event["event"], event["peer"]) for event in self.events(connection)])
        connection.lose()
        self.broadcast(self.bob, "again")
        self.assertEqual(self.events(connection), [])

    def test_resuming_after_a_cursor_misses_and_repeats_nothing(self) -> None:
        for value in ("a", "b", "c"):
            self.broadcast(self.bob, value)
        first, *_ = self.events_after("?after=0")
        self.assertEqual([event["message"] for event in self.events_after("?after=0")], ["a", "b", "c"])
        after = str(first["cursor"])
        self.assertEqual([event["message"] for event in self.events_after(f"?after={after}")], ["b", "c"])
        self.assertEqual([event["message"] for event in self.events_after("", Last_Event_ID=after)], ["b", "c"])

    def test_topic_and_own_parameters_filter_messages(self) -> None:
        self.broadcast(self.bob, "a", "x")
        self.broadcast(self.bob, "b", "y")
        self.broadcast(self.ann, "c", "y")
        self.assertEqual([event["message"] for event in self.events_after("?after=0&topic=y")], ["b"])
        self.assertEqual([event["message"] for event in self.events_after("?after=0&topic=y&own=1")], ["b", "c"])

    def test_slow_client_gets_all_messages_and_a_count_of_dropped_changes(self) -> None:
        connection = self.follow()
        producer = connection.transport.producer
        producer.pauseProducing()
        self.broadcast(self.bob, "a")
        changes = MAX_QUEUED_CHANGES + 5
        for _ in range(changes):
            self.ann.directory.update(self.joined())
        self.assertEqual(self.events(connection), [])
        producer.resumeProducing()
        self.broadcast(self.bob, "b")
        events = self.events(connection)
        self.assertEqual([event["message"] for event in events if event["event"] == "message"], ["a", "b"])
        self.assertEqual([event["changes"] for event in events if event["event"] == "dropped"], [5])

    def joined(self) -> Any:
        return Changed(Kind.JOINED, self.other.peer, "127.0.0.1", 1)

    def test_stream_contains_no_terminal_control_characters(self) -> None:
        connection = self.follow()
        self.broadcast(self.bob, "\x1b]0;x\x07\u202e\x9b")
        self.assertTrue(connection.transport.value().isascii())
        self.assertNotIn(b"\x1b", connection.transport.value())

    def test_stream_ends_when_the_peer_stops(self) -> None:
        connection = self.follow()
        self.network.result(self.ann.stopService())
        self.network.advance(1.0)
        self.assertTrue(connection.transport.value().endswith(b"0\r\n\r\n"))

    def test_every_stream_disables_proxy_buffering(self) -> None:
        """nginx would otherwise buffer several kilobytes."""
        message = self.request("POST", "/api/messages", {"value": "hello"}, wait=0.1).json["id"]
        fetched = {"file": "0" * 64, "path": self.mktemp()}
        streams = ("GET", "/api/events"), ("GET", f"/api/receipts?id={message}"), ("POST", "/api/fetches", fetched)
        for request in streams:
            connection = self.connect()
            connection.send(*request)
            self.network.advance(0.1)
            headers = connection.answer.headers
            connection.lose()
            self.assertEqual((headers["content-type"], headers["x-accel-buffering"]), ("text/event-stream", "no"))
        # Any new stream must use the same helper function.
        sources = [path for path in WEB.glob("**/*.py") if "text/event-stream" in path.read_text(encoding="utf-8")]
        self.assertEqual(sources, [Path(inspect.getfile(start_event_stream))])

    def test_last_event_id_overrides_the_starting_position_parameters(self) -> None:
        self.broadcast(self.bob, "a")
        self.broadcast(self.bob, "b")
        first = self.events_after("?after=0")[0]
        for query in ("?history=all", "?history=all&progress=1", "?last=5", "?after=0"):
            again = self.events_after(query, Last_Event_ID=str(first["cursor"]))
            self.assertEqual([event["message"] for event in again], ["b"], query)


class QuietTopicTests(StreamCase):
    """Tests with short retention and a topic that is idle for a long time."""

    config = attrs.evolve(LAN, retention_count=20)

    def test_reconnecting_client_of_an_idle_topic_sees_no_gap(self) -> None:
        connection = self.connect()
        connection.send("GET", "/api/events?topic=alarms")
        self.broadcast(self.bob, "fire", "alarms")
        for price in range(60):
            self.network.result(self.bob.broadcast(price, "prices"))
            self.network.advance(0.05)
        self.network.advance(KEEPALIVE_INTERVAL + 1)
        data = connection.transport.value().decode()
        connection.lose()
        last = re.findall("^id: (.*)$", data, re.MULTILINE)[-1]
        self.assertEqual(self.events(connection)[-1]["cursor"], int(last[-16:]))
        self.assertEqual(self.events_after("?topic=alarms", Last_Event_ID=last), [])
        self.assertEqual([event["event"] for event in self.events_after("?topic=alarms&after=1")], ["gap"])


class DifferentLogTests(StreamCase):
    """Tests for clients that reconnect to a peer with a different log."""

    def restart(self, keeps_log: bool) -> None:
        """Restart ann, with or without her log. Bob broadcasts once during the outage and once afterwards."""
        self.network.kill(self.ann)
        self.broadcast(self.bob, "away")
        if keeps_log:
            self.ann = self.network.restart(self.ann)
        else:
            self.ann = self.network.node(join=[self.bob], history=History())
        self.network.settle()
        self.broadcast(self.bob, "back")
        self.overview = NodeOverview(self.ann, self.network.world.seconds)
        self.overview.start()

    def reconnect(self, query: str = "", last: str = "") -> tuple[list[Any], str]:
        """Reconnect with the event id `last`, and return the events other than cursors, and the new event id."""
        connection = self.connect()
        connection.send("GET", f"/api/events{query}", **({"Last_Event_ID": last} if last else {}))
        self.network.advance(0.5)
        data = connection.transport.value().decode()
        connection.lose()
        events = [event for event in self.events(connection) if event["event"] != "cursor"]
        return [event.get("message", event["event"]) for event in events], re.findall("^id: (.*)$", data, re.M)[-1]

    def test_peer_restarted_with_its_log_resumes_at_the_clients_position(self) -> None:
        self.broadcast(self.bob, "a")
        told, last = self.reconnect("?after=0")
        self.assertEqual(told, ["a"])
        self.restart(keeps_log=True)
        told, again = self.reconnect("?after=0", last)
        self.assertEqual(told, ["away", "back"])
        self.assertEqual(self.reconnect(f"?after={last}")[0], told)
        self.assertEqual(self.reconnect("", again)[0], [])

    def test_peer_restarted_without_its_log_warns_once_and_repeats_nothing(self) -> None:
        for value in range(3):
            self.broadcast(self.bob, value)
        told, last = self.reconnect("?after=0")
        self.assertEqual(told, [0, 1, 2])
        self.restart(keeps_log=False)
        self.assertEqual(self.reconnect("?after=0")[0], [0, 1, 2, "away", "back"])
        for query in ("", "?after=0", "?last=100"):
            self.assertEqual(self.reconnect(query, last)[0], ["forgotten", "back"], query)
        # The connection breaks again before the earlier messages have been read.
        first = EventId.read(self.reconnect("", last)[1])
        assert first is not None
        early = str(attrs.evolve(first, cursor=1))
        self.broadcast(self.bob, "more")
        self.assertEqual(self.reconnect("?after=0", early)[0], ["back", "more"])
        self.assertEqual(self.reconnect("?after=0", str(first))[0], ["more"])

    def test_client_that_switches_to_another_peer_is_warned_and_gets_no_old_messages(self) -> None:
        self.broadcast(self.bob, "a")
        _, last = self.reconnect("?after=0")
        self.overview = NodeOverview(self.other, self.network.world.seconds)
        self.overview.start()
        self.assertEqual(self.reconnect("?after=0", last)[0], ["forgotten"])

    def test_cursor_beyond_the_log_warns_and_malformed_cursor_gets_400(self) -> None:
        self.broadcast(self.bob, "a")
        self.assertEqual(self.reconnect(f"?after={99 << 20}")[0], ["forgotten", "gap", "a"])
        for wrong in ("1" * 17, "1" * 39, "-1", "%C2%B2", "1e3"):
            self.assertEqual(self.request("GET", f"/api/events?after={wrong}").status, 400, wrong)
