"""Parsing the routing and ARP tables."""

import socket
import sys

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.system.net_tables import Route, parse_bsd_arp, parse_bsd_routes, parse_linux_arp, parse_linux_routes


def linux_route(interface: str, destination: str, gateway: str, metric: int, mask: str) -> str:
    """Return a line of /proc/net/route."""
    numbers = [f"{int.from_bytes(socket.inet_aton(each), sys.byteorder):08X}" for each in (destination, gateway, mask)]
    return f"{interface}\t{numbers[0]}\t{numbers[1]}\t0003\t0\t0\t{metric}\t{numbers[2]}\t0\t0\t0\n"


class LinuxTests(SynchronousTestCase):
    """The files in /proc/net."""

    def test_routes_are_sorted_by_metric(self) -> None:
        """The preferred default route comes first, and blackhole routes are skipped."""
        text = (
            "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n"
            + linux_route("wlan0", "0.0.0.0", "192.168.7.1", 600, "0.0.0.0")
            + linux_route("eth0", "0.0.0.0", "10.0.0.1", 100, "0.0.0.0")
            + linux_route("*", "10.5.0.0", "0.0.0.0", 0, "255.255.0.0")
            + linux_route("wlan0", "192.168.7.0", "0.0.0.0", 600, "255.255.255.0")
        )
        expected = [
            Route("eth0", "0.0.0.0", 0, "10.0.0.1"),
            Route("wlan0", "0.0.0.0", 0, "192.168.7.1"),
            Route("wlan0", "192.168.7.0", 24, ""),
        ]
        self.assertEqual(parse_linux_routes(text), expected)

    def test_failed_arp_entry_is_skipped(self) -> None:
        """The MAC address of a gateway that no longer replies does not identify the LAN."""
        text = (
            "IP address       HW type     Flags       HW address            Mask     Device\n"
            "192.168.7.1      0x1         0x2         0a:00:00:00:00:01     *        wlan0\n"
            "10.0.0.1         0x1         0x0         0a:00:00:00:00:02     *        eth0\n"
        )
        self.assertEqual(parse_linux_arp(text), {("wlan0", "192.168.7.1"): "0a:00:00:00:00:01"})


class BsdTests(SynchronousTestCase):
    """The output of netstat and arp on macOS."""

    def test_gateway_routes_are_found_in_both_column_layouts(self) -> None:
        """Default and host routes with a gateway are returned, also behind the default route of a VPN."""
        text = (
            "Routing tables\n\nInternet:\nDestination Gateway Flags {0} Netif Expire\n"
            "default link#18 UCSg {1} utun3\n"
            "default 192.168.7.1 UGScIg {1} en0\n"
            "127.0.0.1 127.0.0.1 UH {1} lo0\n"
            "192.168.7.1 a:0:0:0:0:1 UHLWIir {1} en0 1195\n"
            "203.0.113.9/32 192.168.7.1 UGSc {1} en0\n"
        )
        expected = [Route("en0", "0.0.0.0", 0, "192.168.7.1"), Route("en0", "203.0.113.9", 32, "192.168.7.1")]
        self.assertEqual(parse_bsd_routes(text.format("", "")), expected)
        self.assertEqual(parse_bsd_routes(text.format("Refs Use", "4 0")), expected)

    def test_mac_addresses_are_padded(self) -> None:
        """A MAC address has the same spelling as on other systems, and incomplete entries are skipped."""
        text = (
            "? (192.168.7.1) at a:0:0:b0:0:1 on en0 ifscope [ethernet]\n"
            "? (192.168.7.5) at (incomplete) on en0 ifscope [ethernet]\n"
        )
        self.assertEqual(parse_bsd_arp(text), {("en0", "192.168.7.1"): "0a:00:00:b0:00:01"})
