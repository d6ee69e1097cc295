"""Gives the application a view of the network's members and their addresses."""

from collections.abc import Callable
from typing import TypedDict

from twisted.application.service import Service
from twisted.logger import Logger

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.net.logs.log_limits import RateLimitedLog


class NodeInfo(TypedDict):
    """An entry of `nodes_in_network` or `connections`: a peer's address and id."""

    ip_addr: str
    port: int
    peer: str


class PeerDirectory(Service):
    """The network's members and their addresses. It applies the core's changes and forwards them to subscribers.

    Attributes:
        main: For a group, the directory of the main network. It has the real addresses of the members.
    """

    log = Logger()
    name = "directory"
    main: PeerDirectory | None = None

    def __init__(self) -> None:
        self._addresses: dict[str, tuple[str, int]] = {}
        self._neighbours: dict[str, None] = {}
        self._subscribers: list[Callable[[Changed], object]] = []
        self._failures = RateLimitedLog(self.log)

    def subscribe(self, callback: Callable[[Changed], object]) -> None:
        """Call `callback` with every change of the directory, the neighbours or this peer's own status."""
        self._subscribers.append(callback)

    def unsubscribe(self, callback: Callable[[Changed], object]) -> None:
        """Remove a callback that `subscribe` has added."""
        self._subscribers.remove(callback)

    def set_own(self, peer: str, address: tuple[str, int]) -> None:
        """Add the local peer to the directory."""
        self._addresses[peer] = address

    def update(self, changed: Changed) -> None:
        """Apply a change, then notify the subscribers."""
        if changed.kind is Kind.JOINED:
            self._addresses[changed.peer] = (changed.ip_addr, changed.port)
        elif changed.kind in (Kind.LEFT, Kind.FAILED, Kind.FORGOTTEN):
            self._addresses.pop(changed.peer, None)
        elif changed.kind is Kind.LINK_UP:
            self._neighbours[changed.peer] = None
        elif changed.kind is Kind.LINK_DOWN:
            self._neighbours.pop(changed.peer, None)
        for callback in list(self._subscribers):
            try:
                callback(changed)
            except BaseException:  # noqa: BLE001  # an application callback may raise anything; continue
                self._failures.failure("A change callback raised an exception")

    def nodes(self) -> list[NodeInfo]:
        """Return every peer in the network, including the local peer. Thread-safe."""
        return [self._entry(peer) for peer in self._addresses.copy()]

    def neighbours(self) -> list[NodeInfo]:
        """Return the neighbours of the local peer. Thread-safe."""
        return [self._entry(peer) for peer in self._neighbours.copy()]

    def address_of(self, peer: str) -> tuple[str, int]:
        """Return the host and port of a live peer, or ("", 0) if they are unknown. Thread-safe."""
        return (self.main or self)._addresses.get(peer, ("", 0))

    def _entry(self, peer: str) -> NodeInfo:
        host, port = self.address_of(peer)
        return {"ip_addr": host, "port": port, "peer": peer}
