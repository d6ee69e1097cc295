"""Tests for a peer's connections, without sockets."""

import random
from typing import Any

from twisted.internet.defer import succeed

from tests.net.memory import Net, ServiceCase, Wire, encoded
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Changed, JoinCircuit, Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.files.compression import CHUNK_SIZE
from twisted_p2p.net.files.piece_protocol import ServedPart
from twisted_p2p.net.link import CLOSE_TIMEOUT, LinkFactory


class ConnectionLifecycleTests(ServiceCase):
    """Opening and closing connections."""

    @property
    def neighbours(self) -> Wire:
        """The connection that carries the neighbour link."""
        [number] = [link.id for link in self.two.core.overlay.active.values()]
        return next(
            w for w in self.net.wires if any(self._at(p) == (self.two.connections, number) for p in w.protocols)
        )

    def _at(self, protocol: object) -> tuple[object, int]:
        link = getattr(protocol, "_wrappedProtocol", protocol)
        return link.connections, link.number

    def connect_client(self) -> Wire:
        """Connect an unauthenticated client to the first service. Its transport records what it is sent."""
        self.one.start()
        self.one.join([], genesis=True)
        [(_, factory, _, _)] = self.net.reactor.tcpServers
        other = Net().service()
        return Wire(LinkFactory(other.connections).buildProtocol(None), factory.buildProtocol(None))

    def test_circuit_is_not_joined_if_one_of_its_connections_has_closed(self) -> None:
        self.join()
        number, link = next(iter(self.one.connections.links.items()))
        for action in (JoinCircuit(number, 999), JoinCircuit(999, number)):
            self.one.connections.relay(action)
        self.assertIsNone(link.handler)

    def test_unreachable_genesis_is_reported_and_retried_with_backoff(self) -> None:
        self.two.core.turn.rng = random.Random(1)  # other seeds may cause more retries
        self.two.start()
        self.two.join([("127.0.0.1", 5050)])
        self.net.run(120)
        retries = [told for told in self.net.events[self.two] if isinstance(told, Changed) and told.kind is Kind.RETRY]
        self.assertEqual(
            {(told.ip_addr, told.port, told.reason) for told in retries}, {("127.0.0.1", 5050, "unreachable")}
        )
        self.assertTrue(5 <= len(retries) <= 30, len(retries))
        self.assertGreater(retries[-1].after, retries[0].after)
        self.one.start()
        self.one.join([], genesis=True)
        self.net.run(30)
        self.assertIn(Kind.READY, self.net.kinds(self.two))

    def test_invalid_input_gets_a_bye_and_nothing_more_is_read(self) -> None:
        client = self.connect_client()
        server = client.protocols[1]
        server.dataReceived(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        written = client.transports[1].take()
        self.assertEqual(wire.decode(written.strip()), wire.Bye("bad-frame"))
        self.assertTrue(client.transports[1].disconnecting)
        server.dataReceived(b'{"title":"#PING","n":1}\n')
        self.assertEqual(client.transports[1].take(), b"")

    def test_unterminated_line_is_rejected_at_the_limit(self) -> None:
        client = self.connect_client()
        client.protocols[1].dataReceived(b"x" * (LAN.line_max + 1))
        self.assertEqual(wire.decode(client.transports[1].take().strip()), wire.Bye("line-too-long"))
        self.assertTrue(client.transports[1].disconnecting)

    def test_connection_that_does_not_flush_is_aborted_after_the_close_timeout(self) -> None:
        client = self.connect_client()
        client.protocols[1].dataReceived(b"junk\n")
        self.assertIsNone(client.transports[1].producer)
        self.assertFalse(client.transports[1].disconnected)
        self.net.reactor.advance(CLOSE_TIMEOUT + 0.01)
        self.assertTrue(client.transports[1].disconnected)

    def test_silent_client_is_disconnected_at_the_handshake_timeout(self) -> None:
        client = self.connect_client()
        self.net.run(LAN.handshake_timeout - 0.01)
        self.assertFalse(client.transports[1].disconnecting)
        self.net.run(0.02)
        self.assertTrue(client.transports[1].disconnecting)

    def test_half_open_connection_is_aborted_at_the_ping_timeout_and_replaced(self) -> None:
        self.join()
        cut = self.neighbours
        cut.cut = True
        self.net.run(LAN.ping_interval * 1.2 + LAN.ping_timeout + 0.1)
        self.assertTrue(any(transport.disconnected for transport in cut.transports))
        self.assertTrue(all(transport.disconnecting for transport in cut.transports))
        told = [*self.net.events[self.one], *self.net.events[self.two]]
        reasons = {change.reason for change in told if isinstance(change, Changed) and change.kind is Kind.LINK_DOWN}
        self.assertEqual(reasons, {"ping-timeout"})
        self.net.run(5)
        self.assertIsNot(self.neighbours, cut)

    def test_congested_link_gets_only_small_bundles_until_it_drains(self) -> None:
        self.join()
        link = self.one.connections.links[next(iter(self.one.core.eager_push.flows))]
        link.pauseProducing()
        texts = "a", "b" * 5_000, "c"
        for text in texts:
            self.one.broadcast([encoded(text)])
            self.net.settle()
        self.assertEqual(self.net.delivered(self.two), [b"[%b]" % encoded("a")])
        link.resumeProducing()
        self.net.run()
        self.assertEqual(self.net.delivered(self.two), [b"[%b]" % encoded(text) for text in texts])


class PieceHandoverTests(ServiceCase):
    """A link becomes a piece link."""

    def test_uploader_can_dial_a_downloader_that_waits_for_it(self) -> None:
        self.join()
        self.one.pieces.serve(lambda file, number: ServedPart(3, lambda begin, most: succeed(b"abc")))
        opening = self.two.pieces.open(self.one.peer, is_dialled=False)
        self.one.pieces.dial_to_upload(self.two.peer)
        self.net.run(0.1)
        asked = self.successResultOf(opening).get("", 0, 3)
        self.net.run(0.1)
        self.assertEqual(self.successResultOf(asked), b"abc")

    def test_link_congested_before_or_during_the_handover_sends_no_piece_until_drained(self) -> None:
        self.join()
        piece = bytes(4 * CHUNK_SIZE)
        part = ServedPart(len(piece), lambda begin, most: succeed(piece[begin : begin + most]))
        self.one.pieces.serve(lambda file, number: part)
        for is_full_before in (True, False):
            opening = self.two.pieces.open(self.one.peer)
            self.net.connect()
            wire = self.net.wires[-1]
            link, transport = wire.protocols[1], wire.transports[1]
            if is_full_before:
                link.pauseProducing()
            else:
                write = transport.write

                def fill(data: bytes, write: Any = write, link: Any = link) -> None:
                    write(data)
                    if data.startswith(b'{"title":"#PIECES"'):
                        link.pauseProducing()

                transport.write = fill
            self.net.run(0.1)
            asked = self.successResultOf(opening).get("", 0, len(piece))
            self.net.run(0.1)
            self.assertFalse(asked.called)
            link.resumeProducing()
            self.net.run(0.1)
            self.assertTrue(self.successResultOf(asked) == piece)
