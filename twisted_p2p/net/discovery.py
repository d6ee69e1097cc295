"""Where others of the network may listen near a peer: on its machine, and on the local network."""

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
    """Lets others near a peer find it, and finds them.

    Args:
        here: the list of the peers on this machine.
        find_own: returns the addresses of this machine, that by which it reaches the Internet first.
        find_lans: returns the LANs to which this machine is attached.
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
        """Let other programs on this machine find a peer.

        Args:
            keys: returns the keys of the network; none if it is open.
            address: where these programs reach the peer.
        """
        self._network = network
        # In an open network everybody has the key that is made of its name.
        self._keys = lambda: keys() or (derive_key(b"", network),)
        self._here.leave()
        self._here.enter(network, self._marks()[0], address)

    def open(self, reactor: Any, port: int | None) -> None:
        """Start LAN discovery, unless it runs already. Without a port, the peer sends queries but answers none."""
        if self._nearby is None:
            self._nearby = Nearby(reactor, lambda: self._keys(), port)

    def be_at(self, hosts: Sequence[str]) -> None:
        """These are the addresses of this machine now."""
        if self._nearby is not None:
            self._nearby.be_at(hosts)

    def look_around(self) -> Deferred[list[Address]]:
        """Find the others: those on this machine, and those on the local network."""
        found = self._here.others(self._network, self._marks())
        if self._nearby is None:
            return succeed(found)
        near = maybeDeferred(self._nearby.find).addErrback(self._not_asked)
        return near.addCallback(lambda near: [*dict.fromkeys([*found, *near])])

    def _not_asked(self, failure: Failure) -> list[Address]:
        """Nobody could be asked, as where no port is left for the question. This is said once."""
        if not self._has_failed:
            self._has_failed = True
            _log.warn("Nobody near this peer could be asked: {why}", why=failure.getErrorMessage())
        return []

    def _marks(self) -> list[str]:
        return [proof(key, "mark")[:16] for key in self._keys()]

    def leave(self) -> None:
        """The peer stops."""
        self._here.leave()
        if self._nearby is not None:
            self._nearby.stop()
            self._nearby = None

    def forsake(self) -> None:
        """This process was forked from that of the peer, which goes on there."""
        self._here.forsake()
