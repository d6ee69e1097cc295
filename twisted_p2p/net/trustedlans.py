"""Remembers on which LANs a peer of an open network accepts unknown peers, so that a roaming laptop stays apart."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Sequence

import attrs

from twisted_p2p.core.ipaddressranges import parse_ip_address
from twisted_p2p.net.lanfingerprint import Lan
from twisted_p2p.store.networkstatefile import NetworkStateFile

CACHE_SECONDS = 5.0
"""How long a listing of the attached LANs is reused. It may block for 0.15 s, and any connection can trigger it."""
MAX_LANS = 64


def is_same_lan(trusted: Lan, attached: Lan) -> bool:
    """Compare by the gateway's MAC address if it is known, because most routers use one of a few subnets."""
    if trusted.gateway_mac:
        return (trusted.gateway, trusted.gateway_mac) == (attached.gateway, attached.gateway_mac)
    return (trusted.subnet, trusted.gateway) == (attached.subnet, attached.gateway)


class TrustedLans:
    """The LANs to which the machine was attached when the peer first met another peer, and those the user has added.

    Args:
        list_lans: Returns the LANs to which the machine is attached.
        seconds: Returns monotonic time.
    """

    def __init__(
        self, file: NetworkStateFile, list_lans: Callable[[], Sequence[Lan]], seconds: Callable[[], float]
    ) -> None:
        self._file, self._list_lans, self._seconds = file, list_lans, seconds
        self._cached: Sequence[Lan] = ()
        self._cached_until = float("-inf")

    def invalidate(self) -> None:
        """Drop the cached listing, because the machine's addresses have changed."""
        self._cached_until = float("-inf")

    def _attached(self) -> Sequence[Lan]:
        if self._seconds() >= self._cached_until:
            self._cached, self._cached_until = self._list_lans(), self._seconds() + CACHE_SECONDS
        return self._cached

    def _is_trusted(self, lan: Lan) -> bool:
        return any(is_same_lan(Lan(*trusted), lan) for trusted in self._file.state.lans)

    def trust_attached(self) -> None:
        """Trust the LANs to which the machine is attached now."""
        added = [attrs.astuple(lan) for lan in self._attached() if not self._is_trusted(lan)]
        self._file.update(lans=(*self._file.state.lans, *added)[-MAX_LANS:])

    def trust_first(self, host: str = "") -> None:
        """Trust the attached LANs unless some are trusted already. Called whenever a link opens.

        A link between two programs of an offline machine does not count, even if the machine has a container bridge.

        Args:
            host: The other end of the link, if it is another machine.
        """
        if not self._file.state.lans and (self.containing(host) or any(lan.gateway for lan in self._attached())):
            self.trust_attached()

    def complete(self) -> None:
        """Add the MAC address of each trusted gateway that was unresolved, so that similar LANs no longer match."""
        trusted = [Lan(*lan) for lan in self._file.state.lans]
        if any(lan.gateway and not lan.gateway_mac for lan in trusted):
            found = (next((now for now in self._attached() if is_same_lan(lan, now)), lan) for lan in trusted)
            self._file.update(lans=tuple(map(attrs.astuple, found)))

    def containing(self, host: str) -> list[Lan]:
        """Return the attached LANs whose subnet contains the host."""
        address = parse_ip_address(host)
        return [lan for lan in self._attached() if address is not None and address in ipaddress.ip_network(lan.subnet)]

    def is_foreign(self, host: str) -> bool:
        """Return whether the host is on an attached LAN that is not trusted.

        A host behind a router is never foreign: LAN discovery does not reach it, so a user has configured the link.
        """
        lans = self.containing(host) if self._file.state.lans else []
        if not lans or any(map(self._is_trusted, lans)):
            return False
        # While the trusted router is in reach, a new LAN without a gateway is a VPN, a container bridge or a cable.
        has_not_moved = any(lan.gateway_mac and self._is_trusted(lan) for lan in self._attached())
        return not has_not_moved or any(lan.gateway for lan in lans)
