"""Tests for the HTTP server with clients that send no valid request."""

from typing import Any

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource

from tests.logs import logged
from twisted_p2p.web.server import QuietSite


class NoRequestTests(SynchronousTestCase):
    """Tests for idle connections and other protocols."""

    def test_idle_connection_is_closed_without_logging(self) -> None:
        log = logged(self)
        clock = Clock()
        for data in (b"", b"GET / HTTP/1.1\r\n"):
            protocol: Any = QuietSite(Resource(), clock).buildProtocol(None)
            transport = StringTransport()
            protocol.makeConnection(transport)
            protocol.dataReceived(data)
            self.assertFalse(transport.disconnecting)
            clock.advance(61)
            self.assertTrue(transport.disconnecting)
        self.assertEqual(log, [])

    def test_non_http_client_gets_400_immediately(self) -> None:
        """A peer may dial the web port by mistake."""
        for data in (b"\x16\x03\x01\x02\x00", b'{"title":"#HELLO"}\n'):
            protocol: Any = QuietSite(Resource(), Clock()).buildProtocol(None)
            transport = StringTransport()
            protocol.makeConnection(transport)
            protocol.dataReceived(data)
            self.assertTrue(transport.value().startswith(b"HTTP/1.1 400 "))
            self.assertTrue(transport.disconnecting)
