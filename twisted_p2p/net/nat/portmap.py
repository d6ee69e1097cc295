"""Finds the NAT router, and maps a port on it with PCP (RFC 6887) or NAT-PMP (RFC 6886).

Both protocols exchange one request and one response with UDP port 5351 of the router. A mapping is trusted only after
an inbound connection has used it, because there may be a second NAT upstream. A router that has restarted or changed
its public address multicasts an announcement (RFC 6886, section 3.2.1, and RFC 6887, section 14).

A mapping counts as lost after a refusal, or after three renewals without a response. All three protocols are then tried
again. To leave a substitute port, the mapper deletes the mapping, asks for the known port at once, and takes the same
substitute again if it gets a third port. It does so at most once per renewal, and at once after a restart.
"""

import contextlib
import ipaddress
import struct
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Protocol

import attrs
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IDelayedCall, IListeningPort
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger

from twisted_p2p.core.ip_ranges import is_public
from twisted_p2p.net.own_address import source_address
from twisted_p2p.settings import is_local
from twisted_p2p.system.net_tables import Route, read_routes
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

Address = tuple[str, int]


PORT = 5351
ANNOUNCEMENT_PORT = 5350
"""The port on which clients receive the router's announcements."""
_ALL_HOSTS_GROUP = "224.0.0.1"
_ANNOUNCEMENT_PREFIXES = (b"\0\x80", b"\2\x80", b"\2\x81")
"""The first bytes of announcements: the public address in NAT-PMP, and ANNOUNCE and MAP in PCP."""
MAX_RENEWAL_DELAY = 5.0
"""The maximum delay in seconds before the mapping is renewed after an announcement.

RFC 6887, section 8.5, asks clients to spread their renewals. The router repeats an announcement up to ten times.
"""
NONCE_BYTES = 12
"""The size of a PCP nonce in bytes. Only the same nonce can change or delete a mapping (RFC 6887, section 11.3)."""
LIFETIME = 300
"""The requested lifetime of a mapping, in seconds. With RFC 6886's two hours, a killed peer's port would stay open."""
ATTEMPT_TIMEOUTS = (0.25, 0.5, 1.0)
"""The timeout of each attempt, in seconds. RFC 6886, section 3.1, also doubles it, but continues for a minute."""
RETRY_INTERVAL = 30.0
"""Seconds until a failed mapping is requested again."""
MIN_RENEWAL_INTERVAL = 10.0
"""The minimum number of seconds between renewals, even if the router grants a shorter lifetime."""
MAX_RENEWAL_INTERVAL = 45.0
"""The maximum number of seconds between renewals. A renewal also restores the mapping after an unannounced restart."""
MAX_MISSED_RENEWALS = 2
"""How many renewals in a row may get no response before the mapping counts as lost."""
MAX_RECLAIM_INTERVAL = 6 * 3_600.0
"""The maximum seconds between attempts to replace a substitute port. The interval is a quarter of the substitute's age.

Each attempt deletes the mapping, and a router may then reset the connections through it (RFC 6886, section 3.4).
"""
_ANY_HOST = "0.0.0.0"  # noqa: S104  # means "no preference" in PCP
_TCP = 6
_ENABLE_ADVICE = "Allow UPnP or NAT-PMP for this machine in the router's settings, or forward a port manually."
_SECOND_NAT_ADVICE = (
    "If your provider uses carrier-grade NAT, ask it for a public IPv4 address, or let a peer in another network "
    "accept the connections."
)


class PortMappingError(Exception):
    """The router did not map the port. The text is the reason, and `advice` the remedy."""

    def __init__(self, why: str = "", advice: str = _ENABLE_ADVICE) -> None:
        super().__init__(why)
        self.advice = advice


class RouterTimeout(PortMappingError):
    """The router does not respond."""

    def __init__(self, why: str = "it does not respond to port mapping requests", advice: str = _ENABLE_ADVICE) -> None:
        super().__init__(why, advice)


class NoPublicAddress(PortMappingError):
    """The router is offline or behind a second NAT, so no protocol can make the peer reachable."""

    def __init__(self, why: str = "it has no public address, so it is offline or behind another router") -> None:
        super().__init__(why, _SECOND_NAT_ADVICE)


@attrs.frozen
class PortMapping:
    """A mapping that forwards connections from the router's `address` to this peer, with a lifetime of `seconds`."""

    address: Address
    seconds: int
    protocol: str = "PCP"


class MappingFallback(Protocol):
    """The client of a further protocol, which is tried after PCP and NAT-PMP."""

    async def map(self, preferred_port: int) -> PortMapping | None:
        """Create or renew the mapping. Return None if the router lacks the protocol. Raises PortMappingError."""

    async def close(self) -> None:
        """Remove the mapping, if there is one."""


def check_public(host: str) -> None:
    """Raise NoPublicAddress unless the router's external address is public."""
    if ipaddress.ip_address(host).is_unspecified:
        raise NoPublicAddress()
    if not is_public(host):
        raise NoPublicAddress(f"its external address {host} is not public, so it is behind another router")


# --- requests


def pcp_request(nonce: bytes, own: str, port: int, external: Address, lifetime: int) -> bytes:
    """Encode a PCP MAP request that suggests the `external` address. A lifetime of 0 deletes the mapping."""
    head = struct.pack("!BBxxI16s", 2, 1, lifetime, _ipv4_mapped(own))
    return head + struct.pack("!12sBxxxHH16s", nonce, _TCP, port, external[1], _ipv4_mapped(external[0]))


def pmp_request(port: int, external: int, lifetime: int) -> bytes:
    """Encode a NAT-PMP mapping request. A lifetime of 0 deletes the mapping."""
    return struct.pack("!BBxxHHI", 0, 2, port, external, lifetime)


PMP_ADDRESS = struct.pack("!BB", 0, 0)
"""The NAT-PMP request for the router's public address."""


def _ipv4_mapped(host: str) -> bytes:
    """Encode an IPv4 address as the IPv4-mapped IPv6 address that PCP uses."""
    return b"\0" * 10 + b"\xff\xff" + ipaddress.IPv4Address(host).packed


# --- responses


def read_pcp(data: bytes, nonce: bytes) -> PortMapping | None:
    """Parse a PCP response. Return None if it does not belong to this request.

    Raises:
        PortMappingError: The router refused the request.
        PcpUnsupported: The router supports only NAT-PMP.
    """
    if len(data) >= 4 and data[0] == 0:
        raise PcpUnsupported()
    if len(data) < 24 or data[:2] != b"\x02\x81":
        return None
    result, lifetime = data[3], struct.unpack_from("!I", data, 4)[0]
    if result == _PCP_NETWORK_FAILURE:
        raise NoPublicAddress()
    if result:
        raise PortMappingError(*_PCP_RESULTS.get(result, [f"it returned result code {result}"]))
    if len(data) < 60 or data[24:36] != nonce:
        return None
    external, host = struct.unpack_from("!H16s", data, 42)
    return PortMapping(
        (str(ipaddress.IPv6Address(host).ipv4_mapped or ipaddress.IPv6Address(host)), external), lifetime
    )


def read_pmp(data: bytes, port: int) -> tuple[int, int] | None:
    """Return the external port and lifetime from a NAT-PMP response, or None if it belongs to another request."""
    if len(data) < 4 or data[:2] != b"\0\x82":
        return None
    _check_pmp(data)
    internal, external, lifetime = struct.unpack_from("!HHI", data.ljust(16, b"\0"), 8)
    return (external, lifetime) if internal == port else None


def read_pmp_address(data: bytes) -> str | None:
    """Return the public address from a NAT-PMP response, or None if it belongs to another request."""
    if len(data) < 4 or data[:2] != b"\0\x80":
        return None
    _check_pmp(data)
    return str(ipaddress.IPv4Address(data[8:12].rjust(4, b"\0")))


def _check_pmp(data: bytes) -> None:
    result = struct.unpack_from("!H", data, 2)[0]
    if result == _PMP_NETWORK_FAILURE:
        raise NoPublicAddress()
    if result:
        raise PortMappingError(*_PMP_RESULTS.get(result, [f"it returned result code {result}"]))


class PcpUnsupported(Exception):
    """The router replied to a PCP request in NAT-PMP format, because it does not support PCP."""


_REFUSED = "it is configured to refuse port mappings"
_PCP_NETWORK_FAILURE, _PMP_NETWORK_FAILURE = 7, 3
_NO_PORT = "it has no free port", "Delete unused port mappings in the router's settings."
_PCP_RESULTS = {
    2: (f"{_REFUSED}, or has mapped this port for another program", _ENABLE_ADVICE),
    8: _NO_PORT,
    12: ("it is behind another router", _SECOND_NAT_ADVICE),
}
_PMP_RESULTS = {2: (_REFUSED, _ENABLE_ADVICE), 4: _NO_PORT}


# --- the client


class PortMappingClient(DatagramProtocol):
    """Sends one request at a time to the router, and retransmits it until a response arrives."""

    def __init__(self, reactor: IPeerReactor, router: Address) -> None:
        self._reactor, self._router = reactor, router
        self._response: Deferred[object] | None = None
        self._read: Callable[[bytes], object | None] = lambda data: None
        self._timer: IDelayedCall | None = None
        self._not_sent: str | None = None
        """Why the last request could not be sent; None if it was sent."""

    def logPrefix(self) -> str:
        """Name this socket in Twisted's "starting on" log line."""
        return "Port mapping client (UDP)"

    def send_request(
        self, request: bytes, read: Callable[[bytes], object | None], timeouts: Sequence[float]
    ) -> Deferred[Any]:
        """Send a request, and return a Deferred that fires with the parsed response.

        Args:
            read: Parses a datagram. Returns None if it is not a response to this request.
            timeouts: The timeout of each attempt, in seconds.

        Raises:
            PortMappingError: Through the Deferred, if no response arrives. It also fails with any error from `read`.
        """
        response = self._response = Deferred(self._cancelled)
        self._read = read
        self._send(request, [*timeouts])
        return response

    def _send(self, request: bytes, timeouts: list[float]) -> None:
        self._timer = None
        if not timeouts:
            self._end(
                RouterTimeout() if self._not_sent is None else RouterTimeout(f"it is unreachable ({self._not_sent})")
            )
            return
        self._timer = self._reactor.callLater(timeouts.pop(0), self._send, request, timeouts)
        self.send_datagram(request)

    def send_datagram(self, datagram: bytes) -> None:
        """Send a datagram without waiting for a response. A send error is recorded, not raised."""
        assert self.transport is not None
        try:
            self.transport.write(datagram, self._router)
            self._not_sent = None
        except OSError as error:
            self._not_sent = error.strerror or str(error)

    def datagramReceived(self, data: bytes, address: Address) -> None:
        """Handle a response. Datagrams from other senders than the router are ignored."""
        if self._response is None or address != self._router:
            return
        try:
            result = self._read(data)
        except (PortMappingError, PcpUnsupported) as error:
            self._end(error)
        else:
            if result is not None:
                self._end(result)

    def _end(self, result: object) -> None:
        response = self._stop()
        assert response is not None
        if isinstance(result, Exception):
            response.errback(result)
        else:
            response.callback(result)

    def _cancelled(self, response: Deferred[object]) -> None:
        self._stop()

    def _stop(self) -> Deferred[object] | None:
        if self._timer is not None:
            self._timer.cancel()
        response, self._response, self._timer = self._response, None, None
        return response


class AnnouncementListener(DatagramProtocol):
    """Receives the announcements that the router multicasts on the LAN."""

    def __init__(self, router: str, on_announcement: Callable[[], object]) -> None:
        self._router, self._on_announcement = router, on_announcement

    def logPrefix(self) -> str:
        """Name this socket in Twisted's "starting on" log line."""
        return "Port mapping announcements (UDP)"

    def datagramReceived(self, data: bytes, address: Address) -> None:
        """Report an announcement. Its content is not used, because any host on the LAN could forge it."""
        if address[0] == self._router and data[:2] in _ANNOUNCEMENT_PREFIXES:
            self._on_announcement()


class PortMapper:
    """Creates and renews a port mapping on the router for this peer.

    Args:
        router: The router's address and its port for requests.
        own: This machine's address on the router's LAN.
        port: The peer's listening port.
        on_mapping_changed: Called with the mapped public address, or with None when the mapping is lost.
        nonce: A secret that is stable across restarts. While the mapping exists, the router refuses other nonces.
        preferred_port: The external port to request; 0 means the same as `port`.
        fallback: Tried if neither PCP nor NAT-PMP maps the port.
        on_result: Called with each result that differs from the previous one. By default, the result is logged.
        known_port: The external port that other peers know; by default, the first one that is mapped. It replaces
            `preferred_port`, and any other port is a substitute until it is free.
    """

    log = Logger()

    def __init__(
        self,
        reactor: IPeerReactor,
        router: Address,
        own: str,
        port: int,
        on_mapping_changed: Callable[[Address | None], object],
        nonce: bytes,
        preferred_port: int = 0,
        fallback: MappingFallback | None = None,
        on_result: Callable[[PortMapping | PortMappingError], object] | None = None,
        known_port: int = 0,
    ) -> None:
        self._reactor, self._router, self._own, self._port, self._on_mapping_changed = (
            reactor,
            router,
            own,
            port,
            on_mapping_changed,
        )
        self._client = PortMappingClient(reactor, router)
        self._socket: IListeningPort | None = None
        self._announcement_port: Any = None
        self._nonce, self._preferred_port = nonce, preferred_port or port
        self._known_port = known_port
        self._substitute_since = self._reclaim_at = 0.0
        self._external: Address | None = None
        self._uses_nat_pmp = False
        """Whether the router supports only NAT-PMP, and not PCP."""
        self._running: Deferred[None] | None = None
        self._timer: IDelayedCall | None = None
        self._last_error = ""
        self._fallback, self._on_result = fallback, on_result or self._log_result
        self._uses_fallback = False
        self._missed_renewals = 0

    def start(self) -> None:
        """Request the mapping, and renew it before it expires. Do nothing if already started."""
        if self._socket is None:
            self._socket = self._reactor.listenUDP(0, self._client)  # type: ignore[call-arg]  # it has defaults
            self._listen_for_announcements()
            self._run()

    def _listen_for_announcements(self) -> None:
        """Listen for announcements. If another program holds their port, continue without them."""
        with contextlib.suppress(CannotListenError):
            listener = AnnouncementListener(self._router[0], self.renew_soon)
            self._announcement_port = self._reactor.listenMulticast(ANNOUNCEMENT_PORT, listener, listenMultiple=True)
            self._announcement_port.joinGroup(_ALL_HOSTS_GROUP, self._own).addErrback(lambda _: None)

    def renew_soon(self) -> None:
        """Renew within `MAX_RENEWAL_DELAY`, because the router may have restarted or changed its address."""
        if self._timer is not None and self._timer.getTime() - self._reactor.seconds() > MAX_RENEWAL_DELAY:
            self._timer.reset(MAX_RENEWAL_DELAY * self._nonce[0] / 256)

    def stop(self) -> Deferred[None]:
        """Ask the router to delete the mapping. The Deferred waits only for the fallback."""
        socket, self._socket = self._socket, None
        if socket is None:
            return succeed(None)
        for running in (self._running, self._timer):
            if running is not None:
                running.cancel()
        if not self._uses_fallback:
            # The router may have granted a request whose response has not arrived.
            self._client.send_datagram(self._encode_deletion())
        socket.stopListening()
        if self._announcement_port is not None:
            self._announcement_port.stopListening()
        self._running = self._timer = self._announcement_port = None
        return succeed(None) if self._fallback is None else Deferred.fromCoroutine(self._fallback.close())

    def _run(self) -> None:
        self._timer = None
        running = self._running = Deferred.fromCoroutine(self._renew())
        running.addErrback(lambda failure: failure.trap(CancelledError) and None)

    async def _renew(self) -> None:
        # The timer is set first, because a callback may stop the mapper.
        try:
            mapped = await self._map()
            check_public(mapped.address[0])
        except PortMappingError as error:
            self._schedule(RETRY_INTERVAL)
            self._fail(error)
        else:
            self._schedule(min(MAX_RENEWAL_INTERVAL, max(MIN_RENEWAL_INTERVAL, mapped.seconds / 2)))
            self._succeed(mapped)

    def _schedule(self, pause: float) -> None:
        self._running, self._timer = None, self._reactor.callLater(pause, self._run)

    @property
    def _has_substitute(self) -> bool:
        return self._external is not None and self._external[1] != self._known_port

    def _succeed(self, mapped: PortMapping) -> None:
        self._missed_renewals = 0
        self._known_port = self._known_port or mapped.address[1]
        if not self._has_substitute:
            self._substitute_since = self._reclaim_at = self._reactor.seconds()
        if mapped.address != self._external:
            self._external, self._last_error = mapped.address, ""
            self._on_mapping_changed(mapped.address)
            self._on_result(mapped)

    def _fail(self, error: PortMappingError) -> None:
        if self._external is not None:
            self._missed_renewals += 1
            if isinstance(error, RouterTimeout) and self._missed_renewals <= MAX_MISSED_RENEWALS:
                return
            self._external, self._uses_fallback = None, False
            self._on_mapping_changed(None)
        if str(error) != self._last_error:
            self._last_error = str(error)
            self._on_result(error)

    def _log_result(self, result: PortMapping | PortMappingError) -> None:
        router = self._router[0]
        if isinstance(result, PortMapping):
            port = result.address[1]
            self.log.info("The router {router} has opened port {port} for this peer.", router=router, port=port)
        else:
            self.log.warn("The router {router} did not open a port for this peer: {why}.", router=router, why=result)

    def _encode_request(self, external: Address, lifetime: int) -> bytes:
        if self._uses_nat_pmp:
            return pmp_request(self._port, external[1], lifetime)
        return pcp_request(self._nonce, self._own, self._port, external, lifetime)

    def _encode_deletion(self) -> bytes:
        """The suggested address and port must be zero (RFC 6886, section 3.4, and RFC 6887, section 15.1)."""
        return self._encode_request((_ANY_HOST, 0), 0)

    def _encode_renewal(self) -> bytes:
        """A renewal suggests the assigned port, so that a restarted router restores it (RFC 6886, section 3.3)."""
        return self._encode_request(self._external or (_ANY_HOST, self._known_port or self._preferred_port), LIFETIME)

    async def _map(self) -> PortMapping:
        """Try the protocols in turn. A mapping is renewed only with the protocol that has created it."""
        failure: PortMappingError = RouterTimeout()
        if not self._uses_fallback:
            try:
                return await self._reclaim_if_due(_validated(await self._map_by_udp()))
            except PortMappingError as error:
                if self._external is not None or isinstance(error, NoPublicAddress):
                    raise
                failure = error
        port = self._known_port or self._preferred_port
        if self._fallback is None or (mapped := await self._fallback.map(port)) is None:
            raise failure
        self._uses_fallback = True
        return mapped

    async def _map_by_udp(self) -> PortMapping:
        """Request the mapping with PCP. Fall back to NAT-PMP if the router does not support PCP or does not respond."""
        if self._external is None:
            self._uses_nat_pmp = False
        if not self._uses_nat_pmp:
            try:
                response = self._client.send_request(
                    self._encode_renewal(), lambda data: read_pcp(data, self._nonce), ATTEMPT_TIMEOUTS
                )
                mapped: PortMapping = await response
            except PcpUnsupported:
                pass
            except RouterTimeout:
                if self._external is not None:
                    raise
            except PortMappingError:
                if self._external is None:
                    # Behind a second NAT, MiniUPnPd reports only a lack of resources. Its address shows the cause.
                    with contextlib.suppress(RouterTimeout):
                        check_public(await self._client.send_request(PMP_ADDRESS, read_pmp_address, ATTEMPT_TIMEOUTS))
                raise
            else:
                return mapped
        host: str = await self._client.send_request(PMP_ADDRESS, read_pmp_address, ATTEMPT_TIMEOUTS)
        self._uses_nat_pmp = True
        port, seconds = await self._client.send_request(
            self._encode_renewal(), lambda data: read_pmp(data, self._port), ATTEMPT_TIMEOUTS
        )
        return PortMapping((host, port), seconds, "NAT-PMP")

    async def _reclaim_if_due(self, current: PortMapping) -> PortMapping:
        """Try to replace a substitute with the known port, and otherwise keep the same substitute."""
        now = self._reactor.seconds()
        if not self._has_substitute or current.address[1] == self._known_port or now < self._reclaim_at:
            return current
        self._reclaim_at = now + min(MAX_RECLAIM_INTERVAL, (now - self._substitute_since) / 4)
        with contextlib.suppress(PortMappingError):  # A router may refuse a taken port instead of choosing another.
            mapped = await self._replace(current, self._known_port)
            if mapped.address[1] in (self._known_port, current.address[1]):
                return mapped
        return await self._replace(current, current.address[1])

    async def _replace(self, current: PortMapping, port: int) -> PortMapping:
        """Delete the mapping, and request one for an external port at once.

        While a mapping exists, the router returns its port whatever is suggested (RFC 6886, section 3.3, and RFC 6887,
        section 11.3). PCP's option PREFER_FAILURE then only yields an error, so it cannot test for a free port.
        """
        host = current.address[0]

        def read(data: bytes, is_deletion: bool) -> PortMapping | None:
            if self._uses_nat_pmp:
                granted = read_pmp(data, self._port)
                mapped = None if granted is None else PortMapping((host, granted[0]), granted[1], current.protocol)
            else:
                try:
                    mapped = read_pcp(data, self._nonce)
                except PcpUnsupported:
                    return None
            # Only the lifetime distinguishes a late response to the previous request.
            return mapped if mapped is not None and (mapped.seconds == 0) == is_deletion else None

        send = self._client.send_request
        with contextlib.suppress(PortMappingError):  # If the mapping remains, the next request renews it.
            await send(self._encode_deletion(), partial(read, is_deletion=True), ATTEMPT_TIMEOUTS)
        request = self._encode_request((host, port), LIFETIME)
        return _validated(await send(request, partial(read, is_deletion=False), ATTEMPT_TIMEOUTS))


def _validated(mapped: PortMapping) -> PortMapping:
    if ":" in mapped.address[0] or not (mapped.address[1] and mapped.seconds):
        raise PortMappingError(f"it sent an invalid {mapped.protocol} response")
    return mapped


# --- the default gateway


def _default_gateway(routes: Iterable[Route]) -> str | None:
    return next((route.gateway for route in routes if route.gateway and not route.prefix), None)


def find_router() -> str | None:
    """Return the address of the default gateway, or None if there is none."""
    return _default_gateway(read_routes())


def interface_for_port_mapping(interface: str, find: Callable[[], str | None] = find_router) -> str:
    """Return the address on which a peer that maps its port listens.

    A router cannot forward to 127.0.0.1, so loopback is replaced by this machine's address on the router's network.
    """
    router = find() if is_local(interface) else None
    return interface if router is None else source_address(router) or interface
