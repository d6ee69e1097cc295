"""Tests for the web page's files and for the API routes that it uses."""

import json
import os
import re
from pathlib import Path
from typing import Any

from twisted.internet.error import CannotListenError, ConnectionDone
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource

from tests.systems import write_secret
from tests.web.client import connect
from tests.web.test_routing_table import ApiCase
from twisted_p2p.errors import AccessError, CannotListen
from twisted_p2p.store.access_files import MAX_FILE_BYTES
from twisted_p2p.store.key_permissions import permission_advice
from twisted_p2p.system import machine
from twisted_p2p.web import event_stream, page_server, receipt_stream
from twisted_p2p.web.monitor.overview import DEPARTED_RETENTION, NodeOverview
from twisted_p2p.web.page_server import CONNECTIONS_MAX, WebPage, read_token

STATIC = Path(page_server.__file__).parent / "static"


class PageRouteTests(ApiCase):
    """Tests for the routes and parameters that only the page uses."""

    def events(self, path: str, wait: float = 1.0) -> list[Any]:
        body = self.request("GET", path, wait=wait).body
        return [self.read(line) for line in body.splitlines() if line.startswith(b"data: ")]

    def read(self, line: bytes) -> Any:
        return json.loads(line.removeprefix(b"data: "))

    def test_map_lists_all_peers_and_links(self) -> None:
        connection = self.connect()
        connection.send("GET", "/api/map")
        self.network.advance(1.0)
        facts = connection.answer.json
        self.assertEqual({peer["peer"] for peer in facts["peers"]}, {self.ann.peer, self.bob.peer, self.other.peer})
        self.assertEqual(sorted(sorted(link["ends"]) for link in facts["links"]), [[0, 1], [0, 2], [1, 2]])

    def test_failure_from_before_a_restart_is_listed_until_it_expires(self) -> None:
        self.network.kill(self.other)
        self.network.advance(60)
        gone = self.overview.peers()[-1]["gone"]
        self.network.kill(self.ann)
        ann = self.network.restart(self.ann)
        overview = NodeOverview(ann, self.network.world.seconds)
        failed = overview.peers()[-1]
        self.assertEqual((failed["peer"], failed["state"]), (self.other.peer, "failed"))
        self.assertApproximates(failed["gone"], gone, 1)
        overview.date = lambda: gone + DEPARTED_RETENTION + 2
        self.assertEqual([each["peer"] for each in overview.peers()], [ann.peer, self.bob.peer])

    def test_last_starts_the_stream_with_the_newest_messages(self) -> None:
        for value in range(5):
            self.network.result(self.bob.broadcast(value))
            self.network.advance(0.1)
        for count, messages in ((2, [3, 4]), (100, [0, 1, 2, 3, 4]), (0, [])):
            streamed = self.events(f"/api/events?last={count}")
            self.assertEqual([event["message"] for event in streamed if event["event"] == "message"], messages)
        self.assertEqual(self.request("GET", "/api/events?last=-1").status, 400)

    def test_last_counts_only_messages_that_match_the_filter(self) -> None:
        """Other topics, own messages and dictionary updates do not count."""
        self.patch(event_stream, "INITIAL_WINDOW", 3)
        prices = self.ann.dictionary("prices")
        for value in range(5):
            self.network.result(self.bob.broadcast([value, value + 0.5], "readings"))
            for _ in range(10):
                self.network.result(self.bob.broadcast("pressed", "buttons"))
                self.network.advance(0.1)
            self.network.result(self.ann.broadcast("own", "readings"))
            for _ in range(5):
                self.network.result(prices.set("tea", value))
        for query, messages in (
            ("last=2&topic=readings", [[3, 3.5], [4, 4.5]]),
            ("last=9&topic=readings", [[value, value + 0.5] for value in range(5)]),
            ("last=2&topic=readings&own=1", [[4, 4.5], "own"]),
            ("last=2&own=1", ["pressed", "own"]),
            ("last=0&topic=readings", []),
            ("last=5&topic=nothing", []),
        ):
            streamed = self.events(f"/api/events?{query}")
            self.assertEqual([event["message"] for event in streamed if event["event"] == "message"], messages, query)

    def test_last_omits_messages_beyond_the_search_window(self) -> None:
        self.patch(event_stream, "INITIAL_WINDOW", 3)
        self.patch(event_stream, "MAX_WINDOW", 10)
        for value in range(30):
            self.network.result(self.bob.broadcast(value, "buttons" if value else "readings"))
            self.network.advance(0.1)
        connection = self.connect()
        connection.send("GET", "/api/events?last=5&topic=readings")
        self.network.advance(0.1)
        self.network.result(self.bob.broadcast("new", "readings"))
        self.network.advance(0.1)
        lines = connection.transport.value().splitlines()
        streamed = [self.read(line).get("message") for line in lines if line.startswith(b"data: ")]
        self.assertEqual(streamed, [None, "new"])

    def test_last_can_start_in_the_middle_of_a_bundle(self) -> None:
        self.network.result(self.bob.broadcast_all([1, 2, 3, 4]))
        self.network.advance(1.0)
        streamed = self.events("/api/events?last=2")
        self.assertEqual([event.get("message") for event in streamed], [None, 3, 4])

    def test_message_arriving_during_the_search_is_sent_once_and_last(self) -> None:
        for value in range(3):
            self.network.result(self.bob.broadcast(value))
        self.network.advance(1.0)
        connection = self.connect()
        connection.send("GET", "/api/events?last=2")
        self.network.result(self.bob.broadcast(3))
        self.network.advance(1.0)
        lines = connection.transport.value().splitlines()
        streamed = [self.read(line).get("message") for line in lines if line.startswith(b"data: ")]
        self.assertIn(streamed, ([None, 1, 2, 3], [None, 2, 3]))

    def test_most_does_not_count_messages_on_other_topics(self) -> None:
        connection = self.connect()
        connection.send("GET", "/api/events?most=10&topic=readings")
        self.network.advance(0.1)
        connection.transport.producer.pauseProducing()
        for value in range(30):
            self.network.result(self.bob.broadcast(value, "buttons" if value % 5 else "readings"))
            self.network.advance(0.1)
        connection.transport.producer.resumeProducing()
        self.network.advance(0.1)
        lines = connection.transport.value().splitlines()
        events = [self.read(line) for line in lines if line.startswith(b"data: ")]
        self.assertEqual([each["message"] for each in events if each["event"] == "message"], [*range(0, 30, 5)])

    def test_most_makes_a_slow_client_skip_to_the_newest_messages(self) -> None:
        connection = self.connect()
        connection.send("GET", "/api/events?most=10")
        self.network.advance(0.1)
        connection.transport.producer.pauseProducing()
        for value in range(30):
            self.network.result(self.bob.broadcast(value))
            self.network.advance(0.1)
        connection.transport.producer.resumeProducing()
        self.network.advance(0.1)
        lines = connection.transport.value().splitlines()
        events = [self.read(line) for line in lines if line.startswith(b"data: ")]
        self.assertEqual([each["message"] for each in events if each["event"] == "message"], [0, *range(25, 30)])
        self.assertEqual([each["event"] for each in events[-7:-4]], ["message", "skipped", "message"])

    def test_receipts_stream_lists_each_peer_once_and_ends_when_complete(self) -> None:
        self.network.freeze(self.other)
        message = self.request("POST", "/api/messages", {"value": "hello"}, wait=0.1).json["id"]
        connection = self.connect()
        connection.send("GET", f"/api/receipts?id={message}")
        self.network.advance(1.0)
        self.assertFalse(connection.transport.value().endswith(b"0\r\n\r\n"))
        self.network.thaw(self.other)
        self.network.advance(3.0)
        body = connection.answer.body
        self.assertTrue(body.endswith(b"0\r\n\r\n"))
        events = [self.read(line) for line in body.splitlines() if line.startswith(b"data: ")]
        self.assertEqual([event["has"] for event in events], sorted(event["has"] for event in events))
        self.assertEqual((events[0]["of"], events[-1]["has"], events[-1]["of"]), (2, 2, 2))
        named = [peer for event in events for peer in event["new"]]
        self.assertEqual(sorted(named), sorted(node.peer[:12] for node in (self.bob, self.other)))

    def test_receipts_count_a_peer_that_was_offline_only_on_request(self) -> None:
        self.network.result(self.other.stopService())
        self.network.advance(1)
        path = f"/api/receipts?id={self.request('POST', '/api/messages', {'value': 'hello'}, wait=0.1).json['id']}"
        returned = self.network.restart(self.other)
        self.network.advance(5)
        for query, expected in ("", (1, 1)), (f"&also={returned.peer}", (2, 2)):
            last = self.events(path + query)[-1]
            self.assertEqual((last["has"], last["of"]), expected)
        for query in "&also=bob", f"&also={returned.peer}" * 51:
            self.assertEqual(self.request("GET", path + query).status, 400)

    def test_receipts_for_a_message_end_at_the_timeout(self) -> None:
        self.patch(receipt_stream, "RECEIPT_TIMEOUT", 1.0)
        self.network.freeze(self.other)
        sent = self.request("POST", "/api/messages", {"value": "hello"}, wait=0.1).json["id"]
        for query in "", f"&also={self.other.peer}":
            body = self.request("GET", f"/api/receipts?id={sent}{query}", wait=1.2).body
            self.assertTrue(body.endswith(b"0\r\n\r\n"))

    def test_receipts_for_a_malformed_or_unknown_id_give_an_error(self) -> None:
        self.assertEqual(self.request("GET", "/api/receipts?id=x").status, 400)
        [event] = self.events(f"/api/receipts?id={'0' * 64}")
        self.assertIn("error", event)


class StaticFileTests(SynchronousTestCase):
    """Tests for the page's static files."""

    def ask(self, path: str) -> Any:
        page = WebPage(MemoryReactorClock(), Resource())
        connection = connect(page.root)
        connection.send("GET", path)
        return connection.answer

    def test_every_static_file_is_referenced_and_served_with_its_type(self) -> None:
        kinds = {"js": "text/javascript", "css": "text/css", "svg": "image/svg+xml"}
        self.assertIn(b"<!doctype html>", self.ask("/").body)
        found = {*re.findall(r'"static/([\w.]+)"', (STATIC / "index.html").read_text(encoding="utf-8"))}
        for script in STATIC.glob("*.js"):
            found |= {*re.findall(r'from "\./([\w.]+)"', script.read_text(encoding="utf-8"))}
        self.assertEqual(found | {"index.html"}, {file.name for file in STATIC.iterdir()})
        for name in found:
            answer = self.ask(f"/static/{name}")
            kind = kinds[name.rpartition(".")[2]]
            self.assertEqual((answer.status, answer.headers["content-type"]), (200, f"{kind}; charset=utf-8"))

    def test_unknown_files_and_path_traversal_get_404(self) -> None:
        for path in (
            "/static/",
            "/static/nothing.js",
            "/static/../web.py",
            "/static/%2e%2e%2fweb.py",
            "/static/..%2Fweb.py",
        ):
            self.assertEqual(self.ask(path).status, 404, path)

    def test_scripts_never_turn_text_into_markup_or_code(self) -> None:
        for script in STATIC.glob("*.js"):
            text = script.read_text(encoding="utf-8")
            for danger in ("innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "Function("):
                self.assertNotIn(danger, text, script.name)


class WebPageTests(SynchronousTestCase):
    """Tests for the page's listen address and token."""

    def test_loopback_page_needs_no_token(self) -> None:
        reactor = MemoryReactorClock()
        page = WebPage(reactor, Resource(), port=8080)
        page.start()
        page.start()
        [(port, _, _, interface)] = reactor.tcpServers
        self.assertEqual((port, interface, page.token, page.token_fragment), (8080, "127.0.0.1", "", ""))
        self.assertTrue(page.address.startswith("http://127.0.0.1:"))
        self.assertEqual(reactor.getDelayedCalls(), [], "an idle page must not run timers")

    def test_loopback_page_gets_a_token_if_the_system_cannot_tell_users_apart(self) -> None:
        self.patch(page_server, "has_sockets", lambda reactor: True)
        for can_tell in True, False:
            self.patch(page_server, "can_tell_users", lambda can_tell=can_tell: can_tell)
            self.assertEqual(bool(WebPage(MemoryReactorClock(), Resource()).token), not can_tell)

    def test_non_loopback_page_gets_a_fresh_random_token(self) -> None:
        pages = [
            WebPage(MemoryReactorClock(), Resource(), host) for host in ("0.0.0.0", "::", "192.0.2.1", "a.example")
        ]
        self.assertEqual(len({page.token for page in pages}), 4)
        self.assertTrue(all(len(page.token) >= 32 and page.token_fragment == f"#{page.token}" for page in pages))

    def test_wildcard_interface_includes_ipv6_for_a_dual_stack_peer(self) -> None:
        """On an IPv6 cluster, the health probes connect to the IPv6 address."""
        for interface, expected in (("0.0.0.0", ["0.0.0.0", "::"]), ("127.0.0.1", ["127.0.0.1"])):
            reactor = MemoryReactorClock()
            WebPage(reactor, Resource(), interface, 8080, dual_stack=True).start()
            self.assertEqual([host for _, _, _, host in reactor.tcpServers], expected)

    def test_url_uses_a_concrete_host_for_a_wildcard_interface(self) -> None:
        page = WebPage(MemoryReactorClock(), Resource(), "0.0.0.0", 8080, find_host=lambda: "192.0.2.7")
        self.assertEqual(page.address, "http://192.0.2.7:8080/")
        self.assertEqual(WebPage(MemoryReactorClock(), Resource(), "::1", 8080).address, "http://[::1]:8080/")

    def test_connections_beyond_the_limit_get_503_until_one_closes(self) -> None:
        reactor = MemoryReactorClock()
        WebPage(reactor, Resource()).start()
        [(_, factory, _, _)] = reactor.tcpServers
        made = [factory.buildProtocol(None) for _ in range(2)]
        for each in made:
            each.makeConnection(StringTransport())
        for _ in range(CONNECTIONS_MAX - 2):
            factory.buildProtocol(None).makeConnection(StringTransport())

        def status() -> bytes:
            protocol, transport = factory.buildProtocol(None), StringTransport()
            protocol.makeConnection(transport)
            protocol.dataReceived(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return transport.value().split()[1]

        self.assertEqual(status(), b"503")
        made[1].dataReceived(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        self.assertIn(b" 200 OK\r\n", made[1].transport.value())
        made[0].connectionLost(Failure(ConnectionDone()))
        self.assertEqual(status(), b"200")

    def test_port_in_use_raises_an_error_with_advice(self) -> None:

        class Taken(MemoryReactorClock):
            def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> Any:
                raise CannotListenError(interface, port, OSError(98, "Address already in use"))

        page = WebPage(Taken(), Resource(), port=8080)
        error = self.assertRaises(CannotListen, page.start)
        self.assertEqual(
            str(error),
            "Cannot serve the web page on 127.0.0.1:8080: Address already in use. Choose another port.",
        )


class TokenFileTests(SynchronousTestCase):
    """Tests for `read_token`."""

    def file(self, text: str, mode: int = 0o600) -> Path:
        return write_secret(Path(self.mktemp()), text.encode(), mode)

    def test_token_is_the_first_line_that_is_not_a_comment(self) -> None:
        self.assertEqual(read_token(self.file("# ours\n\n  0123456789abcdef \nold\n")), "0123456789abcdef")

    def test_oversized_token_file_is_refused(self) -> None:
        path = self.file("0123456789abcdef\n")
        os.truncate(path, MAX_FILE_BYTES + 1)
        self.assertRaisesRegex(AccessError, "exceeds the limit", read_token, path)

    def test_weak_or_world_readable_token_is_rejected_without_being_quoted(self) -> None:
        for text in ("", "# nothing", "guess me", "a long line with words", "ü" * 20):
            error = self.assertRaises(AccessError, read_token, self.file(text))
            self.assertIn(machine.MAKE_KEY_COMMAND, str(error))
            self.assertNotIn("guess", str(error))
        path = self.file("0123456789abcdef", 0o644)
        error = self.assertRaises(AccessError, read_token, path)
        with path.open("rb") as file:
            advice = permission_advice(file.fileno(), path)
        self.assertEqual(str(error), f"Other users can read the token in {path}: {advice}")
        self.assertRegex(str(advice), r"\A(make it private with: chmod|restrict it to your user with: icacls) ")
        self.assertRaises(AccessError, read_token, "/nowhere")
