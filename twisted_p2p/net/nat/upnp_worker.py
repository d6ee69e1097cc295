"""Adds or removes one UPnP port mapping with miniupnpc, as a short-lived child process.

The library blocks, cannot be interrupted, and buffers a response of any length. A process bounds its time and memory,
and contains a crash of its parser. This file runs as a script, so it imports nothing from the package.

- If the router has several WAN connections, the one that is connected and has a public address is used.
- A port is looked up before an entry is added or deleted, and only an entry with our address, port and description is
  changed. If the port is taken, four others are tried, which are the same at each start. Each renewal tries the known
  port first, and removes the substitute after a success.
- After a conflict (error 718) for a renewal, our entry is deleted and added again.
- After any other refusal, a permanent lease is requested, which IGD 2 limits to a week. If the peer is killed, that
  mapping remains until the user deletes it, or a peer on the same address and port stops.
- A stop waits at most two seconds for the removal, which then continues in this process.

The library needs these workarounds:

- Given a description, it uses the first WAN connection, even if that is down. If that one has no public address, this
  module lists the gateway's connections, and gives the library a description of each in turn, from a loopback port.
- It counts any response without an error code as success, so each mapping is read back.
- A failed look-up has the same result as a free port, so the start of the router's list is read too.
- Its `AddAnyPortMapping`, from IGD 2, takes no lease, so `AddPortMapping` is used with both versions.
"""

import contextlib
import faulthandler
import ipaddress
import json
import re
import socket
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any
from urllib.parse import urljoin, urlsplit
lazy import http.client

DESCRIPTION = "twisted_p2p"
"""Marks our mappings in the router's table."""
TIMEOUT = 10.0
"""Seconds after which the process ends itself, even if its parent has exited."""
_MAX_MEMORY = 256 * 2**20
_MAX_LISTED = 64
"""How many entries of the router's table are read. Each takes one request."""
_CONFLICT = "ConflictInMappingEntry"
_MAX_DESCRIPTION_BYTES, _MAX_CONNECTIONS, _HTTP_TIMEOUT = 2**18, 16, 3.0
_WAN_SERVICE = re.compile(r"urn:schemas-upnp-org:service:WAN(?:IP|PPP)Connection:[0-9]")


def is_url_of(url: str, host: str) -> bool:
    """Return whether a URL leads to `host`. The form is strict, so that the library's parser cannot disagree."""
    return re.fullmatch(rf"http://{re.escape(host)}(:[0-9]{{1,5}})?/[!-~]{{0,512}}", url) is not None


class MappingTable:
    """The TCP mappings of an Internet gateway device (IGD), through the actions that IGD 1 and IGD 2 share.

    Args:
        client: A `miniupnpc.UPnP` that has selected the gateway.
        target: The peer's private address and port.
    """

    def __init__(self, client: Any, target: tuple[str, int]) -> None:
        self._client, self._target = client, target
        self._own_entry = target, DESCRIPTION, True

    def add(self, ports: Sequence[int], lifetime: int) -> dict[str, Any]:
        """Map the first available external port. Return "host" and "port", only a private "host", or a "refusal"."""
        host = ipaddress.IPv4Address(self._client.externalipaddress() or 0)
        if not host.is_global:
            return {"host": str(host)}
        refusal = _CONFLICT
        for port in ports:
            # A router reports a conflict only between hosts. It would overwrite the entry of a program on this host.
            entry = self._look_up(port)
            if entry in (None, self._own_entry):
                refusal = self._request(port, lifetime)
                if entry is not None and refusal == _CONFLICT:
                    # Some routers refuse to overwrite an entry even for its owner, so the lease would run out.
                    self.remove([port])
                    refusal = self._request(port, lifetime)
                # The library takes any response without an error code for success.
                entry = self._look_up(port)
                if entry is None and not refusal:
                    return {}
            if entry is not None and entry[0] == self._target and entry[2]:
                return {"host": str(host), "port": port}
        return {"refusal": refusal}

    def remove(self, ports: Sequence[int]) -> None:
        """Delete our mapping. Another program may have taken its port since the router restarted."""
        for port in ports:
            if self._look_up(port) == self._own_entry:
                self._client.deleteportmapping(port, "TCP")
                return

    def _request(self, port: int, lifetime: int) -> str:
        """Send AddPortMapping. Return the name of the router's error, or ""."""
        try:
            self._client.addportmapping(port, "TCP", *self._target, DESCRIPTION, "", lifetime)
        except Exception as error:  # the library has no exception types, and gives only the name of the code
            if str(error).startswith("Miniupnpc"):
                raise  # The router has not responded, and may have added the mapping.
            if lifetime and str(error) != _CONFLICT:  # Routers refuse a limited lease with many different codes.
                return self._request(port, 0)
            return str(error)
        return ""

    def _look_up(self, port: int) -> tuple[tuple[str, int], str, bool] | None:
        """Return the target of an external port, its description and whether it is enabled; None if it is free."""
        if entry := self._client.getspecificportmapping(port, "TCP"):
            return entry[:2], entry[2], entry[3]
        # The library also returns None if the request has failed, so confirm with the router's list.
        for index in range(_MAX_LISTED):
            if (entry := self._client.getgenericportmapping(index)) is None:
                break
            if entry[:2] == (port, "TCP"):
                return entry[2], entry[3], entry[4] != "0"
        return None


def fetch_description(location: str) -> str:
    """Return a device's description, or "" after any failure. Redirects are not followed."""
    url = urlsplit(location)
    with (
        contextlib.suppress(OSError, ValueError, http.client.HTTPException),
        contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=_HTTP_TIMEOUT)) as connection,
    ):
        connection.request("GET", location.removeprefix(f"http://{url.netloc}"))
        return connection.getresponse().read(_MAX_DESCRIPTION_BYTES).decode("latin-1")
    return ""


def list_connections(description: str, location: str) -> list[tuple[str, str]]:
    """Return the service type and the control URL of each WAN connection. Like the library, tolerate invalid XML."""

    def element(name: str, text: str) -> str:
        found = re.search(f"<{name}>([^<]*)<", text)
        return found[1].strip() if found else ""

    base = element("URLBase", description) or location
    services = [(element("serviceType", each), element("controlURL", each)) for each in description.split("<service>")]
    found = []
    for kind, path in services:
        if path and _WAN_SERVICE.fullmatch(kind):
            with contextlib.suppress(ValueError):  # not a URL
                found.append((kind, urljoin(urljoin(base, "/"), path)))
    return found[:_MAX_CONNECTIONS]


def select_service(client: Any, kind: str, control_url: str) -> str:
    """Make the library use one service, and return the control URL that it has selected.

    The library accepts only the URL of a description, and takes its first connection. It is therefore given a
    description with just this service, from a loopback port.
    """
    body = f"<root><service><serviceType>{kind}</serviceType><controlURL>{control_url}</controlURL></service></root>"

    def respond() -> None:
        with contextlib.suppress(OSError), server.accept()[0] as connection, connection.makefile("rb") as request:
            while request.readline().strip():
                pass
            connection.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=respond, daemon=True).start()
        return str(client.selectigd(f"http://127.0.0.1:{server.getsockname()[1]}/"))


def _selections(client: Any, locations: Sequence[str], router: str) -> Iterator[Callable[[], str]]:
    """Yield a function that selects each of the gateway's WAN connections, starting with the library's own choices."""
    for location in locations:
        yield partial(client.selectigd, location)
    for location in locations:
        connections = list_connections(fetch_description(location), location)
        for kind, control_url in connections if len(connections) > 1 else ():
            if is_url_of(control_url, router):
                yield partial(select_service, client, kind, control_url)


def _rate_connection(client: Any) -> tuple[bool, bool, bool]:
    """Return whether the selected connection has a public address, has any address, and is not known to be down."""
    host, is_up = ipaddress.IPv4Address(0), True
    with contextlib.suppress(Exception):  # An unused connection may refuse either request.
        host = ipaddress.IPv4Address(client.externalipaddress() or 0)
        is_up = client.statusinfo()[0] in ("Connected", "Up")
    return host.is_global, not host.is_unspecified, is_up


def select_connection(client: Any, locations: Sequence[str], router: str) -> bool:
    """Select the WAN connection that is online, or else the best one. Return False if the gateway has none."""
    rated = []
    for select in _selections(client, locations, router):
        with contextlib.suppress(Exception):  # the library has no exception types
            if is_url_of(select(), router):
                if all(rating := _rate_connection(client)):
                    return True
                rated.append((rating, select))
    return bool(rated) and is_url_of(max(rated, key=lambda each: each[0])[1](), router)


def handle(client: Any, request: dict[str, Any]) -> dict[str, Any]:
    """Carry out a request of `UpnpClient`. A lifetime of 0 removes the mapping. An empty result means failure."""
    if not select_connection(client, request["locations"], request["router"]):
        return {}
    table = MappingTable(client, (request["own"], request["port"]))
    if request["lifetime"]:
        result = table.add(request["ports"], request["lifetime"])
        if (previous := request.get("previous")) and result.get("port", previous) != previous:
            with contextlib.suppress(Exception):  # The new mapping works, whether or not the substitute remains.
                table.remove([previous])
        return result
    table.remove(request["ports"])
    return {}


def main() -> None:
    """Read a request and the module search path from the arguments, and print the result. A failure prints nothing."""
    faulthandler.dump_traceback_later(TIMEOUT, exit=True)
    sys.path += sys.argv[2:]
    import miniupnpc

    if sys.platform != "win32":
        import resource

        with contextlib.suppress(OSError, ValueError):  # the limit may be lower already
            resource.setrlimit(resource.RLIMIT_DATA, (_MAX_MEMORY, _MAX_MEMORY))
    json.dump(handle(miniupnpc.UPnP(), json.loads(sys.argv[1])), sys.stdout)


if __name__ == "__main__":
    main()
