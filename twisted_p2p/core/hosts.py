"""Hosts and ports, in programs, on the command line and on the wire: one rule for all.

What is written gets its one plain spelling, which every peer takes; a BadAddress says what is wrong with anything else.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable

from twisted_p2p.core.groups import NUMBERS, is_nobodys
from twisted_p2p.core.redaction import redact
from twisted_p2p.errors import BadAddress

PORT = 5050
"""Where a genesis listens, unless it is told otherwise."""
PORT_MAX = 65535
HOST_PATTERN = r"^[0-9A-Za-z._:%-]{1,253}\Z"
"""What travels as a host. Peers hang up on anything else."""
_PEER = re.compile("[0-9A-Fa-f]{64}")
_PORT = re.compile("[0-9]{1,5}")
_LABEL = re.compile("[0-9A-Za-z_][0-9A-Za-z_-]{0,62}")
"""A part of a name: RFC 1123, 2.1, and the underscore, which the names of containers have."""


def address_text(host: str, port: int) -> str:
    """HOST:PORT, with brackets around an IPv6 host."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def read_port(value: object, least: int = 1) -> int:
    """A port, from a number or its digits.

    Args:
        least: 0 where any free port may be asked for.
    Raises:
        BadAddress: it is none.
    """
    number = int(value) if isinstance(value, str) and _PORT.fullmatch(value) else value
    if not isinstance(number, int) or isinstance(number, bool) or not least <= number <= PORT_MAX:
        raise BadAddress(f"{redact(value)} is no port: a port is a number from {least} to {PORT_MAX}.")
    return number


def read_host(value: object) -> str:
    """The plain spelling of a host: an address as RFC 5952 has it, a name in ASCII (IDNA).

    Brackets around an IPv6 address may be there. An IPv4 address in IPv6's spelling is that IPv4 one.

    Raises:
        BadAddress: it is none.
    """
    if isinstance(value, ipaddress.IPv4Address | ipaddress.IPv6Address):
        value = str(value)
    if not isinstance(value, str):
        raise BadAddress(f"{redact(value)} is no host: a host is a text, like '192.0.2.7' or 'peer.example'.")
    try:
        return _plain(value)
    except ValueError as error:
        raise BadAddress(f"{redact(value)} is no host: {error}.") from None


def read_address(text: str, port_needed: bool = True) -> tuple[str, int | None]:
    """Read HOST:PORT, where an IPv6 host is in brackets; without a port it is None.

    Raises:
        BadAddress: it is no address.
    """
    host, colon, port = text.rpartition(":")
    if not port_needed and (not colon or text.endswith("]")):
        host, port = text, ""
    elif not _PORT.fullmatch(port) or not 1 <= int(port) <= PORT_MAX:
        raise BadAddress(f"{redact(text)} is no address: {BadAddress()}")
    if not host or (":" in host) != (host.startswith("[") and host.endswith("]")):
        raise BadAddress(f"{redact(text)} is no address: {BadAddress()}")
    try:
        return _plain(host), int(port) if port else None
    except ValueError as error:
        raise BadAddress(f"{redact(text)} is no address: {error}.") from None


def as_address(value: object) -> tuple[str, int | None]:
    """An address that a program gives: (host, port), where the port may be None, or the text HOST[:PORT].

    Raises:
        BadAddress: it is none.
    """
    if isinstance(value, str):
        return read_address(value, port_needed=False)
    if isinstance(value, tuple | list) and len(value) == 2:
        host, port = value
        return read_host(host), None if port is None else read_port(port)
    raise BadAddress(f"{redact(value)} is no address: give (host, port), or 'HOST:PORT'.")


def read_contact(host: object, port: object = None, advice: str = "") -> tuple[str, int]:
    """The address through which a program wants to join.

    It is given as a host and a port, or HOST:PORT, or a host alone, which has the usual port.

    Args:
        advice: for whoever gives two ports, and may have meant something else by the second one.
    Raises:
        BadAddress: that is no address.
    """
    if port is not None:
        if _has_port(host):
            raise BadAddress(
                f"{redact(host)} has a port already, and {redact(port)} is a second one: give only one.{advice}"
            )
        return read_host(host), read_port(port)
    if (isinstance(host, str) and host.count(":") < 2) or str(host).startswith("["):
        name, named = as_address(host)
        return name, named or PORT
    return read_host(host), PORT


def _has_port(host: object) -> bool:
    """Whether what should be a host alone is a whole address."""
    try:
        return as_address(host)[1] is not None
    except BadAddress:
        return False


def read_contacts(addresses: object) -> list[tuple[str, int]]:
    """The same for several addresses, each as (host, port) or HOST:PORT; one alone may be without its list."""
    is_pair = isinstance(addresses, tuple) and len(addresses) == 2 and isinstance(addresses[1], int)
    if is_pair or isinstance(addresses, str) or not isinstance(addresses, Iterable):
        addresses = [addresses]
    contacts = []
    for address in addresses:
        host, port = as_address(address)
        if port is None:
            raise BadAddress(f"{redact(address)} is no address: {BadAddress()}")
        contacts.append((host, port))
    return contacts


def plain_subject(text: str) -> str:
    """The one spelling of what a ban names, a peer's id or an address; anything else stays as it is."""
    if _PEER.fullmatch(text):
        return text.lower()
    try:
        return read_host(text)
    except BadAddress:
        return text


def check_reachable(host: str) -> None:
    """Raises BadAddress where no other peer can reach us at this host, in its plain spelling."""
    if is_nobodys(host):
        raise BadAddress(f"{host} is no address at which others reach this peer.")


def _plain(host: str) -> str:
    """Raises ValueError, which says what a host is like."""
    if ":" in host or host.startswith("["):
        plain = _ipv6(host.removeprefix("[").removesuffix("]") if host.endswith("]") else host)
    else:
        written = host if host.isascii() else _ascii(host)
        plain = _ipv4(written) if NUMBERS.fullmatch(written) else _name(written)
    if not re.match(HOST_PATTERN, plain):
        raise ValueError("a host has at most 253 letters, digits, dots, hyphens and underscores")
    return plain


def _ipv6(host: str) -> str:
    try:
        address = ipaddress.IPv6Address(host)
    except ValueError:
        raise ValueError("a host is a name, an IPv4 address, or an IPv6 address like ::1, without a port") from None
    return str(address.ipv4_mapped or address)


def _ipv4(host: str) -> str:
    """Of the old spellings those are taken that mean the same to everybody: 127.1 is 127.0.0.1, and 0 is 0.0.0.0."""
    parts = host.split(".")
    is_plain = all(part.isdigit() and len(part) <= 10 and str(int(part)) == part for part in parts)
    if is_plain and (len(parts) > 1 or host == "0") and len(parts) <= 4:
        *heads, last = map(int, parts)
        if max(heads, default=0) <= 255 and last < 256 ** (4 - len(heads)):
            return str(ipaddress.IPv4Address(bytes(heads) + last.to_bytes(4 - len(heads), "big")))
    raise ValueError("an IPv4 address has four numbers from 0 to 255, without zeros before them")


def _name(host: str) -> str:
    if not all(_LABEL.fullmatch(label) for label in host.removesuffix(".").split(".")):
        raise ValueError("a name has letters, digits, hyphens and underscores, in parts with a dot between them")
    return host


def _ascii(name: str) -> str:
    """A name as name servers know it (IDNA 2008), with underscores, which that forbids."""
    import idna  # its tables take some milliseconds to load, and few need them

    labels = re.split("[.。．｡]", name)  # noqa: RUF001  # as UTS 46 has them
    if "local" in [label.lower() for label in labels if label][-1:]:
        # RFC 6762, 16: such names are asked for in UTF-8, which does not travel here.
        raise ValueError("a name in .local that is not all ASCII is not found by every peer; give an IP address")
    try:
        return ".".join(part if part.isascii() else idna.encode(part, uts46=True).decode() for part in labels)
    except idna.IDNAError:
        raise ValueError("it has a character that no name of a host has") from None
