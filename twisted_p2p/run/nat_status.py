"""Reports whether the peer is publicly reachable, gives advice, and maintains the port mapping for `--map-port`."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, Protocol

from twisted.internet.interfaces import IDelayedCall

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.ip_ranges import is_address, is_public, is_this_machine
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.queries import observed_host
from twisted_p2p.net.own_address import source_address
from twisted_p2p.net.portmap import NONCE_BYTES, PORT, Address, PortMapper, find_router
from twisted_p2p.nodes.user_text import ipv6_advice
from twisted_p2p.settings import ALL_INTERFACES, Settings

CHECK_INTERVAL = 5.0
"""Seconds between checks for a new local or public address."""
ROUTER_LOOKUP_INTERVAL = 60.0
"""Seconds between look-ups of the router while the local address is unchanged."""


class _SecretSource(Protocol):
    """The subset of the shell's interface that this module uses."""

    @property
    def core(self) -> PeerCore: ...

    def secret(self, purpose: str) -> bytes: ...


class _MappableNode(Protocol):
    """The subset of the node's interface that this module uses."""

    @property
    def port(self) -> int: ...

    @property
    def address(self) -> Address: ...

    @property
    def settings(self) -> Settings: ...

    @property
    def connections(self) -> list[Any]: ...

    @property
    def shell(self) -> _SecretSource: ...

    def mapped(self, address: Address | None) -> None: ...


class NatStatusReporter:
    """Reports reachability changes to the user and, with --map-port, asks the router for a port mapping.

    Args:
        report: Called with each line for the user.
        map_port: Maintain a port mapping from the time that the peer has joined.
        find: Returns the router's address, or None if there is no router.
        towards: Returns this machine's address on the router's network, or "" if there is no route.
    """

    def __init__(
        self,
        node: _MappableNode,
        reactor: Any,
        report: Callable[[str], object],
        map_port: bool = False,
        find: Callable[[], str | None] = find_router,
        towards: Callable[[str], str] = source_address,
    ) -> None:
        self._node, self._reactor, self._report, self._map_port = node, reactor, report, map_port
        self._settings = node.settings  # read now: an application may assign its own `settings` to the node later
        self._find, self._towards = find, towards
        self._mapper: PortMapper | None = None
        self._timer: IDelayedCall | None = None
        self._route, self._next_lookup, self._observed_host = ("", ""), -inf, ""

    def on_change(self, changed: Changed) -> None:
        """Handle the node's `on_change` callback."""
        if self._map_port and self._timer is None and changed.kind in (Kind.READY, Kind.LINK_UP):
            self._check()
        if changed.kind is Kind.REACHABLE:
            self._report(f"Other peers can connect to this peer at {changed.ip_addr} port {changed.port}.")
        elif changed.kind is Kind.HIDDEN:
            relay_count = len(self._node.connections)
            self._report(
                f"This peer is not publicly reachable; "
                f"it participates through {relay_count} relay{'s' * (relay_count != 1)}."
            )
            if self._settings.proxy is None or self._map_port:
                self._advise(changed.ip_addr)

    def _advise(self, public_ip: str) -> None:
        """Report how to make the peer reachable, or request a port mapping.

        Args:
            public_ip: The address that other peers observe, or "" if they are all on the local network.
        """
        advice = ipv6_advice(self._settings, self._node.address[0], public_ip)
        if advice and self._mapper is None:
            self._report(advice)
        elif not public_ip and is_this_machine(self._node.address[0]):
            self._report("It listens only on loopback. To accept connections from other machines, start it with --lan.")
        elif self._map_port:
            self._request_mapping()
        elif is_public(self._node.address[0]):
            self._advise_firewall()
        else:
            self._report(
                "To accept incoming connections, start it with --map-port, which asks your router to forward a port."
            )

    def _advise_firewall(self) -> None:
        self._report(f"To accept incoming connections, open port {self._node.port} in this machine's firewall.")

    def _request_mapping(self) -> None:
        """Ask for a mapping because the peer is unreachable, or report why that is not possible."""
        if self._mapper is not None:
            self._mapper.renew_soon()  # the router may have restarted without an announcement
            return
        self._route = router, own = self._find_route()
        if not own:
            self._report("--map-port: cannot map a port, because no router was found.")
        elif is_public(own):
            self._advise_firewall()
        else:
            self._start_mapper(router, own)

    def _find_route(self) -> tuple[str, str]:
        """Return the router's address and this machine's address on its network, each "" if there is none."""
        router = self._find()
        return ("", "") if router is None else (router, self._towards(router))

    def _check(self) -> None:
        """Keep a mapping on the current router, even while the peer is reachable: an earlier run's mapping expires."""
        self._timer = self._reactor.callLater(CHECK_INTERVAL, self._check)
        router, own = self._route
        # Finding the router starts a program on some systems, so that is repeated only rarely, or after a move.
        if self._reactor.seconds() >= self._next_lookup or (router and self._towards(router) != own):
            self._next_lookup = self._reactor.seconds() + ROUTER_LOOKUP_INTERVAL
            self._follow_route(*self._find_route())
        observed = observed_host(self._node.shell.core)
        if observed != self._observed_host and self._mapper is not None:
            # Not every router announces a new public address.
            self._mapper.renew_soon()
        self._observed_host = observed

    def _follow_route(self, router: str, own: str) -> None:
        """Move the mapping to a new router or local address. While there is no route, the old one may come back."""
        if not own or (router, own) == self._route:
            return
        self._route = router, own
        if self._mapper is not None:
            self._mapper.stop()
            self._mapper = None
            self._node.mapped(None)
        is_listening = self._settings.interface in (own, ALL_INTERFACES, "::")
        if is_listening and not is_public(own) and ":" not in self._node.address[0]:
            self._start_mapper(router, own)

    def _start_mapper(self, router: str, own: str) -> None:
        # With --advertise, `address` is the advertised address, not the listen address.
        host, port = self._node.address
        nonce = self._node.shell.secret(f"port {self._node.port} of the router")[:NONCE_BYTES]
        self._mapper = PortMapper(
            self._reactor,
            (router, PORT),
            own,
            self._node.port,
            self._make_mapping_callback(host),
            nonce,
            preferred_port=port,
        )
        self._mapper.start()

    def _make_mapping_callback(self, host: str) -> Callable[[Address | None], object]:
        """Return a callback that receives the mapped address from the router.

        A host name given with --advertise is still advertised, but with the mapped port.
        """

        def mapped(address: Address | None) -> None:
            self._node.mapped(address if address is None or is_address(host) else (host, address[1]))

        return mapped

    def stop(self) -> None:
        """Remove the port mapping, and request no further one."""
        self._map_port = False
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if self._mapper is not None:
            self._mapper.stop()


def interface_for_port_mapping(interface: str, find: Callable[[], str | None] = find_router) -> str:
    """Return the address to listen on with --map-port.

    A router cannot forward to 127.0.0.1, so loopback is replaced by this machine's address on the router's network.
    """
    router = find() if is_this_machine(interface) else None
    return interface if router is None else source_address(router) or interface
