"""Identifying the attached LANs."""

from ipaddress import IPv4Interface

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.net.discovery import Lan, attached_lans
from twisted_p2p.net.own_address import InterfaceAddress, InterfaceKind
from twisted_p2p.system.net_tables import ArpTable, Route

GATEWAY, MAC = "192.168.7.1", "0a:00:00:00:00:01"
HOME = Lan("192.168.7.0/24", GATEWAY, MAC)


def address(interface: str, cidr: str, kind: InterfaceKind = InterfaceKind.PHYSICAL) -> InterfaceAddress:
    """Return an address of an interface."""
    return InterfaceAddress(interface, IPv4Interface(cidr), kind)


def default(interface: str, gateway: str) -> Route:
    """Return a default route."""
    return Route(interface, "0.0.0.0", 0, gateway)


class AttachedLansTests(SynchronousTestCase):
    """`attached_lans`, with tables that the test sets."""

    def setUp(self) -> None:
        """A laptop on Wi-Fi."""
        self.addresses, self.routes = [address("wlan0", "192.168.7.2/24")], [default("wlan0", GATEWAY)]
        self.arp: ArpTable = {("wlan0", GATEWAY): MAC}
        self.arp_replies: ArpTable = {}
        self.probed, self.waited = list[str](), 0.0

    def lans(self) -> list[Lan]:
        """Call `attached_lans`."""

        def sleep(seconds: float) -> None:
            self.waited += seconds
            self.arp |= self.arp_replies

        return attached_lans(
            lambda: self.addresses, lambda: self.routes, self.arp.copy, lambda _, host: self.probed.append(host), sleep
        )

    def test_vpn_does_not_hide_the_physical_gateway(self) -> None:
        """Each interface reports its own gateway, and a tunnel causes no ARP probe."""
        self.addresses.append(address("tun0", "10.8.0.2/24", InterfaceKind.TUNNEL))
        self.routes.insert(0, default("tun0", "10.8.0.1"))
        self.assertEqual(self.lans(), [HOME, Lan("10.8.0.0/24", "10.8.0.1", "")])
        self.assertEqual((self.probed, self.waited), ([], 0))

    def test_host_route_names_the_gateway_if_a_vpn_deleted_the_default_route(self) -> None:
        """The LAN has the same identity with and without the VPN."""
        self.routes = [default("tun0", ""), Route("wlan0", "203.0.113.9", 32, GATEWAY)]
        self.assertEqual(self.lans(), [HOME])

    def test_two_addresses_in_a_subnet_without_gateway_are_one_lan(self) -> None:
        """Boards on a switch are identified by the subnet alone."""
        self.addresses.append(address("wlan0", "192.168.7.3/24"))
        self.routes = []
        self.assertEqual(self.lans(), [Lan("192.168.7.0/24", "", "")])

    def test_equal_gateway_addresses_on_two_interfaces_keep_their_macs(self) -> None:
        """Two routers with the same factory settings are two LANs."""
        self.addresses.append(address("eth0", "192.168.7.9/24"))
        self.routes.append(default("eth0", GATEWAY))
        self.arp["eth0", GATEWAY] = "0a:00:00:00:00:02"
        self.assertEqual(self.lans(), [HOME, Lan(HOME.subnet, GATEWAY, "0a:00:00:00:00:02")])

    def test_missing_arp_entry_is_resolved(self) -> None:
        """Right after boot, one datagram fills the ARP table."""
        self.arp, self.arp_replies = {}, self.arp
        self.assertEqual(self.lans(), [HOME])
        self.assertEqual(self.probed, [GATEWAY])

    def test_unreachable_gateway_has_no_mac_after_a_bounded_wait(self) -> None:
        """A router that is switched off delays the caller by less than 0.2 s."""
        self.arp = {}
        self.assertEqual(self.lans(), [Lan(HOME.subnet, GATEWAY, "")])
        self.assertLess(self.waited, 0.2)
