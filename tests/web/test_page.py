"""What the page is made of, and what it asks for."""

from __future__ import annotations

import json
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
from tests.web.test_api import ApiCase
from twisted_p2p.errors import AccessError, CannotListen
from twisted_p2p.system import machine
from twisted_p2p.web import newest
from twisted_p2p.web import page as web
from twisted_p2p.web.connections import CONNECTIONS_MAX
from twisted_p2p.web.page import WebPage, read_token

STATIC = Path(web.__file__).parent / "static"


class AskedTests(ApiCase):
    """What only the page asks for."""

    def events(self, path: str, wait: float = 1.0) -> list[Any]:
        body = self.ask("GET", path, wait=wait).body
        return [self.read(line) for line in body.splitlines() if line.startswith(b"data: ")]

    def read(self, line: bytes) -> Any:
        return json.loads(line.removeprefix(b"data: "))

    def test_map(self) -> None:
        """All links, with both ends."""
        connection = self.connect()
        connection.send("GET", "/api/map")
        self.network.advance(1.0)
        facts = connection.answer.json
        self.assertEqual({peer["peer"] for peer in facts["peers"]}, {self.ann.peer, self.bob.peer, self.other.peer})
        self.assertEqual(sorted(sorted(link["ends"]) for link in facts["links"]), [[0, 1], [0, 2], [1, 2]])

    def test_last(self) -> None:
        """A page that opens gets the newest messages, and those that come."""
        for value in range(5):
            self.network.result(self.bob.broadcast(value))
            self.network.advance(0.1)
        for count, messages in ((2, [3, 4]), (100, [0, 1, 2, 3, 4]), (0, [])):
            told = self.events(f"/api/events?last={count}")
            self.assertEqual([event["message"] for event in told if event["event"] == "message"], messages)
        self.assertEqual(self.ask("GET", "/api/events?last=-1").status, 400)

    def test_last_of_a_topic(self) -> None:
        """The newest messages are counted after all that is left out: other topics, own messages, dictionaries."""
        self.patch(newest, "LOOK", 3)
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
            told = self.events(f"/api/events?{query}")
            self.assertEqual([event["message"] for event in told if event["event"] == "message"], messages, query)

    def test_last_of_a_long_log(self) -> None:
        """Only so much of the log is searched: what is older is not told, and what comes next is."""
        self.patch(newest, "LOOK", 3)
        self.patch(newest, "LOOK_MAX", 10)
        for value in range(30):
            self.network.result(self.bob.broadcast(value, "buttons" if value else "readings"))
            self.network.advance(0.1)
        connection = self.connect()
        connection.send("GET", "/api/events?last=5&topic=readings")
        self.network.advance(0.1)
        self.network.result(self.bob.broadcast("new", "readings"))
        self.network.advance(0.1)
        lines = connection.transport.value().splitlines()
        told = [self.read(line).get("message") for line in lines if line.startswith(b"data: ")]
        self.assertEqual(told, [None, "new"])

    def test_last_of_several(self) -> None:
        """Of messages that were sent together, only the newest are told; who comes again there gets the others."""
        self.network.result(self.bob.broadcast_all([1, 2, 3, 4]))
        self.network.advance(1.0)
        told = self.events("/api/events?last=2")
        self.assertEqual([event.get("message") for event in told], [None, 3, 4])

    def test_last_meanwhile(self) -> None:
        """What comes while the newest messages are searched is told once, behind them."""
        for value in range(3):
            self.network.result(self.bob.broadcast(value))
        self.network.advance(1.0)
        connection = self.connect()
        connection.send("GET", "/api/events?last=2")
        self.network.result(self.bob.broadcast(3))
        self.network.advance(1.0)
        lines = connection.transport.value().splitlines()
        told = [self.read(line).get("message") for line in lines if line.startswith(b"data: ")]
        self.assertIn(told, ([None, 1, 2, 3], [None, 2, 3]))

    def test_keep_up_with_a_topic(self) -> None:
        """What is said about other topics makes nobody miss a message."""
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

    def test_keep_up(self) -> None:
        """A page that reads too slowly for all that is said goes on with the newest."""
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

    def test_receipt(self) -> None:
        """It is counted who has a message, until everybody does; each peer is named once."""
        self.network.freeze(self.other)
        message = self.ask("POST", "/api/messages", {"value": "hello"}, wait=0.1).json["id"]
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

    def test_no_receipt(self) -> None:
        """Of a message that this peer has not said nothing is known."""
        self.assertEqual(self.ask("GET", "/api/receipts?id=x").status, 400)
        [event] = self.events(f"/api/receipts?id={'0' * 64}")
        self.assertIn("error", event)


class FilesTests(SynchronousTestCase):
    """The files of the page."""

    def ask(self, path: str) -> Any:
        page = WebPage(MemoryReactorClock(), Resource())
        connection = connect(page.root)
        connection.send("GET", path)
        return connection.answer

    def test_served(self) -> None:
        """The page, and each file that it or another one names, are there, with their types."""
        kinds = {"js": "text/javascript", "css": "text/css", "svg": "image/svg+xml"}
        self.assertIn(b"<!doctype html>", self.ask("/").body)
        found = {*re.findall(r'"static/([\w.]+)"', (STATIC / "index.html").read_text())}
        for script in STATIC.glob("*.js"):
            found |= {*re.findall(r'from "\./([\w.]+)"', script.read_text())}
        self.assertEqual(found | {"index.html"}, {file.name for file in STATIC.iterdir()})
        for name in found:
            answer = self.ask(f"/static/{name}")
            kind = kinds[name.rpartition(".")[2]]
            self.assertEqual((answer.status, answer.headers["content-type"]), (200, f"{kind}; charset=utf-8"))

    def test_nothing_else(self) -> None:
        """No other file can be had."""
        for path in (
            "/static/",
            "/static/nothing.js",
            "/static/../web.py",
            "/static/%2e%2e%2fweb.py",
            "/static/..%2Fweb.py",
        ):
            self.assertEqual(self.ask(path).status, 404, path)

    def test_texts_are_texts(self) -> None:
        """No script of ours makes markup, or code, of a text."""
        for script in STATIC.glob("*.js"):
            text = script.read_text()
            for danger in ("innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "Function("):
                self.assertNotIn(danger, text, script.name)


class PageTests(SynchronousTestCase):
    """Where the page is served."""

    def test_here(self) -> None:
        """On this machine alone it needs no token, and is found where it is."""
        reactor = MemoryReactorClock()
        page = WebPage(reactor, Resource(), port=8080)
        page.start()
        page.start()
        [(port, _, _, interface)] = reactor.tcpServers
        self.assertEqual((port, interface, page.token, page.key), (8080, "127.0.0.1", "", ""))
        self.assertTrue(page.address.startswith("http://127.0.0.1:"))
        self.assertEqual(reactor.getDelayedCalls(), [], "nothing ticks while nobody looks")

    def test_elsewhere(self) -> None:
        """Where others reach it there is always a token, and a new one each time."""
        pages = [
            WebPage(MemoryReactorClock(), Resource(), host) for host in ("0.0.0.0", "::", "192.0.2.1", "a.example")
        ]
        self.assertEqual(len({page.token for page in pages}), 4)
        self.assertTrue(all(len(page.token) >= 32 and page.key == f"#{page.token}" for page in pages))

    def test_address(self) -> None:
        """Where it is served at all addresses, one is shown at which others find this machine."""
        page = WebPage(MemoryReactorClock(), Resource(), "0.0.0.0", 8080, find_host=lambda: "192.0.2.7")
        self.assertEqual(page.address, "http://192.0.2.7:8080/")
        self.assertEqual(WebPage(MemoryReactorClock(), Resource(), "::1", 8080).address, "http://[::1]:8080/")

    def test_crowd(self) -> None:
        """Whoever makes connections without end gets no more than the page has room for."""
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

    def test_taken(self) -> None:
        """A port that is taken is told in one sentence, with what to do."""

        class Taken(MemoryReactorClock):
            def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> Any:
                raise CannotListenError(interface, port, OSError(98, "Address already in use"))

        page = WebPage(Taken(), Resource(), port=8080)
        error = self.assertRaises(CannotListen, page.start)
        self.assertEqual(
            str(error),
            "The page can't be served at 127.0.0.1:8080: Address already in use. Choose another port for it.",
        )


class TokenTests(SynchronousTestCase):
    """The file with a token."""

    def file(self, text: str, mode: int = 0o600) -> Path:
        return write_secret(Path(self.mktemp()), text.encode(), mode)

    def test_good(self) -> None:
        """The first line that is no comment is it."""
        self.assertEqual(read_token(self.file("# ours\n\n  0123456789abcdef \nold\n")), "0123456789abcdef")

    def test_bad(self) -> None:
        """One that could be guessed, or that others can read, is refused, and not quoted."""
        for text in ("", "# nothing", "guess me", "a long line with words", "ü" * 20):
            error = self.assertRaises(AccessError, read_token, self.file(text))
            self.assertIn(machine.MAKE_KEY, str(error))
            self.assertNotIn("guess", str(error))
        error = self.assertRaises(AccessError, read_token, self.file("0123456789abcdef", 0o644))
        self.assertIn("make it yours alone, by: ", str(error))
        self.assertRaises(AccessError, read_token, "/nowhere")
