"""Looks up whether a peer's own address is public, and whether another user listens at the default address."""

import contextlib
import socket
from collections.abc import Callable

import attrs
from twisted.logger import Logger

from twisted_p2p.core.address_parsing import DEFAULT_ADDRESS, address_text
from twisted_p2p.core.ip_ranges import is_address, is_public
from twisted_p2p.system.socket_owner import other_login_user

_log = Logger(namespace="p2p")


def resolve(name: str) -> list[str]:
    """Return the addresses of a host name, or none if it does not resolve. This blocks."""
    with contextlib.suppress(OSError, UnicodeError):
        return [str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    return []


@attrs.define(eq=False, repr=False)
class Exposure:
    """The look-ups for one peer.

    Attributes:
        resolve: Returns the addresses of a host name.
        find_other_user: Returns the name of another login user who listens at an address, or "".
    """

    resolve: Callable[[str], list[str]] = resolve
    find_other_user: Callable[[tuple[str, int]], str] = other_login_user
    _public_names: dict[str, bool] = attrs.field(factory=dict)
    _reported_user: str = ""

    @classmethod
    def in_memory(cls) -> Exposure:
        """Return the look-ups for a reactor without sockets, to which this machine's names and users do not apply."""
        return cls(lambda name: [], lambda address: "")

    def is_public(self, host: str) -> bool:
        """Return whether the peer's own host is a public address, or the name of one. Names are resolved once."""
        if is_address(host):
            return is_public(host)
        if host not in self._public_names:
            self._public_names[host] = any(map(is_public, self.resolve(host)))
        return self._public_names[host]

    def is_other_users(self, address: tuple[str, int]) -> bool:
        """Return whether this is the default address, and another login user listens there. Log each such user once."""
        user = self.find_other_user(address) if address == DEFAULT_ADDRESS else ""
        if user and user != self._reported_user:
            self._reported_user = user
            _log.warn(
                "Not joining the program at {address}, because it belongs to the user {user}. To join it, use --join "
                "{address} (in Python: join_network({address!r})).",
                address=address_text(*address),
                user=user,
            )
        return bool(user)
