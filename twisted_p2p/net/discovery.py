"""Discovers peers of the same network on this machine and on the LAN."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.links.access import derive_key
from twisted_p2p.net.landiscovery import LanDiscovery, discovery_mac
from twisted_p2p.net.lanfingerprint import Lan, attached_lans
from twisted_p2p.net.ownaddress import own_addresses
from twisted_p2p.store.localdiscovery import LocalPeerRegistry

Address = tuple[str, int]
_log = Logger()


class PeerDiscovery:
    """Advertises a peer locally, and discovers other local peers.

    Args:
        local_peers: The registry of the peers on this machine.
        find_own: Returns this machine's addresses, with the source address of the default route first.
        find_lans: Returns the LANs to which this machine is attached.
    """

    def __init__(
        self,
        local_peers: LocalPeerRegistry | None = None,
        find_own: Callable[[], list[str]] = own_addresses,
        find_lans: Callable[[], Sequence[Lan]] = attached_lans,
    ) -> None:
        self._local_peers, self.find_own, self.find_lans = local_peers or LocalPeerRegistry(), find_own, find_lans
        self._lan_discovery: LanDiscovery | None = None
        self._has_failed = False
        self._network = ""
        self._keys: Callable[[], Sequence[bytes]] = tuple

    def register(self, network: str, keys: Callable[[], Sequence[bytes]], address: Address) -> None:
        """Make the peer discoverable by other programs on this machine.

        Args:
            keys: Returns the network keys; none for an open network.
            address: The address at which these programs reach the peer.
        """
        self._network = network
        # An open network uses a key that is derived from its name alone.
        self._keys = lambda: keys() or (derive_key(b"", network),)
        self._local_peers.unregister()
        self._local_peers.register(network, self._key_tags()[0], address)

    def start_lan_discovery(self, reactor: Any, port: int | None) -> None:
        """Start LAN discovery, unless it runs already. Without a port, the peer sends queries but answers none."""
        if self._lan_discovery is None:
            self._lan_discovery = LanDiscovery(reactor, lambda: self._keys(), port)

    def set_hosts(self, hosts: Sequence[str]) -> None:
        """Update the addresses of this machine on which LAN discovery runs."""
        if self._lan_discovery is not None:
            self._lan_discovery.set_hosts(hosts)

    def discover(self) -> Deferred[list[Address]]:
        """Return the addresses of other peers on this machine and on the LAN."""
        found = self._local_peers.find_peers(self._network, self._key_tags())
        if self._lan_discovery is None:
            return succeed(found)
        on_lan = maybeDeferred(self._lan_discovery.find).addErrback(self._on_query_failed)
        return on_lan.addCallback(lambda on_lan: [*dict.fromkeys([*found, *on_lan])])

    def _on_query_failed(self, failure: Failure) -> list[Address]:
        """Log the first failure to send a LAN query, for example because no UDP port is available."""
        if not self._has_failed:
            self._has_failed = True
            _log.warn("Cannot send a LAN discovery query: {why}", why=failure.getErrorMessage())
        return []

    def _key_tags(self) -> list[str]:
        return [discovery_mac(key, "mark")[:16] for key in self._keys()]

    def stop(self) -> None:
        """Unregister the peer and stop LAN discovery."""
        self._local_peers.unregister()
        if self._lan_discovery is not None:
            self._lan_discovery.stop()
            self._lan_discovery = None

    def close_after_fork(self) -> None:
        """Release a forked child's copy of the registration. The peer continues in the parent process."""
        self._local_peers.close_after_fork()
