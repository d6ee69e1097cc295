"""Discovers peers of the same network on this machine and on the LAN."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.links.access import derive_key
from twisted_p2p.net.landiscovery import Nearby, proof
from twisted_p2p.net.lans import Lan, attached_lans
from twisted_p2p.net.ownaddress import own_addresses
from twisted_p2p.store.localpeers import Here

Address = tuple[str, int]
_log = Logger()


class Surroundings:
    """Advertises a peer locally, and discovers other local peers.

    Args:
        local_peers: The registry of the peers on this machine.
        find_own: Returns this machine's addresses, with the source address of the default route first.
        find_lans: Returns the LANs to which this machine is attached.
    """

    def __init__(
        self,
        here: Here | None = None,
        find_own: Callable[[], list[str]] = own_addresses,
        find_lans: Callable[[], Sequence[Lan]] = attached_lans,
    ) -> None:
        self._here, self.find_own, self.find_lans = here or Here(), find_own, find_lans
        self._nearby: Nearby | None = None
        self._has_failed = False
        self._network = ""
        self._keys: Callable[[], Sequence[bytes]] = tuple

    def enter(self, network: str, keys: Callable[[], Sequence[bytes]], address: Address) -> None:
        """Make the peer discoverable by other programs on this machine.

        Args:
            keys: Returns the network keys; none for an open network.
            address: The address at which these programs reach the peer.
        """
        self._network = network
        # An open network uses a key that is derived from its name alone.
        self._keys = lambda: keys() or (derive_key(b"", network),)
        self._here.leave()
        self._here.enter(network, self._marks()[0], address)

    def open(self, reactor: Any, port: int | None) -> None:
        """Start LAN discovery, unless it runs already. Without a port, the peer sends queries but answers none."""
        if self._nearby is None:
            self._nearby = Nearby(reactor, lambda: self._keys(), port)

    def be_at(self, hosts: Sequence[str]) -> None:
        """Update the addresses of this machine on which LAN discovery runs."""
        if self._nearby is not None:
            self._nearby.be_at(hosts)

    def look_around(self) -> Deferred[list[Address]]:
        """Return the addresses of other peers on this machine and on the LAN."""
        found = self._here.others(self._network, self._marks())
        if self._nearby is None:
            return succeed(found)
        near = maybeDeferred(self._nearby.find).addErrback(self._not_asked)
        return near.addCallback(lambda near: [*dict.fromkeys([*found, *near])])

    def _not_asked(self, failure: Failure) -> list[Address]:
        """Log the first failure to send a LAN query, for example because no UDP port is available."""
        if not self._has_failed:
            self._has_failed = True
            _log.warn("Cannot send a LAN discovery query: {why}", why=failure.getErrorMessage())
        return []

    def _marks(self) -> list[str]:
        return [proof(key, "mark")[:16] for key in self._keys()]

    def leave(self) -> None:
        """Unregister the peer and stop LAN discovery."""
        self._here.leave()
        if self._nearby is not None:
            self._nearby.stop()
            self._nearby = None

    def forsake(self) -> None:
        """Release a forked child's copy of the registration. The peer continues in the parent process."""
        self._here.forsake()
