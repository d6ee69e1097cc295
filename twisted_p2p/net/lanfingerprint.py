"""Identifies the LANs to which this machine is attached, by subnet and by the gateway's IP and MAC address."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.net.netinterfaces import DISCARD_PORT, InterfaceAddress, InterfaceKind, interface_addresses
from twisted_p2p.system.nettables import ArpTable, Route, read_arp_table, read_routes

ARP_WAITS = (0.005, 0.03, 0.115)
"""Seconds to wait before each new reading of the ARP table. Ethernet needs the first; Wi-Fi may need all."""


@attrs.frozen
class Lan:
    """One IPv4 subnet of a network interface.

    Attributes:
        subnet: The subnet in CIDR notation, such as 192.168.1.0/24.
        gateway: The IPv4 address of the interface's default gateway; "" if it has none.
        gateway_mac: The gateway's MAC address, such as 0a:1b:2c:3d:4e:5f; "" if there is none or it is unresolved.
    """

    subnet: str
    gateway: str
    gateway_mac: str


def _trigger_arp(source: str, gateway: str) -> None:
    """Send an empty datagram to the gateway's discard port, so that the system resolves its MAC address."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.setblocking(False)
        probe.bind((source, 0))
        probe.sendto(b"", (gateway, DISCARD_PORT))


def attached_lans(
    list_addresses: Callable[[], Sequence[InterfaceAddress]] = interface_addresses,
    list_routes: Callable[[], Sequence[Route]] = read_routes,
    read_arp: Callable[[], ArpTable] = read_arp_table,
    trigger_arp: Callable[[str, str], object] = _trigger_arp,
    sleep: Callable[[float], object] = time.sleep,
) -> list[Lan]:
    """Return one `Lan` for each IPv4 subnet of each interface that is up, except loopback. Never raises.

    Physical interfaces come first. If a gateway is missing from the ARP table, this sends one empty datagram to it and
    blocks for up to 0.15 s. On macOS it runs `netstat` and `arp`, so callers should cache the result.
    """
    routes = list_routes()
    gateways = {address: _gateway_of(address, routes) for address in list_addresses()}
    macs = read_arp() if any(gateways.values()) else {}
    unresolved = {
        (address.interface, gateway): address.host
        for address, gateway in reversed(gateways.items())
        if gateway and address.kind is not InterfaceKind.TUNNEL and (address.interface, gateway) not in macs
    }
    for (_, gateway), source in unresolved.items():
        trigger_arp(source, gateway)
    for seconds in ARP_WAITS:
        if unresolved.keys() <= macs.keys():
            break
        sleep(seconds)
        macs = macs | read_arp()
    lans = (
        Lan(str(address.address.network), gateway, macs.get((address.interface, gateway), ""))
        for address, gateway in gateways.items()
    )
    return list(dict.fromkeys(lans))


def _gateway_of(address: InterfaceAddress, routes: Sequence[Route]) -> str:
    """Return the gateway of the address's interface, preferably one in the address's subnet.

    Some VPN clients delete the default route of the physical interface. They keep a host route to the VPN server
    through the same gateway, so host routes are the second choice.
    """
    candidates = [
        route for route in routes if route.interface == address.interface and route.gateway and route.prefix in (0, 32)
    ]
    candidates.sort(key=lambda route: (route.prefix, IPv4Address(route.gateway) not in address.address.network))
    return candidates[0].gateway if candidates else ""
