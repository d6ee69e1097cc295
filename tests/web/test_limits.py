"""Requests beyond the limits of the HTTP API get a status, and those below them take bounded memory."""

import tempfile
from typing import Any

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from tests.logs import logged
from tests.web.client import HttpTestConnection
from tests.web.test_routing_table import ApiCase, StreamCase
from twisted_p2p.web.event_stream import EventId
from twisted_p2p.web.message_routes import VALUES_MAX
from twisted_p2p.web.page_server import CONNECTIONS_MAX, EXCESS_MAX, HttpConnectionLimiter
from twisted_p2p.web.routing_table import make_root
from twisted_p2p.web.server import BODY_MAX, CLOSE_TIMEOUT, HEAD_MAX, QuietSite


class HalfCloseableTransport(StringTransport):
    """Records a half-close, which a real socket supports."""

    is_write_closed = False

    def loseWriteConnection(self) -> None:
        self.is_write_closed = True


class ConnectionLimitTests(ApiCase):
    """Limits of the port and of the HTTP framing."""

    def setUp(self) -> None:
        super().setUp()
        self.clock = Clock()
        self.factory = HttpConnectionLimiter(QuietSite(make_root(self.overview), self.clock))

    def connect(self) -> HttpTestConnection:
        protocol, transport = self.factory.buildProtocol(None), HalfCloseableTransport()
        protocol.makeConnection(transport)
        return HttpTestConnection(protocol, transport)

    def test_oversized_body_is_discarded_until_the_timeout(self) -> None:
        """The client can finish sending, so it reads 413 instead of a reset, and nothing follows that response."""
        connection = self.connect()
        connection.send("POST", "/api/messages", b" " * (BODY_MAX + 1), Expect="100-continue")
        connection.send("GET", "/healthz")
        answer = connection.answer
        self.assertEqual((answer.status, [*answer.json]), (413, ["error"]))
        self.assertTrue(connection.transport.is_write_closed)  # type: ignore[attr-defined]  # see `connect`
        self.assertFalse(connection.transport.disconnecting)
        self.clock.advance(CLOSE_TIMEOUT)
        self.assertTrue(connection.transport.disconnecting)

    def test_large_body_needs_no_temporary_directory(self) -> None:
        self.patch(tempfile, "tempdir", self.mktemp())  # it does not exist
        connection = self.connect()
        connection.send("GET", "/healthz", b" " * 200_000)
        self.assertEqual(connection.answer.status, 200)

    def test_site_applies_its_own_body_limit(self) -> None:
        self.factory = HttpConnectionLimiter(QuietSite(make_root(self.overview), self.clock, 2 * BODY_MAX))
        for size, status in ((2 * BODY_MAX, 200), (2 * BODY_MAX + 1, 413)):
            connection = self.connect()
            connection.send("GET", "/healthz", b" " * size)
            self.assertEqual(connection.answer.status, status)

    def test_content_length_of_thousands_of_digits_gets_413(self) -> None:
        """It raises no exception, which the reactor would log for each such client."""
        connection = self.connect()
        connection.protocol.dataReceived(b"POST / HTTP/1.1\r\nContent-Length: %b\r\n\r\n" % (b"9" * 5_000))
        self.assertEqual(connection.answer.status, 413)

    def test_oversized_head_gets_431(self) -> None:
        """A long URL and long headers get a status, not a closed connection."""
        half = "x" * (HEAD_MAX // 2)
        self.assertEqual(self.request("GET", f"/healthz?{half}{half}").status, 431)
        self.assertEqual(self.request("GET", "/healthz", A=half, B=half).status, 431)
        connection = self.connect()
        for _ in range(3):
            connection.send("GET", "/healthz", A=half)
            self.assertEqual(connection.answer.status, 200)

    def test_excess_connection_gets_503_except_for_probes(self) -> None:
        """Open pages do not make the peer look dead."""
        for _ in range(CONNECTIONS_MAX):
            self.connect()
        answer = self.request("GET", "/api/status")
        self.assertEqual((answer.status, answer.json["later"], answer.headers["retry-after"]), (503, True, "1"))
        for path in ("/healthz", "/readyz", "/metrics"):
            connection = self.connect()
            connection.send("GET", path)
            self.assertEqual(connection.answer.status, 200)
            self.assertTrue(connection.transport.disconnecting)

    def test_silent_excess_connections_are_evicted(self) -> None:
        """They use a bounded number of descriptors, for a bounded time."""
        made = [self.connect() for _ in range(CONNECTIONS_MAX + 2 * EXCESS_MAX)]
        self.assertEqual(sum(not each.transport.disconnecting for each in made), CONNECTIONS_MAX + EXCESS_MAX)
        self.clock.advance(CLOSE_TIMEOUT)
        self.assertEqual([each for each in made if not each.transport.disconnecting], made[:CONNECTIONS_MAX])


class BatchLimitTests(ApiCase):
    """Limits of `POST /api/messages`."""

    def test_too_many_values_get_413(self) -> None:
        """This holds for broadcasts and direct messages."""
        for recipient in ({}, {"to": "bob"}):
            answer = self.request("POST", "/api/messages", {"values": [0] * (VALUES_MAX + 1), **recipient})
            self.assertEqual(answer.status, 413)

    def test_direct_batch_with_an_oversized_value_sends_nothing(self) -> None:
        """`p2p send --lines` repeats such a batch in halves, and must not deliver a line twice."""
        received: list[Any] = []
        self.bob.on_direct(received.append)
        answer = self.request("POST", "/api/messages", {"values": [1, "x" * 1_000_000], "to": "bob"}, wait=2)
        self.assertEqual((answer.status, received), (413, []))


class StreamLimitTests(StreamCase):
    """Tests for the resources that clients of `GET /api/events` use."""

    def test_pause_takes_effect_within_a_batch(self) -> None:
        """A client that stops reading is not sent the rest of the batch, and later gets all of it."""
        connection = self.follow()
        write = connection.transport.write

        def write_and_pause(data: bytes) -> None:
            write(data)
            connection.protocol.pauseProducing()

        self.patch(connection.transport, "writeSequence", lambda parts: write_and_pause(b"".join(parts)))
        self.network.result(self.bob.broadcast_all([0, 1, 2]))
        self.network.advance(1)
        for value in range(3):
            self.assertEqual([event["message"] for event in self.events(connection)], [value])
            connection.protocol.resumeProducing()

    def test_clients_with_foreign_ids_cause_few_log_lines(self) -> None:
        """Each client is warned, but the log does not grow with their number."""
        events, site = logged(self), QuietSite(make_root(self.overview), Clock())
        for place in [str(EventId(1, 1)), str(1 << 40)] * 50:
            protocol: Any = site.buildProtocol(None)
            connection = HttpTestConnection(protocol, StringTransport())
            protocol.makeConnection(connection.transport)
            connection.send("GET", "/api/events", Last_Event_ID=place)
            self.assertIn(b'"forgotten"', connection.answer.body)
            connection.lose()
        self.assertEqual(len(events), 22)
