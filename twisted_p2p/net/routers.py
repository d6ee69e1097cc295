"""Finds the router at home, and this machine's address on its network."""

from __future__ import annotations

import socket
from collections.abc import Iterable

from twisted_p2p.system.nettables import Route, parse_bsd_routes, parse_linux_routes, read_routes


def _default_gateway(routes: Iterable[Route]) -> str | None:
    return next((route.gateway for route in routes if route.gateway and not route.prefix), None)


def router_in(routes: str) -> str | None:
    """The default router in the text of /proc/net/route, on Linux; None if there is none."""
    return _default_gateway(parse_linux_routes(routes))


def router_said(output: str) -> str | None:
    """The default router in the output of `netstat -rn`, on macOS and BSD; None if there is none."""
    return _default_gateway(parse_bsd_routes(output))


def router_printed(output: str) -> str | None:
    """The default router in the output of `route print`, on Windows; None if there is none.

    The columns are destination, netmask and gateway, in any language.
    """
    for line in output.splitlines():
        fields = line.split()
        if fields[:2] == ["0.0.0.0", "0.0.0.0"] and len(fields) > 2 and fields[2].replace(".", "").isdigit():  # noqa: S104
            return fields[2]
    return None


def find_router() -> str | None:
    """The address of the router through which this machine reaches the Internet; None if there is none."""
    return _default_gateway(read_routes())


def address_towards(router: str) -> str:
    """This machine's address in the network of the router. This sends nothing."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((router, 9))
        return str(probe.getsockname()[0])
