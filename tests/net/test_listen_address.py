"""Tests for a peer's listening port: its address families, and the workarounds for each platform."""

import errno
import os
import socket
from typing import Any

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import EventLoggingObserver, MemoryReactor
from twisted.logger import LogLevel, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import CannotListen
from twisted_p2p.net import listen_address
from twisted_p2p.net.discovery import PeerDiscovery
from twisted_p2p.net.listen_address import ConnectionLimitFactory, ExclusivePort, ListenAddress
from twisted_p2p.settings import Settings
from twisted_p2p.system import machine

IPV4, IPV6, ALL_IPV4 = "192.0.2.7", "2001:db8::7", "0.0.0.0"


class FakePort:
    def __init__(self, ports: list[tuple[str, int]], host: str, number: int) -> None:
        self._ports, self._address = ports, (host, number)
        ports.append(self._address)

    def getHost(self) -> IPv4Address | IPv6Address:
        return (IPv6Address if ":" in self._address[0] else IPv4Address)("TCP", *self._address)

    def stopListening(self) -> None:
        self._ports.remove(self._address)


class PortReactor(Clock):
    """Records the open ports, and fails attempts to open an IPv6 port with each of `ipv6_errors`."""

    def __init__(self, ipv6_errors: list[int]) -> None:
        super().__init__()
        self.ports, self._errors, self._free = list[tuple[str, int]](), ipv6_errors, iter(range(40_000, 50_000))

    def listenTCP(self, port: int, factory: Factory, backlog: int, interface: str) -> FakePort:
        if ":" in interface and self._errors:
            code = self._errors.pop()
            raise CannotListenError(interface, port, OSError(code, os.strerror(code)))
        return FakePort(self.ports, interface, port or next(self._free))


class AddressFamilyTests(SynchronousTestCase):
    """A peer listens in the family of the address that it advertises."""

    def open(self, *ipv6_errors: int, **settings: Any) -> ListenAddress:
        self.reactor = PortReactor([*ipv6_errors])
        self.events = EventLoggingObserver.createWithCleanup(self, globalLogPublisher)
        discovery = self.discovery = PeerDiscovery(find_own=lambda: [IPV4], find_lans=list)
        address = ListenAddress(self.reactor, self.reactor, Settings(**settings), discovery, list, lambda: None)
        address.open(Factory())
        return address

    def warnings(self) -> list[str]:
        return [formatEvent(event) for event in self.events if event["log_level"] is LogLevel.warn]

    def test_wildcard_with_an_advertised_ipv6_address_opens_and_closes_both_families(self) -> None:
        for settings in ({"interface": ALL_IPV4}, {"interface": ""}, {"lan": True}, {"interface": "::"}):
            address = self.open(advertise=IPV6, **settings)
            self.assertEqual(self.reactor.ports, [(ALL_IPV4, 40_000), ("::", 40_000)], settings)
            self.assertEqual((address.address, self.warnings()), ((IPV6, 40_000), []))
            self.successResultOf(address.close())
            self.assertEqual(self.reactor.ports, [])

    def test_lan_peer_on_all_addresses_of_both_families_advertises_its_ipv4_address(self) -> None:
        address = self.open(interface="::", lan=True)
        self.assertEqual(self.reactor.ports, [(ALL_IPV4, 40_000), ("::", 40_000)])
        self.assertEqual((address.address, address.lan_addresses()), ((IPV4, 40_000), [(IPV4, 40_000)]))

    def test_ipv4_peer_is_not_exposed_on_ipv6(self) -> None:
        for advertise in (None, IPV4, "peer.example"):
            self.open(lan=True, advertise=advertise, port=7)
            self.assertEqual(self.reactor.ports, [(ALL_IPV4, 7)])

    def test_port_that_is_taken_in_ipv6_is_skipped_or_refused(self) -> None:
        self.open(errno.EADDRINUSE, lan=True, advertise=IPV6)
        self.assertEqual(self.reactor.ports, [(ALL_IPV4, 40_001), ("::", 40_001)])
        error = self.assertRaises(CannotListen, self.open, errno.EADDRINUSE, lan=True, advertise=IPV6, port=7)
        self.assertIn("Cannot listen on :: port 7", str(error))
        self.assertEqual(self.reactor.ports, [])

    def test_programs_on_this_machine_are_given_an_address_that_stays_valid(self) -> None:
        for settings, host in ({"lan": True}, "127.0.0.1"), ({"interface": IPV4}, IPV4):
            address, registered = self.open(port=7, **settings), list[Any]()
            self.discovery.register = lambda network, keys, where, registered=registered: registered.append(where)
            self.discovery.start_lan_discovery = lambda reactor, port: None
            address.advertise("p2p", tuple)
            self.assertEqual(registered, [(host, 7)])

    def test_error_advises_according_to_its_cause(self) -> None:
        for code, advice in (errno.EACCES, machine.PORT_DENIED_HINT), (errno.EADDRNOTAVAIL, "Choose an interface"):
            self.assertIn(advice, str(self.assertRaises(CannotListen, self.open, code, interface=IPV6, port=7)))

    def test_error_for_a_public_address_gives_the_advertise_option(self) -> None:
        error = self.assertRaises(CannotListen, self.open, errno.EADDRNOTAVAIL, interface="2001:db8::7", port=7)
        self.assertIn(f"--interface 0.0.0.0 --advertise {machine.quoted('[2001:db8::7]:7')}.", str(error))

    def test_error_for_an_unknown_interface_lists_the_interfaces(self) -> None:
        class Reactor:
            def listenTCP(self, port: int, factory: Factory, backlog: int, interface: str) -> None:
                raise CannotListenError(interface, port, socket.gaierror(-3, "Temporary failure in name resolution"))

        self.patch(listen_address, "list_interfaces", lambda: {"wlan0": [], "lo": []})
        self.assertEqual(
            str(self.assertRaises(CannotListen, listen_address.listen, Reactor(), 7, "eth0", Factory())),
            "Cannot listen on eth0 port 7: No interface or host has that name. "
            "Give an IP address, or an interface: lo, wlan0.",
        )

    def test_machine_without_ipv6_listens_on_ipv4_with_a_warning(self) -> None:
        self.open(errno.EAFNOSUPPORT, lan=True, advertise=IPV6, port=7)
        self.assertEqual(self.reactor.ports, [(ALL_IPV4, 7)])
        [warning] = self.warnings()
        self.assertIn("IPv6 is disabled", warning)

    def test_advertised_address_of_the_other_family_causes_a_warning(self) -> None:
        for interface, advertise in ((IPV4, IPV6), (IPV6, IPV4)):
            self.open(interface=interface, advertise=advertise)
            [warning] = self.warnings()
            self.assertIn(f"{advertise}, but listens only on {interface}", warning)


class ConnectionLimitTests(SynchronousTestCase):
    """New connections on a reactor with a socket limit."""

    def test_connection_beyond_the_limit_is_refused_until_another_closes(self) -> None:
        reactor, here = MemoryReactor(), IPv4Address("TCP", "127.0.0.1", 1)
        factory = ConnectionLimitFactory(Factory.forProtocol(Protocol), reactor, max_connections=2)
        readers = [object(), object()]
        for reader in readers:
            self.assertIsInstance(factory.buildProtocol(here), Protocol)
            reactor.addReader(reader)
        self.assertIsNone(factory.buildProtocol(here))
        reactor.removeReader(readers[0])
        self.assertIsInstance(factory.buildProtocol(here), Protocol)
        self.patch(listen_address, "pausable_sockets", {readers[1]})
        self.assertIsInstance(factory.buildProtocol(here), Protocol)
        listen_address.pausable_sockets.add(readers[0])
        self.assertIsNone(factory.buildProtocol(here))


class ExclusivePortTests(SynchronousTestCase):
    """A port that only one program can bind."""

    def test_new_socket_is_claimed_before_it_is_bound(self) -> None:
        claimed: list[socket.socket] = []
        self.patch(machine, "claim_port", claimed.append)
        with ExclusivePort(0, Factory.forProtocol(Protocol)).createInternetSocket() as made:
            self.assertEqual(claimed, [made])
