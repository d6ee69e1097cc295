"""Finds the address at which others in the local network reach this machine. It asks the system, and sends nothing."""

from __future__ import annotations

import contextlib
import errno
import functools
import socket
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.interfaces import IDelayedCall

from twisted_p2p.core.groups import is_this_machine
from twisted_p2p.net.interfaces import DISCARD_PORT, interface_addresses, source_address

NOWHERE = "127.0.0.1"
"""The address of a machine that has no network."""
GROUP = "239.255.50.50"
"""A multicast address for one organisation (RFC 2365). Peers that look for others near them ask there."""
_FAR = "192.0.2.1"
"""An address that no machine has (RFC 5737), for the question which way leads out of the local network."""
EVERY = 5.0
"""Seconds between two looks at the addresses of this machine."""


def address_towards(host: str) -> str:
    """The address from which this machine would send something to a host, or to 127.0.0.1 if there is no way.

    Args:
        host: an address or a name. A name is looked up, which may take some seconds.
    """
    with contextlib.suppress(OSError, UnicodeError):
        family, kind, _, _, place = socket.getaddrinfo(host, DISCARD_PORT, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(place)
            # An address that is valid on one network card only has the name of the card behind it.
            return str(probe.getsockname()[0]).partition("%")[0]
    return NOWHERE


def own_addresses() -> list[str]:
    """Return all IPv4 addresses at which other machines may reach this one.

    The source address of the default route comes first, then those of physical interfaces, tunnels and bridges.
    """
    found = [source_address(_FAR), *(each.host for each in interface_addresses())]
    return [*dict.fromkeys(host for host in found if not is_this_machine(host))]


def is_assigned(host: str) -> bool:
    """Return whether this machine still has an IPv4 address. If the check itself fails, assume that it has."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


class OwnAddress:
    """Follows the address of this machine, which changes as a laptop goes from one network to another.

    Attributes:
        host: the address at which others reach this machine, as far as it is known.
        all: all addresses at which others may reach it.
    """

    def __init__(
        self,
        clock: Any,
        links: Callable[[], Iterable[Any]],
        moved: Callable[[], object],
        find: Callable[[], list[str]] = own_addresses,
        is_assigned: Callable[[str], bool] = is_assigned,
    ) -> None:
        """Find the address; `start` begins to follow it.

        Args:
            links: returns the transports of all connections with other peers.
            moved: called when an address of this machine has changed.
            find: returns the addresses to announce.
            is_assigned: returns whether the machine has an address that `find` does not list.
        """
        self._clock, self._links, self._moved, self._find = clock, links, moved, find
        self._is_assigned = is_assigned
        self.host, self.all = NOWHERE, list[str]()
        self._timer: IDelayedCall | None = None
        self._choose()

    def start(self) -> None:
        """Look every few seconds."""
        self._timer = self._clock.callLater(EVERY, self._follow)

    def stop(self) -> None:
        """Look no more."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None

    def _follow(self) -> None:
        self.start()
        self.look()

    def look(self) -> None:
        """Find the address now. End the connections that have used one which this machine does not have any more."""
        before = self.host, self.all
        gone = self._choose()
        if (self.host, self.all) != before:
            self._moved()
        for link in gone:
            link.abortConnection()

    def _choose(self) -> list[Any]:
        """Choose the address, and return the transports of connections that can't carry anything any more.

        Others surely reach this machine where a connection with a peer on another machine ends.
        """
        # An empty listing may be a brief loss of the carrier, or a lack of descriptors: keep what is still assigned.
        self.all = self._find() or [host for host in self.all if self._is_assigned(host)]
        used, gone = Counter[str](), []
        # An unlisted address may still work: its interface has lost the carrier briefly, or the listing is incomplete.
        is_assigned = functools.cache(self._is_assigned)
        for link in self._links():
            host = link.getHost().host
            if host in self.all:
                used[host] += link.getPeer().host != host
            elif ":" not in host and not is_this_machine(host) and not is_assigned(host):
                gone.append(link)
        used = +used  # without those that only programs on this machine have used
        if self.host not in used:
            self.host = next((host for host, _ in used.most_common(1)), (self.all or [NOWHERE])[0])
        return gone
