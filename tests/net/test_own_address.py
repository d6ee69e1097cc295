"""Tests for listing this machine's IPv4 addresses, and for tracking them as a laptop moves between networks."""

import socket
from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.net.memory import Net, NullDiscovery
from twisted_p2p.core.actions import Kind
from twisted_p2p.net.own_address import (
    CHECK_INTERVAL,
    OFFLINE_ADDRESS,
    AddressMonitor,
    addresses_from_listing,
    addresses_from_routes,
)
from twisted_p2p.net.service import PeerService
from twisted_p2p.settings import Settings
from twisted_p2p.system.net_tables import Route

HOME, VPN, CAFE = "192.168.7.2", "10.8.0.6", "172.20.1.9"

UP = SimpleNamespace(isup=True, flags="up,broadcast,running")
DOWN = SimpleNamespace(isup=False, flags="up,broadcast")


class Connection:
    """The transport of a connection between two hosts."""

    def __init__(self, own: str, peer: str) -> None:
        self.hosts, self.aborted = (own, peer), False

    def getHost(self) -> Any:
        return self._end(0)

    def getPeer(self) -> Any:
        return self._end(1)

    def _end(self, number: int) -> Any:
        return type("Address", (), {"host": self.hosts[number]})

    def abortConnection(self) -> None:
        self.aborted = True


class AddressMonitorTests(SynchronousTestCase):
    """`AddressMonitor`, on a machine whose addresses the test sets."""

    def setUp(self) -> None:
        """Start without a network."""
        self.clock, self.moves = Clock(), list[str]()
        self.here, self.links = list[str](), list[Connection]()
        self.unlisted = list[str]()
        self.own = AddressMonitor(
            self.clock, lambda: self.links, self.moved, lambda: [*self.here], lambda host: host in self.unlisted
        )
        self.own.start()

    def moved(self) -> None:
        """Record an address change."""
        self.moves.append(self.own.host)

    def pass_time(self, *here: str) -> str:
        """Set the machine's addresses, wait for the next check, and return the advertised address."""
        self.here = [*here]
        self.clock.advance(CHECK_INTERVAL)
        return self.own.host

    def test_each_address_change_is_followed_and_reported_once(self) -> None:
        self.assertEqual(self.own.host, OFFLINE_ADDRESS)
        self.assertEqual([self.pass_time(HOME), self.pass_time(HOME), self.pass_time()], [HOME, HOME, OFFLINE_ADDRESS])
        self.assertEqual(self.pass_time(CAFE), CAFE)
        self.assertEqual(self.moves, [HOME, OFFLINE_ADDRESS, CAFE])

    def test_address_used_by_remote_connections_is_chosen_and_kept(self) -> None:
        self.assertEqual(self.pass_time(VPN, HOME), VPN)
        self.links = [Connection(HOME, "192.168.7.3"), Connection(VPN, VPN), Connection("127.0.0.1", "127.0.0.1")]
        self.assertEqual(self.pass_time(VPN, HOME), HOME)
        self.links += [Connection(VPN, "10.8.0.1"), Connection(VPN, "10.8.0.2"), Connection("::1", "::1")]
        self.assertEqual(self.pass_time(VPN, HOME), HOME)
        self.assertFalse(any(link.aborted for link in self.links))

    def test_connections_from_a_removed_address_are_aborted(self) -> None:
        self.pass_time(HOME)
        self.links = [Connection(HOME, "192.168.7.3"), Connection("127.0.0.1", "127.0.0.1")]
        self.assertEqual(self.pass_time(CAFE), CAFE)
        self.assertEqual([link.aborted for link in self.links], [True, False])

    def test_connection_from_unlisted_but_assigned_address_stays_up(self) -> None:
        """A connection to a floating IP that the listing misses is aborted only when the machine loses the address."""
        self.links, self.unlisted = [Connection(CAFE, "172.20.1.1")], [CAFE]
        self.pass_time(HOME)
        self.assertFalse(self.links[0].aborted)
        self.unlisted = []
        self.pass_time(HOME)
        self.assertTrue(self.links[0].aborted)

    def test_empty_listing_keeps_an_address_that_is_still_assigned(self) -> None:
        """A cable that is unplugged for a moment does not make the peer announce 127.0.0.1."""
        self.unlisted = [HOME]
        self.assertEqual([self.pass_time(HOME), self.pass_time()], [HOME, HOME])
        self.assertEqual(self.moves, [HOME])

    def test_stop_cancels_the_timer(self) -> None:
        self.own.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])


class ServiceAddressChangeTests(SynchronousTestCase):
    """A peer that is reachable on the LAN."""

    def test_new_address_is_announced_to_other_peers(self) -> None:
        net, here = Net(), [HOME]
        one = PeerService(net.reactor, Settings(lan=True, plaintext=True, port=5050), surroundings=NullDiscovery(here))
        self.assertEqual(one.settings.interface, "0.0.0.0")
        one.start()
        one.join([], genesis=True)
        self.assertEqual(one.address, (HOME, 5050))
        two = net.service(5051)
        two.start()
        two.join([("127.0.0.1", 5050)])
        net.run(5.0)
        here[:], events = [CAFE], logged(self)
        net.run(2 * CHECK_INTERVAL)
        self.assertIn(f"This peer's advertised address is now {CAFE}.", texts(events))
        self.assertEqual(one.address, (CAFE, 5050))
        told = [
            each for each in net.events[two] if getattr(each, "kind", None) is Kind.JOINED and each.peer == one.peer
        ]
        self.assertEqual([each.ip_addr for each in told], [HOME, CAFE])
        left = one.leave()
        net.run(10.0)
        self.successResultOf(left)


def listed(addresses: dict[str, list[str]], **states: Any) -> list[tuple[str, str]]:
    """Return the interface and CIDR address of each result, for addresses in subnets of 24 bits."""
    entries = {
        name: [SimpleNamespace(family=socket.AF_INET6, address="fe80::1", netmask=None)]
        + [SimpleNamespace(family=socket.AF_INET, address=host, netmask="255.255.255.0") for host in hosts]
        for name, hosts in addresses.items()
    }
    return [(each.interface, str(each.address)) for each in addresses_from_listing(entries, states)]


class ListingTests(SynchronousTestCase):
    """`addresses_from_listing`."""

    def test_all_addresses_of_an_interface_are_listed(self) -> None:
        """Secondary and labelled addresses are listed under their interface; loopback addresses are not."""
        found = listed({"lo": ["127.0.0.1"], "eth0": ["10.0.0.2", "10.0.1.2"], "eth0:1": ["10.0.2.2"]}, eth0=UP)
        self.assertEqual(found, [("eth0", f"10.0.{number}.2/24") for number in range(3)])

    def test_interface_without_carrier_is_omitted(self) -> None:
        """An unplugged interface is not announced, with or without a label. One of unknown state is."""
        found = listed({"eth0": ["10.0.0.2"], "eth0:1": ["10.0.1.2"], "eth1": ["10.0.2.2"]}, eth0=DOWN)
        self.assertEqual(found, [("eth1", "10.0.2.2/24")])

    def test_physical_interfaces_precede_tunnels_and_bridges(self) -> None:
        """The addresses that other machines most likely reach come first."""
        hosts = {"docker0": "172.17.0.1", "office": "10.8.0.2", "eth0": "169.254.1.1", "Wi-Fi": "192.168.7.2"}
        tunnel = SimpleNamespace(isup=True, flags="up,pointopoint,running")
        found = listed({name: [host] for name, host in hosts.items()}, office=tunnel)
        self.assertEqual([name for name, _ in found], ["Wi-Fi", "eth0", "office", "docker0"])


class RouteFallbackTests(SynchronousTestCase):
    """`addresses_from_routes`, for sandboxes that forbid the listing."""

    def test_each_attached_subnet_yields_its_source_address(self) -> None:
        """A machine without a default route finds its addresses. Routes to other subnets add none."""
        routes = [
            Route("eth0", "192.168.7.0", 24, ""),
            Route("eth0", "10.1.0.0", 16, ""),
            Route("eth0", "10.9.0.0", 16, "192.168.7.1"),
            Route("eth0", "169.254.0.0", 16, ""),
            Route("eth1", "10.2.0.0", 16, ""),
        ]
        sources = {"192.168.7.1": "192.168.7.2", "10.1.0.1": "10.1.0.2", "169.254.0.1": "192.168.7.2", "10.2.0.1": ""}
        found = addresses_from_routes(routes, sources.__getitem__)
        self.assertEqual([str(each.address) for each in found], ["192.168.7.2/24", "10.1.0.2/16"])
