"""Adds or removes one UPnP port mapping with miniupnpc, as a short-lived child process.

The library blocks, cannot be interrupted, and buffers a response of any length. A process bounds its time and memory,
and contains a crash of its parser. This file runs as a script, so it imports nothing from the package.
"""

from __future__ import annotations

import contextlib
import faulthandler
import ipaddress
import json
import re
import sys
from collections.abc import Sequence
from typing import Any

DESCRIPTION = "twisted_p2p"
"""Marks our mappings in the router's table."""
TIMEOUT = 10.0
"""Seconds after which the process ends itself, even if its parent has exited."""
_MAX_MEMORY = 256 * 2**20
_MAX_LISTED = 64
"""How many entries of the router's table are read. Each takes one request."""
_CONFLICT = "ConflictInMappingEntry"
_LEASE_ERRORS = "OnlyPermanentLeasesSupported", "Invalid Args"
"""How routers refuse a limited lease: with error 725 of IGD 1, or in some models with the general error 402."""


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
            if lifetime and str(error) in _LEASE_ERRORS:
                return self._request(port, 0)
            if str(error).startswith("Miniupnpc"):
                raise  # The router has not responded, and may have added the mapping.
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


def handle(client: Any, request: dict[str, Any]) -> dict[str, Any]:
    """Carry out a request of `UpnpClient`. A lifetime of 0 removes the mapping. An empty result means failure."""
    if not is_url_of(client.selectigd(request["location"]), request["router"]):
        return {}
    table = MappingTable(client, (request["own"], request["port"]))
    if request["lifetime"]:
        return table.add(request["ports"], request["lifetime"])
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
