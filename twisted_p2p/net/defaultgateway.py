"""Finds the default gateway."""

from __future__ import annotations

from collections.abc import Iterable

from twisted_p2p.system.nettables import Route, parse_bsd_routes, parse_linux_routes, read_routes


def _default_gateway(routes: Iterable[Route]) -> str | None:
    return next((route.gateway for route in routes if route.gateway and not route.prefix), None)


def parse_linux_gateway(routes: str) -> str | None:
    """Return the default gateway from the text of Linux's /proc/net/route, or None if there is none."""
    return _default_gateway(parse_linux_routes(routes))


def parse_bsd_gateway(output: str) -> str | None:
    """Return the default gateway from the output of `netstat -rn` on macOS and BSD, or None if there is none."""
    return _default_gateway(parse_bsd_routes(output))


def parse_windows_gateway(output: str) -> str | None:
    """Return the default gateway from the output of `route print` on Windows, or None if there is none.

    The columns are destination, netmask and gateway in every locale.
    """
    for line in output.splitlines():
        fields = line.split()
        if fields[:2] == ["0.0.0.0", "0.0.0.0"] and len(fields) > 2 and fields[2].replace(".", "").isdigit():  # noqa: S104
            return fields[2]
    return None


def find_router() -> str | None:
    """Return the address of the default gateway, or None if there is none."""
    return _default_gateway(read_routes())
