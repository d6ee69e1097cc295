"""Manages a peer's listening port, its advertised address and its local discovery."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IListeningPort
from twisted.logger import Logger

from twisted_p2p.core.ipaddressranges import is_this_machine, parse_ip_address
from twisted_p2p.errors import CannotListen
from twisted_p2p.net.discovery import Address, PeerDiscovery
from twisted_p2p.net.ownaddress import OFFLINE_ADDRESS, AddressMonitor
from twisted_p2p.net.portbinding import DualStackPort, listen
from twisted_p2p.net.trustedlans import TrustedLans
from twisted_p2p.settings import ALL_INTERFACES, Settings
from twisted_p2p.store.networkstatefile import NetworkStateFile

MAX_LAN_ADDRESSES = 3
"""How many of the machine's addresses an invitation has. A newcomer may wait a dial timeout for each."""


class Endpoint(Protocol):
    """Where a shell accepts links: a `ListenAddress`, which documents the members, or the port of a group."""

    address: Address
    port: int

    @property
    def is_open(self) -> bool: ...
    def open(self, factory: Any) -> None: ...
    def lan_addresses(self) -> list[Address]: ...
    def refresh_if_offline(self) -> None: ...
    def advertise(self, network: str, keys: Callable[[], Sequence[bytes]]) -> None: ...
    def discover(self, queries_lan: bool = False) -> Deferred[list[Address]]: ...
    def close(self) -> Deferred[None] | None: ...
    def close_after_fork(self) -> None: ...


class ListenAddress:
    """The listening port, advertised address and local discovery of one peer.

    Args:
        reactor: Provides the UDP sockets for discovery.
        clock: The reactor, with monotonic timers.
        discovery: Advertises this peer locally, and discovers other local peers.
        links: Returns the transports of all connections with other peers.
        on_address_changed: Called when the advertised address has changed.
        state: Remembers a randomly chosen port and the trusted LANs.

    Attributes:
        address: The advertised (host, port).
        port: The listening port.
        lans: The LANs on which unknown peers of an open network are accepted.
    """

    log = Logger()

    def __init__(
        self,
        reactor: Any,
        clock: Any,
        settings: Settings,
        discovery: PeerDiscovery,
        links: Callable[[], Iterable[Any]],
        on_address_changed: Callable[[], object],
        state: NetworkStateFile | None = None,
    ) -> None:
        self._state = state or NetworkStateFile(None)
        self.lans = TrustedLans(self._state, discovery.find_lans, lambda: clock.seconds())
        self._reactor, self._clock, self._settings, self._discovery = reactor, clock, settings, discovery
        self._links, self._on_address_changed = links, on_address_changed
        self.address = (settings.interface, settings.port)
        self.port = settings.port
        self._bound_host = ""
        self._listening: IListeningPort | None = None
        self._address_monitor: AddressMonitor | None = None
        """Follows the addresses of this machine, if the peer listens on all of them and uses LAN discovery."""

    @property
    def is_open(self) -> bool:
        """Whether the port is open."""
        return self._listening is not None

    def open(self, factory: Any) -> None:
        """Open the port and determine the advertised address. Raises CannotListen.

        Args:
            factory: The protocol factory for inbound connections.
        """
        settings = self._settings
        self._listening = self._listen(factory)
        bound: Any = self._listening.getHost()
        self.port, self._bound_host = bound.port, bound.host
        if not settings.port:
            self._state.update(port=self.port)
        host, advertised = settings.advertise or (settings.interface, None)
        if settings.discovers and settings.interface in ("", ALL_INTERFACES):
            self._address_monitor = AddressMonitor(
                self._clock, self._links, self._on_hosts_changed, self._discovery.find_own
            )
            self._address_monitor.start()
            host = self._address_monitor.host if settings.finds_address else host
        elif settings.discovers and not self._lan_hosts():
            self.log.warn("LAN discovery is off: --lan needs an IPv4 --interface, not {host}.", host=settings.interface)
        self.address = (host, advertised or self.port)
        self._check_family(host)
        if settings.trust_lan:
            self.lans.trust_attached()

    def _check_family(self, host: str) -> None:
        """Warn about an advertised address of another family than the port. A proxy may translate between the two."""
        advertised, bound = parse_ip_address(host), parse_ip_address(self._bound_host)
        if advertised and bound and advertised.version != bound.version and not self._settings.is_dual_stack:
            self.log.warn(
                "This peer advertises the IPv{version} address {host}, but listens only on {bound}. "
                "To listen on both IPv4 and IPv6, use --interface :: (in Python: the host '::').",
                version=advertised.version,
                host=host,
                bound=self._bound_host,
            )

    def _listen(self, factory: Any) -> IListeningPort:
        """For port 0, prefer the port of the previous start, which invitations and other peers still have."""
        port, interface, previous = self._settings.port, self._settings.interface, self._state.state.port
        dual_stack = self._settings.is_dual_stack
        if previous and not port:
            with contextlib.suppress(CannotListen):
                return listen(self._clock, previous, interface, factory, dual_stack)
        return listen(self._clock, port, interface, factory, dual_stack)

    def _lan_hosts(self) -> list[str]:
        """Return the addresses at which the peer takes part in LAN discovery."""
        if self._address_monitor is not None:
            return self._address_monitor.all
        address = parse_ip_address(self._bound_host)
        is_usable = address is not None and address.version == 4 and not is_this_machine(self._bound_host)
        return [self._bound_host] if self._settings.discovers and is_usable else []

    def lan_addresses(self) -> list[Address]:
        """Return the addresses at which machines on the attached LANs reach the peer, for an invitation."""
        return [(host, self.port) for host in self._lan_hosts()[:MAX_LAN_ADDRESSES]]

    def is_on_link(self, host: str) -> bool:
        """Return whether the host is another machine on an attached LAN."""
        return host not in (self._bound_host, *self._lan_hosts()) and bool(self.lans.containing(host))

    def on_link_open(self, host: str) -> None:
        """Trust the attached LANs if this is the peer's first link."""
        self.lans.trust_first("" if host in self._lan_hosts() else host)

    def is_foreign(self, host: str) -> bool:
        """Return whether the host is another machine on an attached LAN that is not trusted."""
        return host not in self._lan_hosts() and self.lans.is_foreign(host)

    def _on_hosts_changed(self) -> None:
        """Update discovery and the advertised address after the machine's addresses have changed."""
        if self._address_monitor is None:
            return
        self.lans.invalidate()
        self._discovery.set_hosts(self._address_monitor.all)
        if self._settings.finds_address and self.address != (self._address_monitor.host, self.port):
            self.address = self._address_monitor.host, self.port
            self.log.info("This peer's advertised address is now {host}.", host=self._address_monitor.host)
            self._on_address_changed()

    def refresh_if_offline(self) -> None:
        """Detect the address now if the machine had none: a new connection shows that a network has come up."""
        if self._address_monitor is not None and self._address_monitor.host == OFFLINE_ADDRESS:
            self._address_monitor.refresh()

    def advertise(self, network: str, keys: Callable[[], Sequence[bytes]]) -> None:
        """Make the peer discoverable on this machine, and with `lan` on the LAN. Call again if the name or key changes.

        Args:
            keys: Returns the network keys; none for an open network.
        """
        host = OFFLINE_ADDRESS if self._address_monitor is not None else self._settings.interface or OFFLINE_ADDRESS
        self._discovery.register(network, keys, (host, self.port))
        if self._is_on_lan:
            self._discovery.start_lan_discovery(self._reactor, self.port)
            self._discovery.set_hosts(self._lan_hosts())

    @property
    def _is_on_lan(self) -> bool:
        return self._address_monitor is not None or bool(self._lan_hosts())

    def discover(self, queries_lan: bool = False) -> Deferred[list[Address]]:
        """Discover addresses at which peers of the network may listen, on this machine and with `lan` on the LAN.

        Args:
            queries_lan: query the LAN this time even without `lan`. The peer still answers no queries.
        """
        self.lans.complete()
        if not self._is_on_lan:
            if queries_lan:
                self._discovery.start_lan_discovery(self._reactor, None)
            self._discovery.set_hosts(self._discovery.find_own() if queries_lan else ())
        return self._discovery.discover()

    def stop_advertising(self) -> None:
        """Stop being discoverable on this machine and on the LAN."""
        self._discovery.stop()

    def close(self) -> Deferred[None] | None:
        """Stop listening. Return a Deferred if the port closes asynchronously."""
        self._discovery.stop()
        if self._address_monitor is not None:
            self._address_monitor.stop()
        port, self._listening = self._listening, None
        return None if port is None else port.stopListening()

    def close_after_fork(self) -> None:
        """Close a forked child's copy of the port. The peer continues in the parent process."""
        for port in self._listening.ports if isinstance(self._listening, DualStackPort) else [self._listening]:
            if (held := getattr(port, "socket", None)) is not None:
                held.close()
        self._discovery.close_after_fork()
