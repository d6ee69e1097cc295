"""Tests for relay circuits, and for the tunnelled link between the two relayed peers."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net, Transport
from twisted_p2p.core.directory.reachability import hidden
from twisted_p2p.core.overlay.reach import Reach
from twisted_p2p.core.shell import Tally
from twisted_p2p.net.pieceformat import Part
from twisted_p2p.net.relay import IDLE, Pace, Tunnel, splice


class Connection:
    """A fake `LinkProtocol`."""

    def __init__(self) -> None:
        self.transport = Transport()
        self.transport.bufferSize = 0  # type: ignore[attr-defined]
        self.taker: Any = None
        self.has_ended = False

    def hand_over(self, taker: Any) -> None:
        """Record the handler."""
        self.taker = taker

    def hang_up(self, abort: bool) -> None:
        """Record the request to close."""
        self.has_ended = True

    @property
    def reads(self) -> bool:
        """Whether reading is enabled."""
        return self.transport.producerState == "producing"


class RelayCircuitTests(SynchronousTestCase):
    """Two connections joined at a relay."""

    def begin(self, rate: int = 0) -> None:
        self.clock, self.tally = Clock(), Tally()
        self.pace = Pace(self.clock, rate, self.tally)
        self.one, self.two = self.join()

    def join(self) -> tuple[Connection, Connection]:
        one, two = Connection(), Connection()
        splice(one, two, self.pace)  # type: ignore[arg-type]
        return one, two

    def test_bytes_are_forwarded_in_both_directions_and_counted(self) -> None:
        self.begin()
        self.one.taker.received(b"ask")
        self.two.taker.received(b"answer")
        self.assertEqual((self.two.transport.take(), self.one.transport.take()), (b"ask", b"answer"))
        self.assertEqual(self.tally.relayed, 9)

    def test_congested_end_pauses_reading_from_the_other_end(self) -> None:
        self.begin()
        self.two.taker.pause()
        self.assertEqual((self.one.reads, self.two.reads), (False, True))
        self.two.taker.go_on()
        self.assertTrue(self.one.reads)

    def test_circuits_share_the_rate_limit_fairly_and_only_senders_are_paused(self) -> None:
        self.begin(100_000)
        others = [self.join() for _ in range(3)]
        links = [self.one, *(one for one, _ in others)]
        carried = 0
        for _ in range(1000):
            for link in links:
                if link.reads:
                    carried += self.pace.read_size
                    link.taker.received(bytes(self.pace.read_size))
            self.clock.advance(0.1)
            self.assertTrue(self.two.reads)
        self.assertTrue(0.95 < carried / 100 / 100_000 < 1.05, carried)
        shares = [len(other.transport.value()) for other in (self.two, *(two for _, two in others))]
        self.assertLess(max(shares), 1.2 * min(shares))

    def test_throttled_and_blocked_end_resumes_only_when_both_conditions_clear(self) -> None:
        self.begin(100_000)
        self.one.taker.received(bytes(self.pace.read_size * 2))
        self.two.taker.pause()
        self.clock.advance(10)
        self.assertFalse(self.one.reads)
        self.two.taker.go_on()
        self.assertTrue(self.one.reads)

    def test_idle_circuit_is_closed_but_an_active_one_is_not(self) -> None:
        self.begin()
        for _ in range(5):
            self.clock.advance(IDLE - 1)
            self.two.taker.received(b"more")
        self.assertFalse(self.one.has_ended)
        self.clock.pump([IDLE, IDLE])
        self.assertTrue(self.one.has_ended and self.two.has_ended)
        self.one.taker.lost()
        self.two.taker.lost()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_loss_of_one_end_closes_the_other_and_ignores_later_events(self) -> None:
        self.begin(100_000)
        self.one.taker.received(bytes(self.pace.read_size * 2))
        self.one.taker.lost()
        self.assertTrue(self.two.has_ended)
        self.two.taker.received(b"late")
        self.two.taker.lost()
        self.clock.advance(10)
        self.assertEqual((self.one.transport.take(), self.clock.getDelayedCalls()), (b"", []))


class Inside(Protocol):
    """The inner protocol of a tunnel. It records its events."""

    def __init__(self) -> None:
        self.heard, self.is_lost = b"", False

    def dataReceived(self, data: bytes) -> None:
        self.heard += data

    def connectionLost(self, reason: Failure = Failure(ConnectionDone())) -> None:  # noqa: B008
        self.is_lost = True


class TunnelTests(SynchronousTestCase):
    """A link tunnelled through a link to a relay."""

    def setUp(self) -> None:
        self.link, self.inside = Connection(), Inside()
        self.tunnel = Tunnel(self.link)  # type: ignore[arg-type]
        self.tunnel.begin(self.inside)

    def test_tunnel_carries_bytes_both_ways_and_has_no_addresses(self) -> None:
        self.tunnel.received(b"hello")
        self.tunnel.writeSequence([b"good ", b"day"])
        self.assertEqual((self.inside.heard, self.link.transport.take()), (b"hello", b"good day"))
        self.assertEqual((self.tunnel.getPeer().host, self.tunnel.getHost().host), ("", ""))

    def test_tunnel_propagates_backpressure_in_both_directions(self) -> None:
        calls = list[str]()

        class Producer:
            pauseProducing = staticmethod(lambda: calls.append("pause"))
            resumeProducing = staticmethod(lambda: calls.append("go on"))

        self.tunnel.pause()
        self.tunnel.registerProducer(Producer(), True)
        self.tunnel.pause()
        self.tunnel.go_on()
        self.tunnel.unregisterProducer()
        self.tunnel.pause()
        self.assertEqual(calls, ["pause", "go on"])
        self.tunnel.pauseProducing()
        self.assertFalse(self.link.reads)
        self.tunnel.resumeProducing()
        self.assertTrue(self.link.reads)
        self.tunnel.bufferSize = 7
        self.assertEqual((self.link.transport.bufferSize, self.tunnel.bufferSize), (7, 7))  # type: ignore[attr-defined]

    def test_closed_tunnel_notifies_its_protocol_and_drops_later_writes(self) -> None:
        self.tunnel.loseConnection()
        self.assertTrue(self.link.has_ended and self.tunnel.disconnecting)
        self.tunnel.lost()
        self.assertTrue(self.inside.is_lost)
        self.tunnel.write(b"late")
        self.tunnel.abortConnection()
        self.assertEqual(self.link.transport.take(), b"")


class RelayedTransferTests(SynchronousTestCase):
    """Three services: a relay, and two peers that are not publicly reachable."""

    def test_piece_is_relayed_with_and_without_tls_and_all_links_close_afterwards(self) -> None:
        self.patch(Reach, "_is_from_outside", lambda reach, link: False)
        for plaintext in (False, True):
            net = Net()
            door, *homes = (net.service(port, plaintext=plaintext) for port in (5050, 5051, 5052))
            door.start()
            door.join([], genesis=True)
            for home in homes:
                home.start()
                home.join([("127.0.0.1", 5050)])
                net.run(3)
            for home in homes:
                home.core.membership.stand(hidden([door.peer]), home.address)
            for link in [*homes[0].core.overlay.active.values()]:
                if link.peer != door.peer:
                    homes[0].connections.links[link.id].hang_up(abort=False)
            net.run(5)
            piece = bytes(range(256)) * 4_096
            part = Part(len(piece), lambda begin, most, piece=piece: succeed(piece[begin : begin + most]))
            homes[0].pieces.serve(lambda file, number, part=part: part)
            opening = homes[1].pieces.open(homes[0].peer)
            net.run(2)
            link = self.successResultOf(opening)
            asked = link.get("", 0, len(piece))
            net.run(120)
            self.assertTrue(self.successResultOf(asked) == piece)
            self.assertGreater(door.tally.relayed, len(piece))
            link.end()
            net.run(5)
            self.assertEqual(
                (door.core.doorkeeper.relays, [home.core.punching._tries for home in homes]), (0, [{}, {}])
            )
            for service in (*homes, door):
                service.leave()
            net.run(10)
            self.assertEqual([service.connections.links for service in (*homes, door)], [{}] * 3)
