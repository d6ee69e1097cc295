"""Tests that clients of other protocols are detected, disconnected, and logged with a rate limit."""

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net, Transport
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Banned
from twisted_p2p.net.link import LinkFactory
from twisted_p2p.net.logs.log_limits import MAX_LINES, PERIOD
from twisted_p2p.net.wrong_protocol import detect_protocol

REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


class DetectProtocolTests(SynchronousTestCase):
    """Detecting a protocol by its first bytes."""

    def test_common_protocols_and_our_first_version_are_named(self) -> None:
        for first, words in (
            (REQUEST, "HTTP, not p2p"),
            (b"CONNECT example.org:443 HTTP/1.1\r\n", "HTTP, not p2p"),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP, not p2p"),
            (bytes.fromhex("16030100a5010000a10303"), "TLS, not p2p"),
            (b"SSH-2.0-OpenSSH_9.6\r\n", "SSH, not p2p"),
            (b'0000000042{"title": "#ASK_RANDOM_NODE"', "the first version of p2p, which is no longer supported"),
            (b'        42{"title": "#ASK_RANDOM_NODE"', "the first version of p2p, which is no longer supported"),
            (b'42        {"title": "#ASK_RANDOM_NODE"', "the first version of p2p, which is no longer supported"),
            (b"0000000042", "the first version of p2p, which is no longer supported"),
        ):
            self.assertEqual(detect_protocol(first), words)

    def test_unrecognised_bytes_are_left_to_the_frame_parser(self) -> None:
        for first in (b"", b"\n", b"GET", b"GETTING ON", b"220 mail.example.org ESMTP\r\n", b"0000000042\n", b"\x16"):
            self.assertEqual(detect_protocol(first), "")

    @given(st.text(" \t\r\n", max_size=12), st.text(max_size=20))
    @example(" \r\n", "GET / HTTP/1.1")
    def test_start_of_a_frame_is_never_detected_as_another_protocol(self, before: str, rest: str) -> None:
        self.assertEqual(detect_protocol(before.encode()), "")
        self.assertEqual(detect_protocol(f"{before}{{{rest}".encode()), "")


class WrongProtocolClientCase(SynchronousTestCase):
    """The fixture of `WrongProtocolClientTests`, which the long tests share."""

    def setUp(self) -> None:
        """Start a service, and capture the log."""
        self.net = Net()
        self.service = self.net.service()
        self.service.start()
        self.service.join([], genesis=True)
        self.logged: list[str] = []
        globalLogPublisher.addObserver(self.keep)
        self.addCleanup(globalLogPublisher.removeObserver, self.keep)

    def keep(self, event: LogEvent) -> None:
        """Record a line from the p2p namespace."""
        if event.get("log_namespace") == "p2p":
            self.logged.append(formatEvent(event))

    def connect(self, *reads: bytes, host: str = "192.168.1.1") -> Transport:
        """Connect a client that sends these reads."""
        client = IPv4Address("TCP", host, 54321)
        link, transport = LinkFactory(self.service.connections).buildProtocol(None), Transport(client, client)
        link.makeConnection(transport)
        for read in reads:
            link.dataReceived(read)
        return transport


class WrongProtocolClientTests(WrongProtocolClientCase):
    """Clients of other protocols connect to a service."""

    def test_client_gets_a_bye_and_is_disconnected_even_within_its_first_line(self) -> None:
        for first in (REQUEST, bytes.fromhex("16030100a5010000a10303"), b"SSH-2.0-x\r\n", b'0000000042{"title": "#'):
            transport = self.connect(first, b"more\n")
            self.assertEqual(wire.decode(transport.take().strip()), wire.Bye("bad-frame"))
            self.assertTrue(transport.disconnecting)
        self.assertEqual(len(self.logged), 4)

    def test_log_line_names_address_and_protocol_but_none_of_the_received_bytes(self) -> None:
        self.connect(b"GET /\x1b[2J\nforged HTTP/1.1\r\n\r\n")
        self.assertEqual(
            self.logged, ["Closed the connection from 192.168.1.1 port 54321: the client used HTTP, not p2p."]
        )

    def test_misconfigured_client_does_not_get_its_address_banned_before_any_member_has_used_it(self) -> None:
        for first in [REQUEST, bytes.fromhex("16030100a5010000a10303")] * 15:
            self.connect(first, host="192.0.2.1")
        newcomer = self.connect(host="192.0.2.1")
        self.assertEqual((self.service.core.penalties.banned, newcomer.disconnecting), ({}, False))

    def test_only_the_first_read_is_checked_for_other_protocols(self) -> None:
        transport = self.connect(b"\n", REQUEST)
        self.assertTrue(transport.disconnecting)
        self.assertEqual(self.logged, [])

    def test_dialled_server_of_another_protocol_is_disconnected_but_not_logged(self) -> None:
        """The caller of the dial reports the reason."""
        self.service.join([("127.0.0.1", 1)])
        [(_, _, factory, _, _)] = self.net.reactor.tcpClients
        link, transport = factory.buildProtocol(None), Transport()
        link.makeConnection(transport)
        link.dataReceived(b"SSH-2.0-x")
        self.assertTrue(transport.disconnecting)
        self.assertEqual(self.logged, [])

    def test_flood_of_clients_is_rate_limited_and_summarised(self) -> None:
        """A client that was only counted is logged when it connects again."""
        for number in range(MAX_LINES + 50):
            self.connect(REQUEST, host=f"10.0.{number}.1")
        self.assertEqual(len(self.logged), MAX_LINES + 1)
        self.assertEqual(self.logged[-1], "Further such clients are counted instead of logged for 60 s.")
        self.net.run(PERIOD)
        self.logged.clear()
        self.connect(REQUEST, host=f"10.0.{MAX_LINES}.1")
        self.assertEqual(self.logged[0], "50 more connections from non-p2p clients were closed.")
        self.assertEqual(len(self.logged), 2)
        self.net.run(PERIOD)
        self.logged.clear()
        self.connect(REQUEST, host="192.168.1.2")
        self.assertEqual(len(self.logged), 1)

    def test_flood_of_bans_is_rate_limited_and_summarised(self) -> None:
        for number in range(MAX_LINES + 50):
            self.service._perform([Banned(f"{number:064x}", 2e9, "bad-frame")])
        self.assertEqual(len(self.logged), MAX_LINES + 1)
        self.assertTrue(self.logged[0].startswith("Banned (subject, expiry, reason): 00000"))
        self.assertEqual(self.logged[-1], "Further bans are counted instead of logged for 60 s.")
        self.net.run(PERIOD)
        self.logged.clear()
        self.service._perform([Banned("ab" * 32, 2e9, "bad-frame")])
        self.assertEqual(self.logged[0], "50 more peers or addresses were banned.")
