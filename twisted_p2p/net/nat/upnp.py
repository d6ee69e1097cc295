"""Maps a port with UPnP IGD: finds the gateway's service with SSDP, and runs `upnp_worker` for the requests.

The discovery of miniupnpc is not used, because it fetches and parses a description from every device that responds.
"""

import contextlib
import importlib.util
import json
import re
import subprocess
import sys
import zlib
from collections.abc import Callable
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.protocol import DatagramProtocol
from twisted.internet.task import deferLater

from twisted_p2p.net.nat import upnp_worker
from twisted_p2p.net.nat.portmap import (
    LIFETIME,
    Address,
    NoPublicAddress,
    PortMapping,
    PortMappingError,
    RouterTimeout,
    check_public,
)
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

SSDP_GROUP, SSDP_PORT = "239.255.255.250", 1900
SEARCH_TIMEOUTS = (0.5, 1.5)
"""The timeout of each search, in seconds. A device may delay its response by one second (MX)."""
REMOVAL_WAIT = 2.0
"""Seconds that a stop waits for the removal, because a container ends all its processes. The worker then continues."""
_POLL_INTERVAL = 0.05
_SPARE_PORTS = _MAX_LOCATIONS = 4
_RESPONSE_DELAY = 1.0
_DEVICE = "urn:schemas-upnp-org:device:InternetGatewayDevice:"


class GatewaySearch(DatagramProtocol):
    """Asks for the URLs of the gateway's descriptions, and ignores all other devices."""

    noisy = False

    def __init__(self, router: str) -> None:
        self._router = router
        self.locations: dict[str, None] = {}

    def logPrefix(self) -> str:
        """Name this socket in Twisted's "starting on" log line."""
        return "UPnP search (UDP)"

    def send(self) -> None:
        """Search for both IGD versions. The unicast copy lets the response pass this machine's firewall."""
        assert self.transport is not None
        for host in (self._router, SSDP_GROUP):
            for version in (1, 2):
                headers = f'HOST: {host}:{SSDP_PORT}\r\nMAN: "ssdp:discover"\r\nMX: 1\r\nST: {_DEVICE}{version}'
                with contextlib.suppress(OSError):  # the search then times out
                    self.transport.write(f"M-SEARCH * HTTP/1.1\r\n{headers}\r\n\r\n".encode(), (host, SSDP_PORT))

    def datagramReceived(self, data: bytes, address: Address) -> None:
        """Accept a response from the gateway that points to the gateway."""
        text = data.decode("latin-1")
        if address[0] == self._router and _DEVICE in text:
            found = re.search(r"(?im)^location:[ \t]*(\S+)", text)
            if found and upnp_worker.is_url_of(found[1], self._router) and len(self.locations) < _MAX_LOCATIONS:
                self.locations[found[1]] = None


def start_worker(request: dict[str, Any]) -> subprocess.Popen[bytes]:
    """Start `upnp_worker` in its own session, where Ctrl-C does not reach it. Raises PortMappingError."""
    if getattr(sys, "frozen", False) or not sys.executable:
        raise PortMappingError("it offers UPnP, which a frozen program cannot use", "Enable PCP or NAT-PMP on it.")
    if importlib.util.find_spec("miniupnpc") is None:
        raise PortMappingError("it offers UPnP, which needs the extra upnp", "Run pip install miniupnpc.")
    command = [sys.executable, "-I", "-S", upnp_worker.__file__, json.dumps(request), *map(str, sys.path)]
    try:
        return subprocess.Popen(  # noqa: S603  # our own script, without a shell
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True
        )
    except OSError as error:
        raise PortMappingError(
            f"the process for UPnP cannot start ({error.strerror})", "Allow this program to start processes."
        ) from None


class UpnpClient:
    """Requests and removes one mapping. The arguments are those of `PortMapper`."""

    def __init__(
        self,
        reactor: IPeerReactor,
        router: str,
        own: str,
        port: int,
        start: Callable[[dict[str, Any]], Any] = start_worker,
    ) -> None:
        self._reactor, self._router, self._own, self._port, self._start = reactor, router, own, port, start
        self._search = GatewaySearch(router)
        self._socket: Any = None
        self._last_request: dict[str, Any] | None = None
        self._mapped_port = 0

    async def map(self, preferred_port: int) -> PortMapping | None:
        """Create or renew the mapping. Return None if the router does not offer UPnP. Raises PortMappingError."""
        # A router may serve its description on another port after each restart.
        if not (locations := await self._find_locations()):
            return None
        try:
            mapping = await self._request(locations, preferred_port)
        except NoPublicAddress:
            # The device with the working WAN connection may respond later than the first.
            await deferLater(self._reactor, _RESPONSE_DELAY)
            if len(self._search.locations) == len(locations):
                raise
            mapping = await self._request([*self._search.locations], preferred_port)
        self._mapped_port = mapping.address[1]
        return mapping

    async def _request(self, locations: list[str], preferred_port: int) -> PortMapping:
        # The spare ports are the same at each start, so that earlier invitations keep working.
        spare = [20_000 + zlib.crc32(f"{n} {self._own} {self._port}".encode()) % 40_000 for n in range(_SPARE_PORTS)]
        ports = [*dict.fromkeys([preferred_port, self._mapped_port or self._port, self._port, *spare])]
        request = {"locations": locations, "router": self._router, "own": self._own, "port": self._port, "ports": ports}
        with self._start(request | {"lifetime": LIFETIME, "previous": self._mapped_port}) as worker:
            self._last_request = request
            try:
                has_ended = await self._wait(lambda: worker.poll() is not None, upnp_worker.TIMEOUT)
                return _read_result(worker.stdout.read() if has_ended else b"")
            finally:
                worker.kill()

    async def close(self) -> None:
        """Remove the mapping, including one whose request was interrupted."""
        if self._socket is not None:
            self._socket.stopListening()
        request, self._last_request, self._socket = self._last_request, None, None
        if request is not None:
            with contextlib.suppress(PortMappingError):  # the mapping then expires
                worker = self._start(request | {"lifetime": 0})
                worker.stdout.close()
                await self._wait(lambda: worker.poll() is not None, REMOVAL_WAIT)

    async def _find_locations(self) -> list[str]:
        try:
            self._socket = self._socket or self._reactor.listenUDP(  # type: ignore[call-arg]  # it has defaults
                0, self._search, interface=self._own
            )
        except CannotListenError:  # this machine has lost its address
            return []
        self._search.locations.clear()
        for timeout in SEARCH_TIMEOUTS:
            self._search.send()
            if await self._wait(lambda: bool(self._search.locations), timeout):
                break
        return [*self._search.locations]

    async def _wait(self, is_done: Callable[[], bool], timeout: float) -> bool:
        """Poll a condition, because a reactor outside the main thread gets no signal when a child exits."""
        deadline = self._reactor.seconds() + timeout
        while not is_done() and self._reactor.seconds() < deadline:
            await deferLater(self._reactor, _POLL_INTERVAL)
        return is_done()


def _read_result(output: bytes) -> PortMapping:
    """Parse the output of the worker. Raises PortMappingError."""
    try:
        result = json.loads(output)
    except ValueError:
        result = {}
    if "refusal" in result:
        raise PortMappingError(f"it refused the UPnP request ({result['refusal']})")
    if "host" in result:
        check_public(result["host"])
    if "port" not in result:
        raise RouterTimeout(
            "its UPnP service sent no valid response in time", "Restart the router, or forward a port manually."
        )
    return PortMapping((result["host"], result["port"]), LIFETIME, "UPnP")
