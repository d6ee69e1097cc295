"""Tests that connections closed at any stage are freed by reference counting alone, without the garbage collector."""

import gc
import weakref
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.protocol import Factory, Protocol
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net, Wire
from tests.scale import sized
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import LEVEL
from twisted_p2p.net.tls import TLSCredentials, TLSFactory
from twisted_p2p.store.identity import Ed25519Signer

NETWORK, NONCE = "p2p", "0" * 32
SIGNER = Ed25519Signer.from_seed(bytes(range(32)))
CONNECTIONS, TLS_CONNECTIONS = sized(50, 1000), sized(10, 100)
"""The number of connections per test. It is lower with TLS, whose handshake takes milliseconds."""
INIT_FAILURE = Failure.__init__
"""During a test, pytest replaces this method of Twisted before 25 with one that keeps the traceback alive."""


class ScriptedClient(Protocol):
    """A scripted client that records what it receives."""

    transport: Any

    def __init__(self) -> None:
        self.received = b""

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def send(self, *frames: wire.Frame) -> None:
        """Send frames."""
        self.transport.write(b"".join(wire.encode(frame) + b"\n" for frame in frames))

    def hello(self) -> None:
        """Send a HELLO."""
        data = wire.record_bytes(NETWORK, SIGNER.peer, 1, "alive", "127.0.0.1", 9, f"p2p={LEVEL}")
        record = wire.Record(SIGNER.peer, 1, "alive", "127.0.0.1", 9, SIGNER.sign(data), f"p2p={LEVEL}")
        self.send(wire.Hello(wire.VERSION, NETWORK, record, NONCE))

    def proof(self) -> None:
        """Send the PROOF for the HELLO that the server has sent."""
        hello: Any = wire.decode(self.received.split(b"\n")[0])
        data = wire.proof_bytes(NETWORK, SIGNER.peer, hello.record.peer, hello.nonce, NONCE)
        self.send(wire.Proof(SIGNER.sign(data)))


class FreedCase(SynchronousTestCase):
    """Provides a genesis to which clients connect."""

    plaintext = True

    def setUp(self) -> None:
        """Start the genesis, and disable the garbage collector."""
        self.patch(Failure, "__init__", INIT_FAILURE)
        self.net = Net()
        often = attrs.evolve(LAN, arrivals_burst=1_000_000)
        self.service = self.net.service(5050, config=often, plaintext=self.plaintext)
        self.service.start()
        self.service.join([], genesis=True)
        self.net.run(1)
        self.credentials = TLSCredentials(SIGNER)
        self.held: list[weakref.ref[Any]] = []
        gc.collect()
        gc.disable()
        self.addCleanup(gc.enable)

    def visit(self, *steps: Callable[[ScriptedClient], object]) -> Wire:
        """Connect a client and run its steps, delivering the responses before each step."""
        scripted = ScriptedClient()
        factory = Factory.forProtocol(lambda: scripted)
        client = self._secure(factory).buildProtocol(None)
        [port] = [factory for port, factory, _, _ in self.net.reactor.tcpServers]
        made = Wire(client, port.buildProtocol(None))
        server = made.protocols[1]
        self.held += [weakref.ref(getattr(server, "wrappedProtocol", server)), weakref.ref(server)]
        self.held.append(weakref.ref(made.transports[1]))
        self.net.wires.append(made)
        for step in steps:
            self.net.settle()
            step(scripted)
        self.net.settle()
        return made

    def _secure(self, factory: Any) -> Any:
        if self.plaintext:
            return factory
        return TLSFactory(self.net.reactor, self.credentials, True, factory, print)

    def assert_freed(self, count: int, visit: Callable[[], Wire]) -> None:
        """Assert that `count` connections, closed abruptly or by the server, leave no objects or timers behind."""
        calls, timers = len(self.net.reactor.getDelayedCalls()), len(self.service.core.turn.timers)
        for _ in range(count):
            made = visit()
            made.transports[0].loseConnection()
            self.net.settle()
            self.net.run(0)
            self.net.wires.remove(made)
            del made
        self.assertEqual(len(self.service.connections.links), 0)
        self.assertLessEqual(len(self.net.reactor.getDelayedCalls()), calls)
        self.assertLessEqual(len(self.service.core.turn.timers), timers)
        self.assertEqual([each() for each in self.held if each() is not None], [])
        # A cancelled or superseded timer entry is removed only at its original deadline.
        self.net.run(2 * LAN.linger)
        kept = self.service.core.turn.timers
        self.assertLessEqual(len(kept._heap), timers + len(kept._flexible))
        self.assertLessEqual(len(kept._flexible), timers)


class PlaintextFreeingTests(FreedCase):
    """Connections without TLS."""

    def test_connection_closed_before_any_data_is_freed(self) -> None:
        self.assert_freed(CONNECTIONS, self.visit)

    def test_connection_closed_within_the_hello_is_freed(self) -> None:
        self.assert_freed(CONNECTIONS, lambda: self.visit(lambda scripted: scripted.transport.write(b'{"title":"#HEL')))

    def test_connection_closed_before_the_proof_is_freed(self) -> None:
        self.assert_freed(CONNECTIONS, lambda: self.visit(ScriptedClient.hello))

    def test_connection_closed_after_the_handshake_is_freed(self) -> None:
        self.assert_freed(CONNECTIONS, lambda: self.visit(ScriptedClient.hello, ScriptedClient.proof))

    def test_neighbour_connection_closed_within_a_line_is_freed(self) -> None:
        befriend = wire.NodeConnAddr(urgent=True)
        steps = (
            ScriptedClient.hello,
            ScriptedClient.proof,
            lambda g: g.send(befriend),
            lambda g: g.transport.write(b"x" * 100_000),
        )
        self.assert_freed(CONNECTIONS // 10, lambda: self.visit(*steps))

    def test_connection_closed_by_the_server_is_freed(self) -> None:
        self.assert_freed(
            CONNECTIONS // 10,
            lambda: self.visit(ScriptedClient.hello, lambda scripted: scripted.transport.write(b"{}\n")),
        )


class TLSFreeingTests(FreedCase):
    """Connections with TLS."""

    plaintext = False

    def _connect_partially(self, first: bytes) -> Wire:
        """Connect a client that sends only `first`, and never completes the TLS handshake."""
        [port] = [factory for port, factory, _, _ in self.net.reactor.tcpServers]
        made = Wire(ScriptedClient(), port.buildProtocol(None))
        server = made.protocols[1]
        self.held += [weakref.ref(server.wrappedProtocol), weakref.ref(server), weakref.ref(made.transports[1])]
        self.net.wires.append(made)
        made.transports[0].write(first)
        self.net.settle()
        return made

    def test_connection_closed_before_any_data_is_freed(self) -> None:
        self.assert_freed(CONNECTIONS, lambda: self._connect_partially(b""))

    def test_connection_closed_after_the_client_hello_is_freed(self) -> None:
        client = TLSFactory(self.net.reactor, self.credentials, True, Factory.forProtocol(ScriptedClient), print)
        spoken = Wire(client.buildProtocol(None), ScriptedClient())
        first = spoken.transports[0].take()
        self.assertGreater(len(first), 200)
        self.assert_freed(CONNECTIONS, lambda: self._connect_partially(first))

    def test_connection_with_another_protocol_or_invalid_tls_is_freed(self) -> None:
        self.assert_freed(CONNECTIONS, lambda: self._connect_partially(b"GET / HTTP/1.1\r\n\r\n"))
        self.assert_freed(CONNECTIONS, lambda: self._connect_partially(b"\x16\x03\x01\x00\x05hello"))

    def test_connection_closed_after_the_tls_handshake_is_freed(self) -> None:
        self.assert_freed(TLS_CONNECTIONS, self.visit)

    def test_connection_closed_after_the_hello_is_freed(self) -> None:
        self.assert_freed(TLS_CONNECTIONS, lambda: self.visit(ScriptedClient.hello))

    def test_connection_closed_within_a_line_is_freed(self) -> None:
        steps = (ScriptedClient.hello, lambda scripted: scripted.transport.write(b"x" * 100_000))
        self.assert_freed(TLS_CONNECTIONS, lambda: self.visit(*steps))

    def test_connection_closed_by_the_server_is_freed(self) -> None:
        self.assert_freed(
            TLS_CONNECTIONS,
            lambda: self.visit(ScriptedClient.hello, lambda scripted: scripted.transport.write(b"{}\n")),
        )
