"""Tells the user when nobody outside can connect to this peer, and what to do about it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.groups import is_address, is_public, is_this_machine
from twisted_p2p.net.portmap import NONCE, PORT, Address, PortMapper
from twisted_p2p.net.routers import address_towards, find_router


class _Shell(Protocol):
    """The methods of a node's shell that are used here."""

    def secret(self, purpose: str) -> bytes: ...


class _Node(Protocol):
    """The attributes and methods of a node that are used here."""

    @property
    def port(self) -> int: ...

    @property
    def address(self) -> Address: ...

    @property
    def connections(self) -> list[Any]: ...

    @property
    def shell(self) -> _Shell: ...

    def mapped(self, address: Address | None) -> None: ...


class AtHome:
    """Tells the user whether others can connect to this peer. With --map-port it has the router let them in.

    Args:
        tell: called with each line that the user should read.
        map_port: ask the router as soon as it turns out that others can't connect.
        find: returns the address of the router; None if there is none.
        towards: returns this machine's own address in the network of that router.
    """

    def __init__(
        self,
        node: _Node,
        reactor: Any,
        tell: Callable[[str], object],
        map_port: bool = False,
        find: Callable[[], str | None] = find_router,
        towards: Callable[[str], str] = address_towards,
    ) -> None:
        self._node, self._reactor, self._tell, self._map_port = node, reactor, tell, map_port
        self._find, self._towards = find, towards
        self._mapper: PortMapper | None = None

    def change(self, changed: Changed) -> None:
        """The `on_change` callback of the node."""
        if changed.kind is Kind.REACHABLE:
            self._tell(f"Others can connect to this peer, at {changed.ip_addr} port {changed.port}.")
        elif changed.kind is Kind.HIDDEN:
            doors = len(self._node.connections)
            self._tell(
                f"Nobody outside can connect to this peer; it takes part through {doors} other{'s' * (doors != 1)}."
            )
            self._advise(changed.ip_addr)

    def _advise(self, outer: str) -> None:
        """Say what to do.

        Args:
            outer: the public address by which others see this peer; "" if all others are on the local network.
        """
        if not outer and is_this_machine(self._node.address[0]):
            self._tell("It listens for programs on this machine alone. If others are to reach it, start it with --lan.")
        elif self._map_port:
            if self._mapper is None:
                self._ask_router()
        elif is_public(self._node.address[0]):
            self._tell_of_firewall()
        else:
            self._tell("If others are to reach it, start it with --map-port, which asks your router to let them in.")

    def _tell_of_firewall(self) -> None:
        self._tell(f"If others are to reach it, let them through this machine's firewall, to port {self._node.port}.")

    def _ask_router(self) -> None:
        router = self._find()
        own = None if router is None else self._towards(router)
        if router is None or own is None:
            self._tell("--map-port: this machine has no router that could be asked.")
            return
        if is_public(own):
            self._tell_of_firewall()
            return
        # With --advertise, `address` is what other peers are told, and not where this peer listens.
        host, port = self._node.address
        nonce = self._node.shell.secret(f"port {self._node.port} of the router")[:NONCE]
        self._mapper = PortMapper(
            self._reactor, (router, PORT), own, self._node.port, self._mapped_as(host), nonce, wanted=port
        )
        self._mapper.start()

    def _mapped_as(self, host: str) -> Callable[[Address | None], object]:
        """A callback for the address that the router has opened.

        If the user has given a name with --advertise, others are still told this name, with the port of the router.
        """

        def mapped(address: Address | None) -> None:
            self._node.mapped(address if address is None or is_address(host) else (host, address[1]))

        return mapped

    def stop(self) -> None:
        """Have the router close the port again."""
        if self._mapper is not None:
            self._mapper.stop()


def interface_at_home(interface: str, find: Callable[[], str | None] = find_router) -> str:
    """Where to listen with --map-port.

    A router can't pass connections to 127.0.0.1, so this machine's address in the network of the router replaces it.
    """
    router = find() if is_this_machine(interface) else None
    return interface if router is None else address_towards(router)
