"""The files that say who may join: the network's keys, and lists of peers and addresses.

What is wrong with one is an AccessError, one sentence with the file and the line, and never with what a key file holds.
"""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Iterator, Sequence

import attrs
from twisted.logger import Logger

from twisted_p2p.core.links.access import KEYS_MAX, Access, PeerList, Range, derive_key
from twisted_p2p.core.redaction import redact_text
from twisted_p2p.errors import AccessError
from twisted_p2p.store.networkkeys import HOW, BadKey, check_whole, find_keys, may_be_two
from twisted_p2p.store.paths import BadPath, full_path
from twisted_p2p.store.privacy import advice
from twisted_p2p.store.textinput import numbered_lines

_log = Logger()

_PEER = re.compile("[0-9a-f]{64}")
_SHOWN = 80
"""Characters of a bad line that are shown."""

Path = str | os.PathLike[str]


def _full(path: Path | None) -> str | None:
    try:
        return None if path is None else full_path(path)
    except BadPath as error:
        raise AccessError(f"It can't be read who may join: {error}") from None


@attrs.frozen
class AccessFiles:
    """The files that say who may join; None: there is no such file.

    They are read again later, when the program may have another folder, so their paths are taken as they are now.

    Attributes:
        network_key: a key a line, the first of which we prove with. Not everybody may be able to read it.
        allow, deny: a peer's id, an address or a range of addresses a line.
    Raises:
        AccessError: a path leads nowhere.
    """

    network_key: str | None = attrs.field(default=None, converter=_full)
    allow: str | None = attrs.field(default=None, converter=_full)
    deny: str | None = attrs.field(default=None, converter=_full)

    def read(self, network: str, known: Sequence[bytes] = ()) -> Access:
        """The access rules that the files hold now.

        Args:
            known: the keys of the network until now, as `Access` has them.
        Raises:
            AccessError
        """
        secrets = [] if self.network_key is None else read_keys(self.network_key, network, known)
        return Access(
            tuple(derive_key(secret, network) for secret in secrets),
            None if self.allow is None else read_list(self.allow),
            PeerList() if self.deny is None else read_list(self.deny),
        )

    def __bool__(self) -> bool:
        return any(path is not None for path in (self.network_key, self.allow, self.deny))


def read_keys(path: Path, network: str = "", known: Sequence[bytes] = ()) -> list[bytes]:
    """The keys in a file, of which there is at least one.

    Args:
        network, known: its name, and its keys until now, from `derive_key`.
    Raises:
        AccessError
    """
    try:
        found = find_keys(_lines(path, is_secret=True))
        check_whole(found, network, known)
    except BadKey as error:
        raise AccessError(f"{os.fspath(path)}, {error}") from None
    if not found:
        raise AccessError(f"The network key file {path} has no key in it; {HOW}")
    if len(found) > KEYS_MAX:
        raise AccessError(
            f"The network key file {path} has {len(found)} keys; it may have {KEYS_MAX}: drop the oldest."
        )
    for number, key in found:
        if may_be_two(key) and derive_key(key, network) not in known:
            _log.warn(
                "{place} is taken for one key, and has the length of two: if it is two, put each on a line of its own.",
                place=_place(path, number),
            )
    return [key for _, key in found]


def read_list(path: Path) -> PeerList:
    """The peers, addresses and ranges in a file. Raises AccessError."""
    peers: list[str] = []
    ranges: list[Range] = []
    for number, line in _lines(path):
        text = line.partition("#")[0].strip()
        if not text:
            continue
        if _PEER.fullmatch(text.lower()):
            peers.append(text.lower())
            continue
        try:
            ranges.append(_range(text))
        except ValueError:
            shown = ascii(text[:_SHOWN])
            raise AccessError(
                f"{_place(path, number)}: {shown} is no peer's id (64 hex digits), no IP address, and no range of them "
                "(like 192.0.2.0/24, without bits below its prefix)."
            ) from None
    if not (peers or ranges):
        _log.warn("{path} names nobody: it is empty, or all of it is a comment.", path=os.fspath(path))
    return PeerList.of(peers, ranges)


def _range(text: str) -> Range:
    """The range that a text names. One address is a range, too; an IPv4 address in IPv6's spelling is that IPv4 one."""
    found = ipaddress.ip_network(text)
    if isinstance(found, ipaddress.IPv6Network):
        mapped, bits = found.network_address.ipv4_mapped, found.prefixlen - 96
        if mapped is not None and bits >= 0:
            return ipaddress.IPv4Network((mapped, bits))
    return found


def _place(path: Path, number: int) -> str:
    return f"{os.fspath(path)}, line {number}"


def _lines(path: Path, is_secret: bool = False) -> Iterator[tuple[int, str]]:
    """Lines with their numbers, without the blanks around them, and not the empty ones."""
    try:
        with open(path, "rb") as file:
            if is_secret and (todo := advice(file.fileno(), path)):
                raise AccessError(f"Others can read the network key file {path}: {todo}")
            data = file.read()
    except OSError as error:
        # A user may give the key itself in place of its file. The OSError has the path, too.
        shown = redact_text(str(path)) if is_secret else path
        raise AccessError(f"The file {shown} can't be read: {error.strerror}.") from (None if is_secret else error)
    try:
        yield from numbered_lines(data)
    except ValueError as error:
        raise AccessError(f"The file {path} is no text: {error}.") from None
