"""Lists the IPv4 addresses of this machine's network interfaces. It sends no packets."""

from __future__ import annotations

import contextlib
import enum
import re
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Interface
from typing import Any

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.system.nettables import Route, read_routes

DISCARD_PORT = 9
_TUNNEL_NAMES = re.compile(r"u?tun|tap|wg|ppp|ipsec|zt|tailscale|nordlynx|.*(vpn|wireguard|zerotier|wintun)", re.I)
_BRIDGE_NAMES = re.compile(
    r"docker|br[-\d]|bridge|virbr|veth|lx[cd]|incus|podman|cni|flannel|cali|kube|dummy|vmnet|vmware|vbox|virtualbox",
    re.I,
)


class InterfaceKind(enum.IntEnum):
    """The kind of an interface, guessed from its name and flags. Peers most likely reach the lowest value."""

    PHYSICAL = 0
    TUNNEL = 1
    BRIDGE = 2
    """For containers or virtual machines."""


@attrs.frozen
class InterfaceAddress:
    """One IPv4 address of an interface, with its prefix length."""

    interface: str
    address: IPv4Interface
    kind: InterfaceKind = InterfaceKind.PHYSICAL

    @property
    def host(self) -> str:
        """The address without the prefix length."""
        return str(self.address.ip)


def source_address(destination: str) -> str:
    """Return the source address that the routing table selects for an IPv4 address, or "" if there is no route."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        # Connecting a datagram socket only looks up the route (RFC 1122, 3.3.4.3).
        probe.connect((destination, DISCARD_PORT))
        return str(probe.getsockname()[0])
    return ""


def interface_addresses() -> list[InterfaceAddress]:
    """Return the usable addresses of all interfaces that are up: physical ones first, then tunnels, then bridges."""
    # Only peers that are reachable on the LAN need psutil, and importing it takes 20 ms.
    import psutil

    try:
        addresses = psutil.net_if_addrs()
    except (OSError, RuntimeError):
        # On Linux the listing needs AF_NETLINK, which a sandbox such as RestrictAddressFamilies may forbid.
        return addresses_from_routes(read_routes())
    try:
        states = psutil.net_if_stats()
    except (OSError, RuntimeError):
        # One driver that rejects the query for its speed fails the call for all interfaces.
        states = {}
    return addresses_from_listing(addresses, states)


def addresses_from_listing(addresses: Mapping[str, Sequence[Any]], states: Mapping[str, Any]) -> list[InterfaceAddress]:
    """Convert the results of psutil's `net_if_addrs` and `net_if_stats`. An interface without a state counts as up."""
    found = []
    for label, entries in addresses.items():
        # Linux lists an address with a label, such as eth0:1, separately from its interface.
        name = label if label in states else re.sub(r"^(\S+):\S+$", r"\1", label)
        state = states.get(name)
        if state is not None and not state.isup:
            continue
        kind = _guess_kind(name, state.flags if state else "")
        for entry in entries:
            if entry.family == socket.AF_INET:
                prefix = int(IPv4Address(entry.netmask)).bit_count() if entry.netmask else 32
                found.append(InterfaceAddress(name, IPv4Interface((entry.address, prefix)), kind))
    return _usable(found)


def addresses_from_routes(
    routes: Iterable[Route], source_of: Callable[[str], str] = source_address
) -> list[InterfaceAddress]:
    """Derive the addresses from the on-link routes. This misses additional addresses within one subnet."""
    found = []
    for route in routes:
        if route.gateway or not route.prefix:
            continue
        subnet = IPv4Interface((route.destination, route.prefix)).network
        if not subnet.is_multicast and (host := source_of(str(subnet[min(1, subnet.num_addresses - 1)]))):
            address = IPv4Interface((host, route.prefix))
            if address.network == subnet:
                found.append(InterfaceAddress(route.interface, address, _guess_kind(route.interface, "")))
    return _usable(found)


def _guess_kind(name: str, flags: str) -> InterfaceKind:
    if "pointopoint" in flags or _TUNNEL_NAMES.match(name):
        return InterfaceKind.TUNNEL
    return InterfaceKind.BRIDGE if "loopback" in flags or _BRIDGE_NAMES.match(name) else InterfaceKind.PHYSICAL


def _usable(found: Iterable[InterfaceAddress]) -> list[InterfaceAddress]:
    usable = (
        each for each in dict.fromkeys(found) if not (each.address.ip.is_loopback or each.address.ip.is_unspecified)
    )
    return sorted(usable, key=lambda each: (each.kind, each.address.ip.is_link_local))
