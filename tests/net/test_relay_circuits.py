"""Tests for relay circuits, and for the tunnelled link between the two relayed peers."""

import socket
import struct
import sys
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.net.memory import Net, Transport
from twisted_p2p.core.directory.reachability_format import behind_nat
from twisted_p2p.core.overlay.reachability_check import ReachabilityMonitor
from twisted_p2p.core.shell_interface import ShellCounters
from twisted_p2p.net.adaptive_buffers import AdaptiveBuffer
from twisted_p2p.net.files.piece_protocol import ServedPart
from twisted_p2p.net.relay_circuits import (
    CIRCUIT_IDLE_TIMEOUT,
    CircuitRateLimiter,
    CircuitTransport,
    ReceiveWindow,
    splice,
)


class Connection:
    """A fake `LinkProtocol`."""

    def __init__(self) -> None:
        self.transport = Transport()
        self.transport.bufferSize = 0  # type: ignore[attr-defined]
        self.send, self.buffer = self.transport.write, AdaptiveBuffer(self.transport, Clock(), print)
        self.handler: Any = None
        self.has_ended = self.has_remote_closed = self.has_close_notify = False

    def hand_over(self, handler: Any) -> None:
        """Record the handler."""
        self.handler = handler

    def hang_up(self, abort: bool, sends_close_notify: bool = True) -> None:
        """Record the request to close."""
        self.has_ended = True

    @property
    def reads(self) -> bool:
        """Whether reading is enabled."""
        return self.transport.producerState == "producing"


class RelayCircuitTests(SynchronousTestCase):
    """Two connections joined at a relay."""

    def begin(self, rate: int = 0) -> None:
        self.clock, self.tally = Clock(), ShellCounters()
        self.rate_limiter = CircuitRateLimiter(self.clock, rate, self.tally)
        self.one, self.two = self.join()

    def join(self) -> tuple[Connection, Connection]:
        one, two = Connection(), Connection()
        splice(one, two, self.rate_limiter)  # type: ignore[arg-type]
        return one, two

    def test_relay_warns_once_if_it_may_forward_more_than_its_upload_limit(self) -> None:
        for relay_rate, upload_rate, count in (900, 100, 1), (0, 100, 1), (100, 100, 0), (900, 0, 0):
            events = logged(self)
            limiter = CircuitRateLimiter(Clock(), relay_rate, ShellCounters(), lambda rate=upload_rate: rate)
            for _ in range(3):
                limiter.charge(2**20)
            self.assertEqual(sum("--relay-rate" in text for text in texts(events)), count)

    def test_bytes_are_forwarded_in_both_directions_and_counted(self) -> None:
        self.begin()
        self.one.handler.on_data(b"ask")
        self.two.handler.on_data(b"answer")
        self.assertEqual((self.two.transport.take(), self.one.transport.take()), (b"ask", b"answer"))
        self.assertEqual(self.tally.relayed, 9)

    def test_congested_end_pauses_reading_from_the_other_end(self) -> None:
        self.begin()
        self.two.handler.on_congested()
        self.assertEqual((self.one.reads, self.two.reads), (False, True))
        self.two.handler.on_drained()
        self.assertTrue(self.one.reads)

    def test_circuits_share_the_rate_limit_fairly_and_only_senders_are_paused(self) -> None:
        self.begin(100_000)
        others = [self.join() for _ in range(3)]
        links = [self.one, *(one for one, _ in others)]
        carried = 0
        for _ in range(1000):
            for link in links:
                if link.reads:
                    carried += self.rate_limiter.read_size
                    link.handler.on_data(bytes(self.rate_limiter.read_size))
            self.clock.advance(0.1)
            self.assertTrue(self.two.reads)
        self.assertTrue(0.95 < carried / 100 / 100_000 < 1.05, carried)
        shares = [len(other.transport.value()) for other in (self.two, *(two for _, two in others))]
        self.assertLess(max(shares), 1.2 * min(shares))

    def test_throttled_and_blocked_end_resumes_only_when_both_conditions_clear(self) -> None:
        self.begin(100_000)
        self.one.handler.on_data(bytes(self.rate_limiter.read_size * 2))
        self.two.handler.on_congested()
        self.clock.advance(10)
        self.assertFalse(self.one.reads)
        self.two.handler.on_drained()
        self.assertTrue(self.one.reads)

    def test_idle_circuit_is_closed_but_an_active_one_is_not(self) -> None:
        self.begin()
        for _ in range(5):
            self.clock.advance(CIRCUIT_IDLE_TIMEOUT - 1)
            self.two.handler.on_data(b"more")
        self.assertFalse(self.one.has_ended)
        self.clock.pump([CIRCUIT_IDLE_TIMEOUT, CIRCUIT_IDLE_TIMEOUT])
        self.assertTrue(self.one.has_ended and self.two.has_ended)
        self.one.handler.on_connection_lost()
        self.two.handler.on_connection_lost()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_loss_of_one_end_closes_the_other_and_ignores_later_events(self) -> None:
        self.begin(100_000)
        self.one.handler.on_data(bytes(self.rate_limiter.read_size * 2))
        self.one.handler.on_connection_lost()
        self.assertTrue(self.two.has_ended)
        self.two.handler.on_data(b"late")
        self.two.handler.on_connection_lost()
        self.assertEqual((self.one.transport.take(), self.clock.getDelayedCalls()), (b"", []))


class InnerProtocol(Protocol):
    """The inner protocol of a tunnel. It records its events."""

    def __init__(self) -> None:
        self.received, self.is_lost = b"", False

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = Failure(ConnectionDone())) -> None:  # noqa: B008
        self.is_lost = True


class LinuxSocket:
    """The receive buffer of a socket on Linux 5.15, as in `net/core/sock.c` and `net/ipv4/tcp.c`. It never autotunes.

    Attributes:
        size: `sk_rcvbuf`.
        share: The part of it that is not overhead: a half in older kernels, and measured in newer ones.
        clamp: `window_clamp`, which `SO_RCVBUF` does not change.
        locks: `sk_userlocks`: 1 for the send buffer, and 2 for the receive buffer.
        sizes: Each value that `size` has had.
    """

    BUF_LOCK, WINDOW_CLAMP, TCP_RMEM = 72, 10, 6 * 2**20

    def __init__(self, window: int = 2**21, rmem_max: int = 2**22, rtt: float = 0.09, has_lock: bool = True) -> None:
        self.size, self.clamp, self.locks, self.low_water = 2 * window, window, 0, 1
        self.rmem_max, self.rtt, self.has_lock, self.sizes = rmem_max, rtt, has_lock, list[int]()
        self.share = 0.5

    @property
    def window(self) -> int:
        return min(self.clamp, round(self.size * self.share))

    def getsockopt(self, level: int, option: int, size: int = 0) -> Any:
        if level == socket.IPPROTO_TCP:
            info = struct.pack("68xI", round(self.rtt * 1e6))
            return {socket.TCP_INFO: info, socket.TCP_MAXSEG: 1_448, self.WINDOW_CLAMP: self.clamp}[option]
        if option == self.BUF_LOCK and not self.has_lock:
            raise OSError("Protocol not available")
        return {self.BUF_LOCK: self.locks, socket.SO_RCVBUF: self.size}[option]

    def setsockopt(self, level: int, option: int, value: int) -> None:
        if option == self.BUF_LOCK:
            self.locks = value
        elif option == socket.SO_RCVBUF:
            self.size, self.locks = 2 * min(value, self.rmem_max), self.locks | 2
        elif option == socket.SO_RCVLOWAT:
            self.low_water = min(value, self.TCP_RMEM // 2)
            if not self.locks & 2 and self.low_water > self.size * self.share:
                self.size, self.clamp = round(self.low_water / self.share), max(self.clamp, self.low_water)
        self.sizes.append(self.size)


class ReceiveWindowTests(SynchronousTestCase):
    """The relay's socket for a sender that is 90 ms away, unless stated otherwise."""

    skip = None if sys.platform == "linux" else "needs SO_BUF_LOCK"
    DEFAULT_RMEM_MAX = 212_992

    def begin(self, **options: Any) -> None:
        self.clock, self.socket = Clock(), LinuxSocket(**options)
        self.window = ReceiveWindow(SimpleNamespace(socket=self.socket), self.clock)

    def relay(self, is_paused: bool, rate: int = 1_000_000, seconds: float = 2) -> tuple[int, bool]:
        """Relay `rate` bytes per second. Return the window, and whether its size is fixed."""
        for _ in range(round(8 * seconds)):
            self.window.set_paused(is_paused)
            self.clock.advance(0.125)
            self.window.set_paused(False)
            self.window.on_read(rate // 8)
            self.assertEqual(self.socket.low_water, 1, "small messages would wait for more data")
        return self.socket.window, bool(self.socket.locks & 2)

    def test_window_is_limited_only_while_the_relay_is_the_bottleneck(self) -> None:
        for rmem_max in (2**22, self.DEFAULT_RMEM_MAX, 50_000):
            self.begin(rmem_max=rmem_max)
            self.assertEqual(self.relay(is_paused=False), (2**21, False))
            self.assertEqual(self.relay(is_paused=True, rate=800_000), (160_000, True))
            self.assertEqual(self.relay(is_paused=False, rate=800_000), (2**21, False))

    def test_limit_is_the_same_if_the_kernel_needs_little_overhead(self) -> None:
        self.begin()
        self.socket.share = 0.98
        self.assertEqual(self.relay(is_paused=True, rate=800_000), (160_000, True))

    def test_limit_for_a_long_round_trip_exceeds_the_default_rmem_max(self) -> None:
        self.begin(rmem_max=self.DEFAULT_RMEM_MAX, rtt=0.29)
        self.assertEqual(self.relay(is_paused=True), (600_000, True))

    def test_limit_follows_a_rate_that_rises_again(self) -> None:
        self.begin(window=2**16, rmem_max=self.DEFAULT_RMEM_MAX)
        self.assertEqual(self.relay(is_paused=True, rate=100_000), (20_000, True))
        self.assertEqual(self.relay(is_paused=True, rate=4_000_000), (800_000, True))

    def test_restored_window_exceeds_the_peak_throughput_under_the_limit(self) -> None:
        """The relay was the bottleneck before the kernel had grown the buffer."""
        self.begin(window=2**16)
        self.relay(is_paused=True)
        self.relay(is_paused=True, rate=100_000)
        self.assertEqual(self.relay(is_paused=False, rate=100_000), (500_000, False))

    def test_repeated_congestion_does_not_inflate_the_window(self) -> None:
        self.begin(window=600_000)
        for _ in range(3):
            self.relay(is_paused=True)
            self.assertEqual(self.relay(is_paused=False), (600_000, False))

    def test_window_is_at_most_halved_at_a_time(self) -> None:
        self.begin(rmem_max=self.DEFAULT_RMEM_MAX)
        self.assertEqual([self.relay(is_paused=True, seconds=0.25)[0] for _ in range(3)], [2**20, 2**19, 2**18])

    def test_brief_relief_relaxes_the_limit_without_lifting_it(self) -> None:
        self.begin()
        self.relay(is_paused=True, rate=100_000)
        self.assertEqual(self.relay(is_paused=False, rate=100_000, seconds=0.25), (80_000, True))

    def test_steady_limit_above_rmem_max_never_shrinks_the_buffer(self) -> None:
        """Linux drops the segments that arrive while the buffer is too small."""
        self.begin(rmem_max=self.DEFAULT_RMEM_MAX, rtt=0.29)
        self.relay(is_paused=True)
        self.socket.sizes.clear()
        self.relay(is_paused=True, rate=900_000)
        self.assertEqual({*self.socket.sizes}, {1_200_000})

    def test_lock_of_the_send_buffer_is_preserved(self) -> None:
        self.begin()
        self.socket.locks = 1
        self.relay(is_paused=True)
        self.relay(is_paused=False)
        self.assertEqual(self.socket.locks, 1)

    def test_buffer_is_left_alone_before_linux_5_15(self) -> None:
        self.begin(has_lock=False)
        self.assertEqual((self.relay(is_paused=True), self.socket.sizes), ((2**21, False), []))


class TunnelTests(SynchronousTestCase):
    """A link tunnelled through a link to a relay."""

    def setUp(self) -> None:
        self.link, self.inside = Connection(), InnerProtocol()
        self.tunnel = CircuitTransport(self.link)  # type: ignore[arg-type]
        self.tunnel.connect_protocol(self.inside)

    def test_tunnel_carries_bytes_both_ways_and_has_no_addresses(self) -> None:
        self.tunnel.on_data(b"hello")
        self.tunnel.writeSequence([b"good ", b"day"])
        self.assertEqual((self.inside.received, self.link.transport.take()), (b"hello", b"good day"))
        self.assertEqual((self.tunnel.getPeer().host, self.tunnel.getHost().host), ("", ""))

    def test_tunnel_propagates_backpressure_in_both_directions(self) -> None:
        calls = list[str]()

        class Producer:
            pauseProducing = staticmethod(lambda: calls.append("pause"))
            resumeProducing = staticmethod(lambda: calls.append("go on"))

        self.tunnel.on_congested()
        self.tunnel.registerProducer(Producer(), True)
        self.tunnel.on_congested()
        self.tunnel.on_drained()
        self.tunnel.unregisterProducer()
        self.tunnel.on_congested()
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
        self.tunnel.on_connection_lost()
        self.assertTrue(self.inside.is_lost)
        self.tunnel.write(b"late")
        self.tunnel.abortConnection()
        self.assertEqual(self.link.transport.take(), b"")


class RelayedTransferTests(SynchronousTestCase):
    """Three services: a relay, and two peers that are not publicly reachable."""

    def test_piece_is_relayed_with_and_without_tls_and_all_links_close_afterwards(self) -> None:
        self.patch(ReachabilityMonitor, "_is_from_outside", lambda reach, link: False)
        for plaintext in (False, True):
            net = Net()
            relay, *nat_peers = (net.service(port, plaintext=plaintext) for port in (5050, 5051, 5052))
            relay.start()
            relay.join([], genesis=True)
            for nat_peer in nat_peers:
                nat_peer.start()
                nat_peer.join([("127.0.0.1", 5050)])
                net.run(3)
            for nat_peer in nat_peers:
                nat_peer.core.membership.set_reachability(behind_nat([relay.peer]), nat_peer.address)
            for link in [*nat_peers[0].core.overlay.active.values()]:
                if link.peer != relay.peer:
                    nat_peers[0].connections.links[link.id].hang_up(abort=False)
            net.run(5)
            piece = bytes(range(256)) * 4_096
            part = ServedPart(len(piece), lambda begin, most, piece=piece: succeed(piece[begin : begin + most]))
            nat_peers[0].pieces.serve(lambda file, number, part=part: part)
            opening = nat_peers[1].pieces.open(nat_peers[0].peer)
            net.run(2)
            link = self.successResultOf(opening)
            asked, began = link.get("", 0, len(piece)), net.reactor.seconds()
            net.run(10)
            for service, other in (nat_peers, nat_peers[::-1], (relay, nat_peers[0])):
                heard = service.core.links.pings.heard_since(other.peer, began - 0.001)
                self.assertTrue(any(each.timing.busy_until > began for each in heard), "the core sees raw traffic")
            net.run(110)
            self.assertTrue(self.successResultOf(asked) == piece)
            self.assertGreater(relay.tally.relayed, len(piece))
            link.end()
            net.run(5)
            self.assertEqual(
                (relay.core.relay_server.circuit_count, [nat_peer.core.punching._attempts for nat_peer in nat_peers]),
                (0, [{}, {}]),
            )
            for service in (*nat_peers, relay):
                service.leave()
            net.run(10)
            self.assertEqual([service.connections.links for service in (*nat_peers, relay)], [{}] * 3)
