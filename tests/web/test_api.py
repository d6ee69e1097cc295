"""The HTTP API of a peer in a network."""

import json
import re
from pathlib import Path
from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from tests.web.client import Answer, Connection, connect
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import History
from twisted_p2p.errors import AskError
from twisted_p2p.nodes.node import Node
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web import api
from twisted_p2p.web.api import make_api, make_root
from twisted_p2p.web.eventids import EventId
from twisted_p2p.web.monitor.overview import Overview
from twisted_p2p.web.owner import Owner
from twisted_p2p.web.server import BODY_MAX
from twisted_p2p.web.stream import PULSE, WAITING_MAX

WEB = Path(api.__file__).parent


class ApiCase(SynchronousTestCase):
    """Three peers that know each other: ann, whom we ask, bob, and one without a nick."""

    config = LAN

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=self.config)
        self.ann = self.network.node(about={"nick": "ann"})
        self.overview = Overview(self.ann, self.network.world.seconds)
        self.overview.start()
        self.owner = Owner(self.overview, self.ann.reload, lambda: self.ann.stopService())
        self.bob = self.network.node(about={"nick": "bob"})
        self.other = self.network.node()
        self.network.settle()

    def connect(self) -> Connection:
        return connect(make_root(self.overview, self.owner))

    def ask(self, method: str, path: str, value: Any = None, wait: float = 0.0, **headers: str) -> Answer:
        connection = self.connect()
        connection.send(method, path, value, **headers)
        self.network.advance(wait)
        return connection.answer


class StatusTests(ApiCase):
    """How it is, and who is there."""

    def test_status(self) -> None:
        """Who asks how it is reads who and where the peer is, and in what network."""
        status = self.ask("GET", "/api/status").json
        self.assertEqual((status["peer"], status["nick"], status["network"]), (self.ann.peer, "ann", "p2p"))
        self.assertEqual((status["ready"], status["peers"], status["behind"]), (True, 3, 0))
        self.assertEqual(status["neighbours"], 2)

    def test_peers(self) -> None:
        """The peer itself comes first, then the others with their nicks."""
        peers = self.ask("GET", "/api/peers").json
        self.assertEqual([peer["peer"] for peer in peers if peer["self"]], [self.ann.peer])
        self.assertTrue(peers[0]["self"])
        self.assertEqual({peer["nick"] for peer in peers}, {"ann", "bob", ""})
        self.assertEqual({peer["state"] for peer in peers}, {"here"})

    def test_gone(self) -> None:
        """Who has left is shown as gone for an hour, and then no more."""
        self.network.result(self.bob.stopService())
        self.network.advance(1.0)
        (gone,) = [peer for peer in self.ask("GET", "/api/peers").json if peer["state"] != "here"]
        self.assertEqual((gone["nick"], gone["state"]), ("bob", "left"))
        self.network.advance(3_700.0)
        self.assertEqual(len(self.ask("GET", "/api/peers").json), 2)


class PageTests(ApiCase):
    """docs/reference/http-api.md."""

    def test_complete(self) -> None:
        """The page has every address that there is, and no other; the page of the page has the rest."""
        docs = Path(__file__).resolve().parents[2] / "docs"
        text = (docs / "reference/http-api.md").read_text() + (docs / "guides/web-ui.md").read_text()
        named = set(re.findall(r"^\| `(?:GET|POST|DELETE) /api/(\w+)", text, re.MULTILINE))
        self.assertEqual(named, {name.decode() for name in make_api(self.overview, self.owner).listNames()})


class SayTests(ApiCase):
    """Messages and questions."""

    def test_broadcast(self) -> None:
        """A message reaches the others, and the answer tells that all have it."""
        heard: list[Any] = []
        self.bob.on_message(lambda message: heard.append((message.topic, message.message)))
        answer = self.ask("POST", "/api/messages", {"value": [1], "topic": "t", "wait": "all"}, wait=5.0)
        self.assertEqual(heard, [("t", [1])])
        self.assertEqual((answer.json["has"], answer.json["of"], answer.json["waiting"]), (2, 2, []))

    def test_one_is_enough(self) -> None:
        """Whoever waits for one peer is answered though another one is silent; for all: reads who lacks it."""
        self.network.freeze(self.other)
        one = self.ask("POST", "/api/messages", {"value": "x", "wait": "one"}, wait=1.0)
        self.assertEqual(one.json["has"], 1)
        all_of_them = self.ask("POST", "/api/messages", {"value": "y", "wait": "all", "timeout": 2}, wait=3.0)
        self.assertEqual((all_of_them.json["has"], all_of_them.json["waiting"]), (1, [self.other.peer]))

    def test_to_one(self) -> None:
        """A message for bob reaches bob alone, whether he is named by nick or by id."""
        heard: list[Any] = []
        self.bob.on_direct(lambda said: heard.append(said.message))
        for name in ("bob", self.bob.peer[:8], self.bob.peer):
            self.assertEqual(self.ask("POST", "/api/messages", {"value": name, "to": name}, wait=2.0).status, 200)
        self.assertEqual(heard, ["bob", self.bob.peer[:8], self.bob.peer])

    def test_nobody_takes_it(self) -> None:
        """Where nobody there listens that is told, and is no fault of the peer that says it."""
        answer = self.ask("POST", "/api/messages", {"value": 1, "to": "bob"}, wait=2.0)
        self.assertEqual(answer.status, 502)
        self.assertIn("p2p follow there would show it", answer.json["error"])

    def test_unknown_name(self) -> None:
        """A name with a slip is answered by the right one."""
        answer = self.ask("POST", "/api/messages", {"value": 1, "to": "bop"})
        self.assertEqual(answer.status, 404)
        self.assertEqual(answer.json["error"], 'Nobody is called "bop". Do you mean bob?')
        answer = self.ask("POST", "/api/messages", {"value": 1, "to": "O"})
        self.assertEqual(answer.json["error"], 'Nobody is called "O". Do you mean bob?')

    def test_no_time(self) -> None:
        """Whoever gives no time, or one that was up before, is told at once who is known to have it."""
        for timeout in (0, -1):
            answer = self.ask("POST", "/api/messages", {"value": 1, "wait": "all", "timeout": timeout}, wait=0.1)
            self.assertEqual((answer.status, answer.json["of"]), (200, 2))

    def test_ask(self) -> None:
        """A question to all is answered by who answers that topic; a question to one by that one."""
        self.bob.on_direct(lambda question: question.message + 1, topic="next")
        expected = [{"peer": self.bob.peer, "nick": "bob", "answer": 2}]
        question = {"value": 1, "topic": "next"}
        self.assertEqual(self.ask("POST", "/api/questions", question, wait=6.0).json, expected)
        self.assertEqual(self.ask("POST", "/api/questions", question | {"to": "bob"}, wait=6.0).json, expected)

    def test_no_answer(self) -> None:
        """Where the peer does not answer this topic, the reason is told, and it is no success."""
        answer = self.ask("POST", "/api/questions", {"to": "bob", "topic": "t"}, wait=6.0)
        self.assertEqual(answer.status, 502)
        self.assertIn("error", answer.json)


class RefusedTests(ApiCase):
    """What is no request is answered in a sentence, and changes nothing."""

    def refused(self, status: int, *arguments: Any, **headers: str) -> str:
        heard: list[Any] = []
        self.bob.on_message(heard.append)
        answer = self.ask(*arguments, wait=1.0, **headers)
        self.assertEqual((answer.status, heard), (status, []))
        return str(answer.json["error"])

    def test_form(self) -> None:
        """A form, which another page could have a browser send, is no message."""
        self.assertIn("JSON", self.refused(400, "POST", "/api/messages", {"value": 1}, content_type="text/plain"))

    def test_slips(self) -> None:
        """Bad JSON, a missing or misspelt field, and a value that is not allowed are each named."""
        self.refused(400, "POST", "/api/messages", b'{"value":')
        self.assertIn("value", self.refused(400, "POST", "/api/messages", {}))
        self.assertIn("topik", self.refused(400, "POST", "/api/messages", {"value": 1, "topik": "x"}))
        self.assertIn("wait", self.refused(400, "POST", "/api/messages", {"value": 1, "wait": "some"}))
        self.refused(400, "POST", "/api/messages", {"value": 1, "topic": "x" * 65})
        self.refused(400, "GET", "/api/events?after=-1")

    def test_too_big(self) -> None:
        """What no message can hold is refused: by its size, or before it has come."""
        self.refused(413, "POST", "/api/messages", {"value": "x" * 300_000})
        connection = self.connect()
        connection.send("POST", "/api/messages", b'"' + b"x" * BODY_MAX + b'"')
        answer = connection.answer
        self.assertEqual(answer.status, 413)
        self.assertIn("file", answer.json["error"])
        self.assertTrue(connection.transport.disconnecting)

    def test_head(self) -> None:
        """HEAD is answered as GET, without a body; nobody can fill the log by it."""
        log = logged(self)
        answer = self.ask("HEAD", "/api/status")
        self.assertEqual((answer.status, answer.body, log), (200, b"", []))
        self.assertGreater(int(answer.headers["content-length"]), 100)
        self.assertEqual(self.ask("HEAD", "/api/map", wait=5.0).body, b"")

    def test_head_of_a_stream(self) -> None:
        """The headers are all there is, and the connection takes the next request."""
        connection = self.connect()
        connection.send("HEAD", "/api/events")
        self.network.advance(0.1)
        self.assertEqual(connection.answer.headers["content-type"], "text/event-stream")
        connection.send("GET", "/api/status")
        self.assertEqual(connection.answer.status, 200)

    def test_nothing(self) -> None:
        """Where nothing is that is said in JSON, too, whatever the method."""
        for path in ("/", "/nothing", "/api", "/api/", "/api/nothing", "/api/status/more", "/healthz/more"):
            for method in ("GET", "POST"):
                self.assertIn(f"nothing at {path}.", self.refused(404, method, path))
        self.assertEqual(self.ask("GET", "/api/status/").status, 200)

    def test_method(self) -> None:
        """What an address does not know is said, with what it knows."""
        self.assertIn("GET", self.refused(405, "DELETE", "/api/status"))


class StreamCase(ApiCase):
    """Server-sent events."""

    def follow(self, path: str = "/api/events", **headers: str) -> Connection:
        connection = self.connect()
        connection.send("GET", path, **headers)
        answer = connection.answer
        self.assertEqual(answer.headers["content-type"], "text/event-stream")
        self.assertIn(b'data: {"event":"cursor"', answer.body)
        return connection

    def events(self, connection: Connection) -> list[dict[str, Any]]:
        """The events since the last look."""
        data = connection.transport.value().decode()
        connection.transport.clear()
        return [json.loads(line.partition("data: ")[2]) for line in data.splitlines() if "data: " in line]

    def say(self, node: Node, value: Any, topic: str = "") -> None:
        self.network.result(node.broadcast(value, topic))
        self.network.advance(1.0)

    def events_after(self, query: str, **headers: str) -> list[dict[str, Any]]:
        connection = self.connect()
        connection.send("GET", f"/api/events{query}", **headers)
        self.network.advance(0.1)
        return self.events(connection)[1:]


class StreamTests(StreamCase):
    """What comes, to whom, and for how long."""

    def test_live(self) -> None:
        """Messages and changes come as they happen, until the client is gone."""
        connection = self.follow()
        self.say(self.bob, "hello")
        (event,) = self.events(connection)
        self.assertEqual(event["nick"], "bob")
        self.assertEqual((event["event"], event["message"]), ("message", "hello"))
        self.network.result(self.other.stopService())
        self.network.advance(1.0)
        self.assertIn(("left", self.other.peer), [(event["event"], event["peer"]) for event in self.events(connection)])
        connection.lose()
        self.say(self.bob, "again")
        self.assertEqual(self.events(connection), [])

    def test_cursor(self) -> None:
        """Who comes again with the last cursor misses nothing, and gets nothing twice."""
        for value in ("a", "b", "c"):
            self.say(self.bob, value)
        first, *_ = self.events_after("?after=0")
        self.assertEqual([event["message"] for event in self.events_after("?after=0")], ["a", "b", "c"])
        after = str(first["cursor"])
        self.assertEqual([event["message"] for event in self.events_after(f"?after={after}")], ["b", "c"])
        self.assertEqual([event["message"] for event in self.events_after("", Last_Event_ID=after)], ["b", "c"])

    def test_topic(self) -> None:
        """Who follows a topic does not get the others; this peer's own messages come if they are asked for."""
        self.say(self.bob, "a", "x")
        self.say(self.bob, "b", "y")
        self.say(self.ann, "c", "y")
        self.assertEqual([event["message"] for event in self.events_after("?after=0&topic=y")], ["b"])
        self.assertEqual([event["message"] for event in self.events_after("?after=0&topic=y&own=1")], ["b", "c"])

    def test_slow(self) -> None:
        """A client that does not read gets no more for now; then every message, and how many changes it has missed."""
        connection = self.follow()
        producer = connection.transport.producer
        producer.pauseProducing()
        self.say(self.bob, "a")
        changes = WAITING_MAX + 5
        for _ in range(changes):
            self.ann.directory.update(self.joined())
        self.assertEqual(self.events(connection), [])
        producer.resumeProducing()
        self.say(self.bob, "b")
        events = self.events(connection)
        self.assertEqual([event["message"] for event in events if event["event"] == "message"], ["a", "b"])
        self.assertEqual([event["changes"] for event in events if event["event"] == "dropped"], [5])

    def joined(self) -> Any:
        return Changed(Kind.JOINED, self.other.peer, "127.0.0.1", 1)

    def test_direct(self) -> None:
        """What bob says to ann alone reaches whoever follows her; else bob hears that nobody is there."""
        self.ann.on_direct(self.overview.letterbox)
        self.assertRaises(AskError, self.network.result, self.bob.send(self.ann.peer, "psst"))
        connection = self.follow()
        self.network.result(self.bob.send(self.ann.peer, "psst", "t"))
        (event,) = self.events(connection)
        self.assertEqual((event["event"], event["nick"], event["message"]), ("direct", "bob", "psst"))
        self.assertRaises(AskError, self.network.result, self.bob.ask(self.ann.peer, "what?"))
        connection.transport.producer.pauseProducing()
        self.assertRaises(AskError, self.network.result, self.bob.send(self.ann.peer, "psst"))
        self.assertEqual(self.events(connection), [])

    def test_harmless(self) -> None:
        """No control character of a message reaches a terminal that shows the stream."""
        connection = self.follow()
        self.say(self.bob, "\x1b]0;x\x07\u202e\x9b")
        self.assertTrue(connection.transport.value().isascii())
        self.assertNotIn(b"\x1b", connection.transport.value())

    def test_end(self) -> None:
        """The stream ends with the peer."""
        connection = self.follow()
        self.network.result(self.ann.stopService())
        self.network.advance(1.0)
        self.assertTrue(connection.transport.value().endswith(b"0\r\n\r\n"))

    def test_behind_a_proxy(self) -> None:
        """Every stream asks proxies to pass events on at once: nginx would collect some kilobytes first."""
        message = self.ask("POST", "/api/messages", {"value": "hello"}, wait=0.1).json["id"]
        fetched = {"file": "0" * 64, "path": self.mktemp()}
        streams = ("GET", "/api/events"), ("GET", f"/api/receipts?id={message}"), ("POST", "/api/fetches", fetched)
        for request in streams:
            connection = self.connect()
            connection.send(*request)
            self.network.advance(0.1)
            headers = connection.answer.headers
            connection.lose()
            self.assertEqual((headers["content-type"], headers["x-accel-buffering"]), ("text/event-stream", "no"))
        # A new stream begins by the same function.
        sources = [path for path in WEB.glob("**/*.py") if "text/event-stream" in path.read_text()]
        self.assertEqual([path.name for path in sources], ["answers.py"])

    def test_comes_again_from_an_archive(self) -> None:
        """A browser that comes again sends the same address with the id of the last event: it goes on from there."""
        self.say(self.bob, "a")
        self.say(self.bob, "b")
        first = self.events_after("?after=0")[0]
        for query in ("?history=all", "?history=all&progress=1", "?last=5", "?after=0"):
            again = self.events_after(query, Last_Event_ID=str(first["cursor"]))
            self.assertEqual([event["message"] for event in again], ["b"], query)


class QuietTopicTests(StreamCase):
    """A log that keeps little, and a topic about which nothing is said for long."""

    config = attrs.evolve(LAN, retention_count=20)

    def test_quiet_topic(self) -> None:
        """Who was connected all the time, and comes again, is told of no gap: neither a browser nor p2p follow."""
        connection = self.connect()
        connection.send("GET", "/api/events?topic=alarms")
        self.say(self.bob, "fire", "alarms")
        for price in range(60):
            self.network.result(self.bob.broadcast(price, "prices"))
            self.network.advance(0.05)
        self.network.advance(PULSE + 1)
        data = connection.transport.value().decode()
        connection.lose()
        last = re.findall("^id: (.*)$", data, re.MULTILINE)[-1]
        self.assertEqual(self.events(connection)[-1]["cursor"], int(last[-16:]))
        self.assertEqual(self.events_after("?topic=alarms", Last_Event_ID=last), [])
        self.assertEqual([event["event"] for event in self.events_after("?topic=alarms&after=1")], ["gap"])


class OtherLogTests(StreamCase):
    """Who comes again to a peer that has another log than before."""

    def restart(self, keeps_log: bool) -> None:
        """Restart ann, with her log or without it. Bob says something before that, and after it."""
        self.network.kill(self.ann)
        self.say(self.bob, "away")
        if keeps_log:
            self.ann = self.network.restart(self.ann)
        else:
            self.ann = self.network.node(join=[self.bob], history=History())
        self.network.settle()
        self.say(self.bob, "back")
        self.overview = Overview(self.ann, self.network.world.seconds)
        self.overview.start()

    def told(self, query: str = "", last: str = "") -> tuple[list[Any], str]:
        """What a client is told that comes again with the last id, but for cursors; and the id that it then has."""
        connection = self.connect()
        connection.send("GET", f"/api/events{query}", **({"Last_Event_ID": last} if last else {}))
        self.network.advance(0.5)
        data = connection.transport.value().decode()
        connection.lose()
        events = [event for event in self.events(connection) if event["event"] != "cursor"]
        return [event.get("message", event["event"]) for event in events], re.findall("^id: (.*)$", data, re.M)[-1]

    def test_kept(self) -> None:
        """With its log, a peer goes on where the client was."""
        self.say(self.bob, "a")
        told, last = self.told("?after=0")
        self.assertEqual(told, ["a"])
        self.restart(keeps_log=True)
        told, again = self.told("?after=0", last)
        self.assertEqual(told, ["away", "back"])
        self.assertEqual(self.told(f"?after={last}")[0], told)
        self.assertEqual(self.told("", again)[0], [])

    def test_lost(self) -> None:
        """Without its log, a peer says so once, and tells what it has heard since its start: nothing comes twice."""
        for value in range(3):
            self.say(self.bob, value)
        told, last = self.told("?after=0")
        self.assertEqual(told, [0, 1, 2])
        self.restart(keeps_log=False)
        self.assertEqual(self.told("?after=0")[0], [0, 1, 2, "away", "back"])
        for query in ("", "?after=0", "?last=100"):
            self.assertEqual(self.told(query, last)[0], ["forgotten", "back"], query)
        # The connection breaks again while the earlier messages are still to be read.
        first = EventId.read(self.told("", last)[1])
        assert first is not None
        early = str(attrs.evolve(first, cursor=1))
        self.say(self.bob, "more")
        self.assertEqual(self.told("?after=0", early)[0], ["back", "more"])
        self.assertEqual(self.told("?after=0", str(first))[0], ["more"])

    def test_other_peer(self) -> None:
        """A client that goes on at another peer, which has been there for long, gets what comes next."""
        self.say(self.bob, "a")
        _, last = self.told("?after=0")
        self.overview = Overview(self.other, self.network.world.seconds)
        self.overview.start()
        self.assertEqual(self.told("?after=0", last)[0], ["forgotten"])

    def test_cursor_alone(self) -> None:
        """A program that stores cursors is told when its cursor is beyond the log."""
        self.say(self.bob, "a")
        self.assertEqual(self.told(f"?after={99 << 20}")[0], ["forgotten"])
        for wrong in ("1" * 17, "1" * 39, "-1", "%C2%B2", "1e3"):
            self.assertEqual(self.ask("GET", f"/api/events?after={wrong}").status, 400, wrong)
