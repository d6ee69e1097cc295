"""Tests for LAN discovery on in-memory networks. No packets are sent."""

import json
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import CannotListenError
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.core.address_parsing import PORT
from twisted_p2p.net.discovery import PeerDiscovery
from twisted_p2p.net.lan_discovery import (
    MAX_DATAGRAM_BYTES,
    MAX_POLLS,
    POLL_INTERVAL,
    RECONCILE_INTERVAL,
    LanDiscovery,
    discovery_mac,
)
from twisted_p2p.net.own_address import DISCOVERY_GROUP
from twisted_p2p.net.service import PeerService
from twisted_p2p.settings import Settings
from twisted_p2p.store.local_discovery import LocalPeerRegistry

KEY, OTHER = b"k" * 32, b"o" * 32


class FakeLan:
    """A simulated Wi-Fi network that delivers multicast datagrams to the members of their group."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.sockets: list[Socket] = []
        self.lost = 0
        """The number of multicast datagrams still to drop."""
        self.firewalled = False
        """Whether each machine drops datagrams from other machines unless they are for the discovery port."""


class Socket:
    """A fake Twisted UDP transport."""

    def __init__(self, lan_model: FakeLan, host: str, port: int, protocol: Any) -> None:
        self.air, self.address, self.protocol = lan_model, (host, port), protocol
        self.groups: set[str] = set()
        protocol.transport = self

    def joinGroup(self, group: str, host: str) -> Deferred[None]:
        self.groups.add(group)
        return succeed(None)

    def leaveGroup(self, group: str, host: str) -> Deferred[None]:
        self.groups.discard(group)
        return succeed(None)

    def setTTL(self, hops: int) -> None:
        self.hops = hops

    def setOutgoingInterface(self, host: str) -> Deferred[None]:
        self.interface = host
        return succeed(None)

    def write(self, data: bytes, address: tuple[str, int]) -> None:
        if address[0] == DISCOVERY_GROUP and self.air.lost:
            self.air.lost -= 1
            return
        if self.air.firewalled and address[1] != PORT and address[0] != self.address[0]:
            return
        members = [each for each in self.air.sockets if address[0] in each.groups and each.address[1] == address[1]]
        # Of the sockets that share a port, only one receives a unicast datagram.
        for socket in members or [each for each in self.air.sockets if each.address == address][:1]:
            socket.protocol.datagramReceived(data, self.address)

    def stopListening(self) -> None:
        self.air.sockets.remove(self)


class Machine:
    """The reactor of a machine on the simulated network."""

    def __init__(self, lan_model: FakeLan, host: str) -> None:
        self.air, self.host = lan_model, host
        self.callLater, self.seconds = lan_model.clock.callLater, lan_model.clock.seconds

    def listenMulticast(self, port: int, protocol: Any, listenMultiple: bool = False) -> Socket:
        if not listenMultiple and any(each.address == (self.host, port) for each in self.air.sockets):
            raise CannotListenError("", port, OSError("taken"))
        socket = Socket(self.air, self.host, port or 40_000 + len(self.air.sockets), protocol)
        self.air.sockets.append(socket)
        return socket


class OptInTests(SynchronousTestCase):
    """A peer is exposed to other machines only if the user has enabled that."""

    def listens(self, **settings: Any) -> tuple[list[str], list[int]]:
        """Return the TCP interfaces and the discovery ports on which a peer with these settings listens."""
        reactor, asked = MemoryReactorClock(), list[int]()
        # A real reactor has this method
        reactor.listenMulticast = lambda port, protocol, **_: (
            asked.append(port),
            Socket(FakeLan(), "", port, protocol),
        )[1]  # type: ignore[attr-defined]
        around = PeerDiscovery(LocalPeerRegistry(Path(self.mktemp()).absolute()), lambda: ["192.168.7.2"])
        peer = PeerService(reactor, Settings(port=7, **settings), surroundings=around)
        peer.start()
        self.addCleanup(around._local_peers.unregister)
        return [interface for _, _, _, interface in reactor.tcpServers], asked

    def test_only_lan_or_the_wildcard_interface_opens_the_discovery_port(self) -> None:
        self.assertEqual(self.listens(), (["127.0.0.1"], []))
        self.assertEqual(self.listens(interface="192.168.7.2"), (["192.168.7.2"], []))
        self.assertEqual(self.listens(interface="0.0.0.0", advertise="peer.example"), (["0.0.0.0"], []))
        self.assertEqual(self.listens(lan=True), (["0.0.0.0"], [PORT]))
        self.assertEqual(self.listens(interface="0.0.0.0"), (["0.0.0.0"], [PORT]))


class LanDiscoveryTests(SynchronousTestCase):
    """`LanDiscovery` on several machines."""

    def setUp(self) -> None:
        self.air = FakeLan()

    def peer(self, number: int, *keys: bytes, port: int = 7) -> LanDiscovery:
        """Create a peer on its own machine."""
        host = f"192.168.7.{number}"
        peer = LanDiscovery(Machine(self.air, host), lambda: keys or (KEY,), port)
        peer.set_hosts([host])
        self.addCleanup(peer.stop)
        return peer

    def test_query_finds_other_peers_that_share_a_key(self) -> None:
        """The first reply shortens the wait."""
        one = self.peer(2)
        for number, keys in ((3, (KEY,)), (4, (OTHER, KEY)), (5, (OTHER,))):
            self.peer(number, *keys)
        found = one.find()
        self.assertNoResult(found)
        self.air.clock.pump([POLL_INTERVAL, POLL_INTERVAL])
        self.assertEqual(sorted(self.successResultOf(found)), [("192.168.7.3", 7), ("192.168.7.4", 7)])
        self.assertEqual(len(self.air.sockets), 5)

    def test_unanswered_query_is_repeated_once_and_then_ends(self) -> None:
        """Wi-Fi loses some multicast packets."""
        one = self.peer(2)
        found = one.find()
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(self.successResultOf(found), [])
        self.peer(3)
        self.air.lost = 2
        found = one.find()
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(self.successResultOf(found), [("192.168.7.3", 7)])
        # One socket serves all queries, because Twisted logs each new socket.
        self.assertEqual(len(self.air.sockets), 3)

    def test_datagrams_without_the_key_get_no_reply_and_yield_no_address(self) -> None:
        self.peer(3)
        received: list[bytes] = []

        class Stranger:
            transport: Any

            def datagramReceived(self, data: bytes, address: tuple[str, int]) -> None:
                received.append(data)

        outsider = Machine(self.air, "192.168.7.66").listenMulticast(PORT, Stranger())
        outsider.joinGroup(DISCOVERY_GROUP, "")
        nonce = "0" * 32
        right = json.dumps([nonce, discovery_mac(KEY, "who", nonce)]).encode()
        wrong = json.dumps([nonce, discovery_mac(OTHER, "who", nonce)]).encode()
        others = (
            b"",
            b"\xff",
            b"{}",
            b"[1]",
            b"[1,2]",
            b"[" * MAX_DATAGRAM_BYTES,
            b'["x","\xc3\xa9"]',
            right + b" " * MAX_DATAGRAM_BYTES,
        )
        odd = [json.dumps([each, discovery_mac(KEY, "who", each)]).encode() for each in (nonce[1:], nonce + "0")]
        for data in (wrong, *odd, *others):
            outsider.write(data, ("192.168.7.3", PORT))
        self.assertEqual(received, [])
        outsider.write(right, ("192.168.7.3", PORT))
        # The query came from the discovery port, so the reply is sent by multicast and by unicast.
        self.assertEqual([json.loads(data) for data in received], [[7, discovery_mac(KEY, "here", nonce, "7")]] * 2)

        found = self.peer(2).find()
        asked = self.air.sockets[-1]
        for data in (right, wrong, b'["7","x"]', b"[7,7]", b'[70000000,"x"]', *others):
            outsider.write(data, asked.address)
            outsider.write(data, ("192.168.7.2", PORT))
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(self.successResultOf(found), [("192.168.7.3", 7)])

    def test_query_from_another_port_than_the_shared_one_gets_only_a_unicast_reply(self) -> None:
        self.peer(3)
        socket, targets, nonce = self.air.sockets[0], list[tuple[str, int]](), "0" * 32
        self.patch(socket, "write", lambda data, address: targets.append(address))
        senders = [("192.168.7.66", port) for port in (PORT - 1, PORT + 1)]
        for sender in senders:
            socket.protocol.datagramReceived(json.dumps([nonce, discovery_mac(KEY, "who", nonce)]).encode(), sender)
        self.assertEqual(targets, senders)

    def test_query_from_a_public_address_is_ignored(self) -> None:
        self.peer(3)
        nonce = "0" * 32
        self.air.sockets[0].protocol.datagramReceived(
            json.dumps([nonce, discovery_mac(KEY, "who", nonce)]).encode(), ("198.51.100.7", 9)
        )
        self.assertEqual(len(self.air.sockets), 1)

    def test_replies_to_a_flood_of_valid_queries_are_rate_limited(self) -> None:
        self.peer(3)
        replies: list[bytes] = []
        self.air.sockets[0].write = lambda data, address: replies.append(data)  # type: ignore[method-assign]
        nonce = "0" * 32
        query = json.dumps([nonce, discovery_mac(KEY, "who", nonce)]).encode()
        for _ in range(1000):
            self.air.sockets[0].protocol.datagramReceived(query, ("192.168.7.66", 9))
        self.assertLess(len(replies), 100)

    def test_peers_on_this_machine_are_found_without_a_udp_socket(self) -> None:
        machine, here = Machine(self.air, "192.168.7.2"), LocalPeerRegistry(Path(self.mktemp()).absolute())
        around, other = PeerDiscovery(here), LocalPeerRegistry(here._folder)
        around.register("p2p", lambda: (KEY,), ("127.0.0.1", 7))
        other.register("p2p", discovery_mac(KEY, "mark")[:16], ("127.0.0.1", 8))
        around.start_lan_discovery(machine, 7)
        self.addCleanup(around.stop)
        self.addCleanup(other.unregister)

        def refuse(port: int, protocol: Any, listenMultiple: bool = False) -> Socket:
            raise CannotListenError("", port, OSError("too many open files"))

        machine.listenMulticast = refuse  # type: ignore[method-assign]
        self.assertEqual(self.successResultOf(around.discover()), [("127.0.0.1", 8)])

    def test_discovery_logs_only_its_first_failed_query_and_can_be_restarted(self) -> None:
        machine, events = Machine(self.air, "192.168.7.2"), logged(self)
        around = PeerDiscovery(LocalPeerRegistry(Path(self.mktemp()).absolute()))
        around.register("p2p", lambda: (KEY,), ("127.0.0.1", 7))
        around.start_lan_discovery(machine, 7)
        self.addCleanup(around.stop)

        def refuse(port: int, protocol: Any, listenMultiple: bool = False) -> Socket:
            raise CannotListenError("", port, OSError("too many open files"))

        machine.listenMulticast = refuse  # type: ignore[method-assign]
        for _ in range(2):
            around.discover()
        self.assertEqual(sum("Cannot send a LAN discovery query" in text for text in texts(events)), 1)
        around.stop()
        around.start_lan_discovery(Machine(self.air, machine.host), 8)
        around.set_hosts([machine.host])
        found = self.peer(3).find()
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(self.successResultOf(found), [(machine.host, 8)])

    def test_query_leaves_through_each_interface_and_does_not_pass_a_router(self) -> None:
        one, sent = self.peer(2), list[tuple[str, int]]()
        one.set_hosts(["192.168.7.2", "10.8.0.2"])
        self.patch(Socket, "write", lambda socket, data, address: sent.append((socket.interface, socket.hops)))
        one.find()
        self.assertEqual({*sent}, {("192.168.7.2", 1), ("10.8.0.2", 1)})

    def test_peers_on_one_machine_share_the_discovery_port(self) -> None:
        for port in (7, 8):
            self.peer(3, port=port)
        found = self.peer(2).find()
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(sorted(self.successResultOf(found)), [("192.168.7.3", 7), ("192.168.7.3", 8)])

    def test_reply_is_used_only_if_its_port_is_valid(self) -> None:
        for number, port in enumerate((0, 1, 65_535, 65_536), 3):
            self.peer(number, port=port)
        found = self.peer(2).find()
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(sorted(port for _, port in self.successResultOf(found)), [1, 65_535])

    def test_peer_finds_others_when_another_program_holds_the_discovery_port(self) -> None:
        self.peer(3)
        machine = Machine(self.air, "192.168.7.2")
        listen = machine.listenMulticast

        def refuse(port: int, protocol: Any, listenMultiple: bool = False) -> Socket:
            if port:
                raise CannotListenError("", port, OSError("taken"))
            return listen(port, protocol)

        machine.listenMulticast = refuse  # type: ignore[method-assign]
        one = LanDiscovery(machine, lambda: (KEY,), 7)
        one.set_hosts(["192.168.7.2"])
        found = one.find()
        self.air.clock.pump([POLL_INTERVAL, POLL_INTERVAL])
        self.assertEqual(self.successResultOf(found), [("192.168.7.3", 7)])
        one.stop()

    def test_firewalls_that_open_only_the_discovery_port_allow_discovery(self) -> None:
        """Replies pass the firewall, also to a peer that shares the port with a peer of another network."""
        self.air.firewalled = True
        self.peer(2, OTHER, port=8)
        self.peer(3)
        found = self.peer(2).find()
        self.air.clock.pump([POLL_INTERVAL, POLL_INTERVAL])
        self.assertEqual(self.successResultOf(found), [("192.168.7.3", 7)])

    def test_peer_that_replies_only_by_unicast_is_found_from_a_shared_machine(self) -> None:
        """Version 1.1.0 replies to the query's source port, which another local peer may share."""

        class Released:
            transport: Any

            def datagramReceived(self, data: bytes, address: tuple[str, int]) -> None:
                nonce = json.loads(data)[0]
                if isinstance(nonce, str):
                    self.transport.write(json.dumps([7, discovery_mac(KEY, "here", nonce, "7")]).encode(), address)

        Machine(self.air, "192.168.7.3").listenMulticast(PORT, Released()).joinGroup(DISCOVERY_GROUP, "")
        self.peer(2, OTHER, port=8)
        found = self.peer(2).find()
        self.air.clock.pump([POLL_INTERVAL, POLL_INTERVAL])
        self.assertEqual(self.successResultOf(found), [("192.168.7.3", 7)])

    def test_lost_membership_is_renewed_without_an_address_change(self) -> None:
        """A peer is found again after its interface was recreated with the same address."""
        self.peer(3)
        self.air.sockets[0].groups.clear()
        self.air.clock.advance(RECONCILE_INTERVAL)
        found = self.peer(2).find()
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(self.successResultOf(found), [("192.168.7.3", 7)])

    def test_discovery_port_is_opened_once_it_is_free(self) -> None:
        """A peer becomes discoverable when the program that held the port has ended."""
        machine = Machine(self.air, "192.168.7.3")

        def refuse(port: int, protocol: Any, listenMultiple: bool = False) -> Socket:
            raise CannotListenError("", port, OSError("taken"))

        machine.listenMulticast = refuse  # type: ignore[method-assign]
        events = logged(self)
        LanDiscovery(machine, lambda: (KEY,), 7).set_hosts([machine.host])
        self.air.clock.advance(RECONCILE_INTERVAL)
        self.assertEqual(sum(f"Cannot open UDP port {PORT}" in text for text in texts(events)), 1)
        del machine.listenMulticast
        self.air.clock.advance(RECONCILE_INTERVAL)
        found = self.peer(2).find()
        self.air.clock.pump([POLL_INTERVAL] * MAX_POLLS)
        self.assertEqual(self.successResultOf(found), [("192.168.7.3", 7)])

    def test_stop_ends_a_pending_query_without_delay(self) -> None:
        peer = self.peer(2)
        found = peer.find()
        peer.stop()
        self.air.clock.advance(0)
        self.assertEqual((self.successResultOf(found), self.air.clock.getDelayedCalls()), ([], []))

    def test_stop_leaves_no_timer_or_socket(self) -> None:
        """A stopped peer does not keep the reactor busy."""
        self.peer(2).stop()
        self.assertEqual((self.air.clock.getDelayedCalls(), self.air.sockets), ([], []))
