"""Reads the IPv4 routing table and the ARP table of Windows through the IP Helper API.

The output of `route print` and `arp -a` depends on the language and on the console's code page; this API does not.
"""

import ctypes
import msvcrt  # noqa: F401  # elsewhere, importing this module fails with ModuleNotFoundError
import socket
import struct
import sys
from collections.abc import Iterator
from ctypes import wintypes
from typing import Any

assert sys.platform == "win32"  # makes the type checker skip this file on other systems

_iphlpapi = ctypes.WinDLL("iphlpapi")

_ROUTE_ROW = struct.Struct("<4sI4x4sII12xI16x")
"""MIB_IPFORWARDROW: destination, mask, next hop, interface index, type and primary metric."""
_ARP_ROW = struct.Struct("<II8s4sI")
"""MIB_IPNETROW: interface index, length of the MAC address, MAC address, IPv4 address and type."""
_INDIRECT_ROUTE, _INVALID_ENTRY = 4, 2
_INSUFFICIENT_BUFFER = 122
_MAX_ALIAS = 257


def _read_rows(function: Any, row: struct.Struct) -> Iterator[tuple[Any, ...]]:
    """Read a table that consists of a 32-bit count and the rows. It may grow between two calls."""
    size = wintypes.ULONG(4096)
    for _ in range(4):
        table = ctypes.create_string_buffer(size.value)
        error = function(table, ctypes.byref(size), False)
        if error != _INSUFFICIENT_BUFFER:
            break
    if error:
        raise ctypes.WinError(error)
    data = table.raw
    return row.iter_unpack(data[4 : 4 + int.from_bytes(data[:4], "little") * row.size])


def _interface_name(index: int) -> str:
    """Return the alias of an interface, such as "Wi-Fi", or "" if the interface no longer exists."""
    luid, alias = ctypes.c_uint64(), ctypes.create_unicode_buffer(_MAX_ALIAS)
    if not _iphlpapi.ConvertInterfaceIndexToLuid(wintypes.ULONG(index), ctypes.byref(luid)):
        _iphlpapi.ConvertInterfaceLuidToAlias(ctypes.byref(luid), alias, ctypes.c_size_t(_MAX_ALIAS))
    return str(alias.value)


def read_routes() -> list[tuple[str, str, int, str]]:
    """Return the interface, destination, prefix length and gateway of each route, lowest metric first."""
    rows = sorted(_read_rows(_iphlpapi.GetIpForwardTable, _ROUTE_ROW), key=lambda row: row[-1])
    names = {index: _interface_name(index) for index in {row[3] for row in rows}}
    return [
        (
            names[index],
            socket.inet_ntoa(destination),
            mask.bit_count(),
            socket.inet_ntoa(next_hop) if kind == _INDIRECT_ROUTE and any(next_hop) else "",
        )
        for destination, mask, next_hop, index, kind, _ in rows
    ]


def read_arp_table() -> dict[tuple[str, str], str]:
    """Return the resolved MAC addresses by interface name and IPv4 address."""
    rows = list(_read_rows(_iphlpapi.GetIpNetTable, _ARP_ROW))
    names = {index: _interface_name(index) for index in {row[0] for row in rows}}
    return {
        (names[index], socket.inet_ntoa(host)): mac[:length].hex(":")
        for index, length, mac, host, kind in rows
        if kind != _INVALID_ENTRY and any(mac[:length])
    }
