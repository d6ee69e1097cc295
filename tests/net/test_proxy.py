"""Tests for outbound connections through an HTTP or SOCKS5 proxy."""

import os
import socket
from typing import Any
from unittest import mock

from twisted.internet.defer import fail, succeed
from twisted.internet.error import ConnectionDone, ConnectionRefusedError
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import AccumulatingProtocol, MemoryReactorClock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.net.memory import Net, Transport, encoded
from twisted_p2p.core.actions import Dial, Kind, Reason
from twisted_p2p.core.proxy_url import PROXY_ERRORS, Proxy, hide_credentials, read_proxy
from twisted_p2p.errors import BadAddress
from twisted_p2p.net.dial_errors import DialErrorHistory
from twisted_p2p.net.dialer import Dialer
from twisted_p2p.net.proxy import MAX_HEADER_BYTES, ProxyError
from twisted_p2p.nodes.user_text import explain_join_failure
from twisted_p2p.settings import Settings

HTTP, SOCKS = "http://192.0.2.1:3128", "socks5://192.0.2.1"
SOCKS_WITH_PASSWORD = "socks5://ann:secret@192.0.2.1"
HTTP_OK, SOCKS_OK = b"HTTP/1.1 200 Connection established\r\nVia: x\r\n\r\n", b"\5\0\5\0\0\1" + bytes(6)
TIMEOUT = 4.0


class URLTests(SynchronousTestCase):
    def test_valid_urls(self) -> None:
        for url, proxy in {
            "http://proxy.example": Proxy(False, "proxy.example", 80),
            "HTTP://[::1]:3128/": Proxy(False, "::1", 3128),
            # RFC 7617 forbids these, but a proxy that compares the whole credentials accepts them.
            "http://a%3Ab:c%09d@proxy.example": Proxy(False, "proxy.example", 80, b"a:b", b"c\td"),
            "socks5h://ann@localhost": Proxy(True, "localhost", 1080, b"ann"),
            "socks5://a%5Cb:p%2F:@é@192.0.2.1:9": Proxy(True, "192.0.2.1", 9, b"a\\b", "p/:@é".encode()),
        }.items():
            self.assertEqual(read_proxy(url), proxy)

    def test_invalid_url_is_refused_without_being_quoted(self) -> None:
        urls = ["", "ann:hunter2@host:1", "https://ann:hunter2@host", "http://ann:hunter2", "http://ann:hunter2/x@host"]
        urls += ["http://ann:hunter2@host:0", "http://ann:hunter2@", "http://host/hunter2", "http://a:hunter2\ud800@b"]
        for url in [*urls, f"socks5://ann:{'hunter2' * 40}@host", b"http://ann:hunter2@host", False]:
            self.assertNotIn("hunter2", str(self.assertRaises(BadAddress, Settings, proxy=url)))

    def test_credentials_are_not_shown(self) -> None:
        self.assertNotIn("hunter2", repr(Settings(proxy="http://hunter2:hunter2@host")))
        self.assertEqual(hide_credentials("http://ann:a@b@host:1"), "http://USER:PASSWORD@host:1")


class HandshakeTests(SynchronousTestCase):
    def dial(self, url: str, host: str = "peer.example", excluded: tuple[str, ...] = ()) -> None:
        self.reactor, self.link, self.transport = MemoryReactorClock(), AccumulatingProtocol(), Transport()
        self.reasons: list[Reason] = []
        self.causes: list[str] = []
        factory = Factory.forProtocol(lambda: self.link)
        factory.protocolConnectionMade = None

        def on_attempt_failed(failure: Failure, dial: Dial) -> Failure:
            self.causes += [str(failure.value)] if failure.check(ProxyError) else []
            return DialErrorHistory().record_failure(failure, dial)

        self.dialer = Dialer(
            self.reactor,
            lambda *_: factory,
            lambda _, reason: self.reasons.append(reason),
            self,
            on_attempt_failed,
            shuffle=list,
            proxy=read_proxy(url),
        )
        self.dialer.dial(Dial(1, host, 443, TIMEOUT, excluded, source=0))

    def addresses(self, name: str) -> Any:
        """Act as the resolver."""
        return succeed(["::1", "127.0.0.1"]) if name == "localhost" else fail(socket.gaierror(socket.EAI_NONAME, ""))

    def connect(self, url: str, response: bytes, host: str = "peer.example", size: int = 1) -> None:
        """Dial, accept the connection, and deliver the proxy's response in reads of `size` bytes."""
        self.dial(url, host)
        self.accept(response, size)

    def accept(self, response: bytes, size: int = 1) -> None:
        self.client = self.reactor.tcpClients[-1][2].buildProtocol(None)
        self.client.makeConnection(self.transport)
        for start in range(0, len(response), size):
            self.client.dataReceived(response[start : start + size])

    def assert_failed(self, cause: str, reason: Reason = Reason.PROXY_FAILED) -> None:
        """Check the result, and that nothing else was dialled or remains."""
        self.assertEqual((self.causes, self.reasons), ([cause], [reason]))
        self.assertIn("peer.example:443", explain_join_failure("peer.example:443", reason.value, "p2p", cause))
        self.assertIn(cause, PROXY_ERRORS)
        self.assertEqual({client[0] for client in self.reactor.tcpClients} - {"192.0.2.1"}, set())
        self.assertEqual((self.link.made, self.reactor.getDelayedCalls()), (0, []))

    def test_requests_leave_the_name_to_the_proxy(self) -> None:
        basic = b"Proxy-Authorization: Basic YW5uOnNlY3JldA==\r\n"
        with_password = HTTP.replace("//", "//ann:secret@")
        for url, host, response, request in [
            (HTTP, "a.example", HTTP_OK, b"CONNECT a.example:443 HTTP/1.1\r\nHost: a.example:443\r\n\r\n"),
            (with_password, "::2", HTTP_OK, b"CONNECT [::2]:443 HTTP/1.1\r\nHost: [::2]:443\r\n%b\r\n" % basic),
            (HTTP, "fe80::1%eth0", HTTP_OK, b"CONNECT [fe80::1]:443 HTTP/1.1\r\nHost: [fe80::1]:443\r\n\r\n"),
            (SOCKS, "a.example", SOCKS_OK, b"\5\1\0" + b"\5\1\0\3\x09a.example\1\xbb"),
            (SOCKS, "::2", SOCKS_OK, b"\5\1\0" + b"\5\1\0\4" + bytes(15) + b"\2\1\xbb"),
            (
                SOCKS_WITH_PASSWORD,
                "1.2.3.4",
                b"\5\2\1" + SOCKS_OK[1:],
                b"\5\2\0\2\1\3ann\6secret\5\1\0\1\1\2\3\4\1\xbb",
            ),
        ]:
            self.connect(url, response, host)
            self.assertEqual((self.transport.value(), self.link.made, self.reasons), (request, 1, []))

    def test_link_gets_the_transport_and_all_later_bytes_however_the_response_is_split(self) -> None:
        responses = [(HTTP, HTTP_OK), (HTTP, b"HTTP/1.0 204\n\n"), (SOCKS, SOCKS_OK)]
        responses += [(SOCKS, b"\5\0\5\0\0\4" + bytes(18)), (SOCKS, b"\5\0\5\0\0\3\2ab\0\0")]
        responses += [(HTTP, b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nLink: x\r\n\r\n" + HTTP_OK)]
        for url, response in responses:
            for size in (1, 5, 1000):
                self.connect(url, response + b"first bytes", size=size)
                self.assertIs(self.link.transport, self.transport)
                self.assertEqual(self.reactor.getDelayedCalls(), [])
                self.client.connectionLost(Failure(ConnectionDone()))
                self.assertEqual((self.link.data, self.link.closed), (b"first bytes", 1))

    def test_each_failure_has_its_cause(self) -> None:
        for url, response, cause in [
            (HTTP, b"HTTP/1.1 407 No\r\n\r\nbody", "proxy-password"),
            (HTTP, b"HTTP/1.1 403 No\r\n\r\n", "proxy-forbidden"),
            (HTTP, b"HTTP/1.1 503 No\r\n\r\n", "proxy-no-target"),
            (HTTP, b"HTTP/1.1 400 No\r\n\r\n", "proxy-protocol"),
            (HTTP, b"HTTP/1.1 404 No such domain\r\n\r\n", "proxy-no-target"),
            (HTTP, b"HTTP/1.1 522 No\r\n\r\n", "proxy-no-target"),
            (HTTP, b"HTTP/1.1 405 No\r\n\r\n", "proxy-unsupported"),
            (HTTP, b"HTTP/1.1 501 No\r\n\r\n", "proxy-unsupported"),
            (HTTP, b"HTTP/1.1 429 No\r\n\r\n", "proxy-busy"),
            (HTTP, b"HTTP/1.1 407 No\r\nProxy-Authenticate: Negotiate\r\n\r\n", "proxy-auth-method"),
            (HTTP, b"HTTP/1.1 407 No\r\nproxy-authenticate: NTLM, BASIC realm=x\r\n\r\n", "proxy-password"),
            (HTTP, b"HTTP/1.1 407\nProxy-Authenticate: NTLM\nProxy-Authenticate: Basic\n\n", "proxy-password"),
            (HTTP, b"HTTP/1.1 2000 OK\r\n\r\n", "proxy-protocol"),
            (HTTP, b"HTTP/1.1 100 Continue\r\n\r\n" * (MAX_HEADER_BYTES // 20), "proxy-protocol"),
            (HTTP, b"HTTP/x\r\n\r\n", "proxy-protocol"),
            (HTTP, b"SSH-2.0", "proxy-protocol"),
            (HTTP, b"HTTP/1.1 200 " + b"x" * MAX_HEADER_BYTES, "proxy-protocol"),
            (SOCKS, b"\5\xff", "proxy-password"),
            (SOCKS, b"\5\2", "proxy-password"),
            (SOCKS_WITH_PASSWORD, b"\5\2\1\1", "proxy-password"),
            (SOCKS, b"\5\0\5\2", "proxy-forbidden"),
            (SOCKS_WITH_PASSWORD, b"\5\xff", "proxy-auth-method"),
            (SOCKS, b"\5\0\5\7", "proxy-unsupported"),
            (SOCKS, b"\5\0\5\x08", "proxy-unsupported"),
            (SOCKS, b"\5\0\5\5", "proxy-no-target"),
            (SOCKS, b"\5\0\5\0\0\7\0", "proxy-protocol"),
            (SOCKS, b"HTTP/1.1 400", "proxy-protocol"),
        ]:
            self.connect(url, response, size=7)
            self.assert_failed(cause, Reason.UNREACHABLE if cause == "proxy-no-target" else Reason.PROXY_FAILED)
            self.assertTrue(self.transport.disconnected)

    def test_silent_proxy_times_out(self) -> None:
        for url, response, cause in [(HTTP, b"HT", "silent"), (SOCKS, b"", "silent"), (SOCKS, b"\5\0", "no-target")]:
            self.connect(url, response)
            self.reactor.advance(TIMEOUT)
            self.assert_failed(f"proxy-{cause}", Reason.UNREACHABLE)
            self.assertTrue(self.transport.disconnected)

    def test_proxy_closes_the_connection(self) -> None:
        self.connect(HTTP, b"")
        self.client.connectionLost(Failure(ConnectionDone()))
        self.assert_failed("proxy-protocol")
        self.connect(SOCKS, b"\5\0")
        self.client.connectionLost(Failure(ConnectionDone()))
        self.assert_failed("proxy-no-target", Reason.UNREACHABLE)

    def test_unreachable_proxy_causes_no_direct_connection(self) -> None:
        self.dial(HTTP, "198.51.100.1")
        self.reactor.tcpClients[0][2].clientConnectionFailed(None, Failure(ConnectionRefusedError()))
        self.assert_failed("proxy-unreachable")
        self.dial("http://unknown.example", "198.51.100.1")
        self.assert_failed("proxy-unreachable")

    def test_second_address_of_the_proxy_is_tried(self) -> None:
        self.dial("socks5://localhost")
        self.reactor.tcpClients[0][2].clientConnectionFailed(None, Failure(ConnectionRefusedError()))
        self.accept(SOCKS_OK)
        self.assertEqual((self.reactor.tcpClients[-1][:2], self.link.made), (("127.0.0.1", 1080), 1))

    def test_name_that_has_failed_is_not_dialled_again(self) -> None:
        self.dial(HTTP, excluded=("peer.example",))
        self.assertEqual((self.reasons, self.reactor.tcpClients), ([Reason.NO_OTHER_ADDRESS], []))

    def test_stop_ends_the_handshake(self) -> None:
        self.connect(HTTP, b"HTTP")
        self.dialer.stop()
        self.client.dataReceived(HTTP_OK[4:])
        self.assertEqual((self.transport.disconnected, self.link.made), (True, 0))
        self.assertEqual((self.reasons, self.causes, self.reactor.getDelayedCalls()), ([], [], []))


class MemoryProxy(Protocol):
    """An HTTP proxy that connects to the listener on the requested port, if its factory allows that port."""

    server: Any = None

    def dataReceived(self, data: bytes) -> None:
        if self.server is not None:
            self.server.dataReceived(data)
            return
        target = data.split()[1].decode()
        self.factory.targets.append(target)
        port = int(target.rpartition(":")[2])
        self.transport.write(HTTP_OK if port in self.factory.ports else b"HTTP/1.1 403 Forbidden\r\n\r\n")
        if port in self.factory.ports:
            listener = next(each[1] for each in self.factory.reactor.tcpServers if each[0] == port)
            self.server = listener.buildProtocol(None)
            self.server.makeConnection(self.transport)

    def connectionLost(self, reason: Any = None) -> None:
        if self.server is not None:
            self.server.connectionLost(reason)


class ProxiedPeerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net, self.proxy = Net(), Factory.forProtocol(MemoryProxy)
        self.proxy.reactor, self.proxy.ports, self.proxy.targets = self.net.reactor, [443], []
        self.net.reactor.listenTCP(3128, self.proxy)
        self.relay = self.net.service(443, plaintext=False, advertise="198.51.100.1", open=True)
        self.relay.start()
        self.relay.join([], genesis=True)
        self.peer = self.net.service(6000, plaintext=False, proxy=HTTP)
        self.peer.start()

    def join(self, host: str = "relay.example", port: int = 443, seconds: float = 1) -> None:
        self.peer.join([(host, port)])
        self.net.run(seconds)

    def test_peer_joins_over_tls_and_names_its_relay(self) -> None:
        self.join(seconds=3)
        self.relay.broadcast([encoded("hello")])
        self.net.run(1)
        self.assertEqual(len(self.net.delivered(self.peer)), 1)
        self.assertEqual(self.peer.core.overlay.active[self.relay.peer].host, "relay.example")
        reachability = self.peer.core.membership.reachability
        self.assertTrue(reachability.has_relay(self.relay.peer))
        self.assertEqual((reachability.is_hidden, reachability.public_ip), (True, ""))

    def test_refusal_is_reported_by_the_join_and_not_logged_again(self) -> None:
        events = logged(self)
        self.join(port=5050)
        retry = next(each for each in self.net.changes(self.peer) if each.kind is Kind.RETRY)
        self.assertEqual((retry.reason, retry.met), ("proxy-failed", "proxy-forbidden"))
        self.assertEqual([text for text in texts(events) if "proxy" in text], [])

    def test_peer_on_a_forbidden_port_is_neither_reported_as_failed_nor_dialled_continually(self) -> None:
        other = self.net.service(5050, plaintext=False, advertise="198.51.100.2")
        other.start()
        other.join([("198.51.100.1", 443)])
        self.net.run(1)
        self.proxy.targets.clear()
        events = logged(self)
        self.join(seconds=40)
        self.assertIn(Kind.READY, self.net.kinds(self.peer))
        self.assertNotIn(Kind.FAILED, self.net.kinds(self.peer) + self.net.kinds(self.relay))
        self.assertIn(self.proxy.targets.count("198.51.100.2:5050"), range(1, 10))
        self.assertEqual(sum("The proxy refuses connections to 198.51.100.2" in text for text in texts(events)), 1)

    def test_crash_is_detected_although_the_proxy_keeps_the_only_witness_from_dialling(self) -> None:
        self.join(seconds=3)
        # The peer of this record is gone: nothing listens on its port.
        gone = Net().service(5050, plaintext=False, advertise="198.51.100.2")
        gone.start()
        record = gone.core.membership.own
        self.relay.run(lambda core, now: core._run_turn(now, core.membership.merge, [record]))
        self.net.run(45)
        self.assertIn(Kind.FAILED, self.net.kinds(self.relay))
        self.assertIn(Kind.FAILED, self.net.kinds(self.peer))

    def test_local_address_is_dialled_only_if_the_user_gave_it(self) -> None:
        """Through the proxy, an address from discovery leads to another machine."""
        self.join("127.0.0.1")
        self.peer.run(lambda core, now: core.meet_discovered([("192.168.1.2", 443)], now))
        self.net.run(1)
        self.assertEqual(self.proxy.targets, [])
        self.peer.core.screening.add_explicit([("127.0.0.1", 443)])
        self.net.run(5)
        self.assertIn(Kind.READY, self.net.kinds(self.peer))


class EnvironmentTests(SynchronousTestCase):
    def test_proxy_in_the_environment_is_mentioned_but_neither_used_nor_shown(self) -> None:
        with mock.patch.dict(os.environ, HTTPS_PROXY="http://ann:hunter2@proxy.invalid"):
            self.assertIsNone(Settings().proxy)
            text = explain_join_failure("relay.example:443", "unknown-host", "p2p")
            self.assertIn("--proxy URL", text)
            self.assertNotIn("hunter2", text)
            for address, reason, met in [
                ("127.0.0.1:5050", "unreachable", "refused"),
                ("relay.example:443", "wrong-network", ""),
                ("relay.example:443", "unreachable", "proxy-no-target"),
            ]:
                self.assertNotIn("HTTPS_PROXY", explain_join_failure(address, reason, "p2p", met))
        with mock.patch.dict(os.environ, HTTPS_PROXY="", https_proxy=""):
            self.assertNotIn("--proxy", explain_join_failure("relay.example:443", "unknown-host", "p2p"))
