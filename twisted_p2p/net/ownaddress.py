"""Determines the address at which other hosts on the LAN reach this machine. It sends no packets."""

from __future__ import annotations

import contextlib
import errno
import functools
import socket
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.interfaces import IDelayedCall

from twisted_p2p.core.ipaddressranges import is_this_machine
from twisted_p2p.net.netinterfaces import DISCARD_PORT, interface_addresses, source_address

OFFLINE_ADDRESS = "127.0.0.1"
"""The address used while the machine has no network."""
DISCOVERY_GROUP = "239.255.50.50"
"""The multicast group for LAN discovery, in the organisation-local scope (RFC 2365)."""
_ROUTE_PROBE_ADDRESS = "192.0.2.1"
"""An address that is never assigned (RFC 5737), used to look up the default route."""
CHECK_INTERVAL = 5.0
"""Seconds between checks of the machine's addresses."""


def address_towards(host: str) -> str:
    """Return the source address that this machine would use to reach a host, or 127.0.0.1 if there is no route.

    Args:
        host: An address or a host name. Resolving a name may block for several seconds.
    """
    with contextlib.suppress(OSError, UnicodeError):
        family, kind, _, _, destination = socket.getaddrinfo(host, DISCARD_PORT, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(destination)
            # Remove the zone that follows a link-local address.
            return str(probe.getsockname()[0]).partition("%")[0]
    return OFFLINE_ADDRESS


def own_addresses() -> list[str]:
    """Return all IPv4 addresses at which other machines may reach this one.

    The source address of the default route comes first, then those of physical interfaces, tunnels and bridges.
    """
    found = [source_address(_ROUTE_PROBE_ADDRESS), *(each.host for each in interface_addresses())]
    return [*dict.fromkeys(host for host in found if not is_this_machine(host))]


def is_assigned(host: str) -> bool:
    """Return whether this machine still has an IPv4 address. If the check itself fails, assume that it has."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


class AddressMonitor:
    """Tracks this machine's address, which changes when a laptop moves between networks.

    Attributes:
        host: The best known address at which other peers reach this machine.
        all: All addresses at which other peers may reach it.
    """

    def __init__(
        self,
        clock: Any,
        links: Callable[[], Iterable[Any]],
        on_changed: Callable[[], object],
        find: Callable[[], list[str]] = own_addresses,
        is_assigned: Callable[[str], bool] = is_assigned,
    ) -> None:
        """Determine the current address. Call `start` to track changes.

        Args:
            links: Returns the transports of all connections with other peers.
            on_changed: Called when an address of this machine has changed.
            find: Returns the addresses to announce.
            is_assigned: Returns whether the machine has an address that `find` does not list.
        """
        self._clock, self._links, self._on_changed, self._find = clock, links, on_changed, find
        self._is_assigned = is_assigned
        self.host, self.all = OFFLINE_ADDRESS, list[str]()
        self._timer: IDelayedCall | None = None
        self._choose()

    def start(self) -> None:
        """Start checking the addresses periodically."""
        self._timer = self._clock.callLater(CHECK_INTERVAL, self._on_timer)

    def stop(self) -> None:
        """Stop the periodic checks."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None

    def _on_timer(self) -> None:
        self.start()
        self.refresh()

    def refresh(self) -> None:
        """Check the addresses now, and abort the connections whose local address no longer exists."""
        before = self.host, self.all
        stale = self._choose()
        if (self.host, self.all) != before:
            self._on_changed()
        for link in stale:
            link.abortConnection()

    def _choose(self) -> list[Any]:
        """Choose the address, and return the transports whose local address no longer exists.

        The local address of a connection with another machine is preferred, because it is known to be reachable.
        """
        # An empty listing may be a brief loss of the carrier, or a lack of descriptors: keep what is still assigned.
        self.all = self._find() or [host for host in self.all if self._is_assigned(host)]
        used, stale = Counter[str](), []
        # An unlisted address may still work: its interface has lost the carrier briefly, or the listing is incomplete.
        is_assigned = functools.cache(self._is_assigned)
        for link in self._links():
            host = link.getHost().host
            if host in self.all:
                used[host] += link.getPeer().host != host
            elif ":" not in host and not is_this_machine(host) and not is_assigned(host):
                stale.append(link)
        used = +used  # drop the addresses that only local connections use
        if self.host not in used:
            self.host = next((host for host, _ in used.most_common(1)), (self.all or [OFFLINE_ADDRESS])[0])
        return stale
