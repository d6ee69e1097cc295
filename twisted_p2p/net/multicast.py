"""Keeps a UDP socket's multicast memberships in line with the machine's interfaces."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.error import MulticastJoinError
from twisted.logger import Logger
from twisted.python.failure import Failure

_HARMLESS = (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.ENODEV)
"""Errors of a join which mean that the socket is already a member on that interface, or that the address is gone."""


def _udp_socket() -> socket.socket:
    return socket.socket(socket.AF_INET, socket.SOCK_DGRAM)


class GroupMemberships:
    """The memberships of one listening socket in one multicast group.

    Linux allows a socket 20 memberships (the sysctl `igmp_max_memberships`). Unbound spare sockets hold any further
    ones: by default (`IP_MULTICAST_ALL`) Linux delivers a group's datagrams to every socket bound to their port.

    Args:
        transport: The `IMulticastTransport` that receives the group's datagrams.
        group: The IPv4 address of the group.
        make_socket: Returns a new UDP socket.
    """

    log = Logger()

    def __init__(self, transport: Any, group: str, make_socket: Callable[[], socket.socket] = _udp_socket) -> None:
        self._transport, self._group, self._make_socket = transport, group, make_socket
        self._joined: set[str] = set()
        self._reported: set[str] = set()
        self._spares: list[socket.socket] = []

    def reconcile(self, hosts: Sequence[str]) -> None:
        """Be a member on exactly the interfaces that have these addresses. Log each failure once.

        This repeats every join, because an interface that is recreated with the same address loses its memberships
        without notice.
        """
        # Leave first: two addresses of one interface share a membership, which the remaining address then renews.
        for host in sorted(self._joined.difference(hosts)):
            self._transport.leaveGroup(self._group, host).addErrback(Failure.trap, MulticastJoinError)
        self._joined.intersection_update(hosts)
        self._reported.intersection_update(hosts)
        # The old spares stay open until the new ones have joined, so that no interface leaves the group in between.
        old_spares, self._spares = self._spares, []
        for host in hosts:
            joining = self._transport.joinGroup(self._group, host)
            joining.addCallbacks(self._on_joined, self._on_join_failed, callbackArgs=(host,), errbackArgs=(host,))
        for spare in old_spares:
            spare.close()

    def close(self) -> None:
        """Close the spare sockets. The transport's memberships end when its owner closes it."""
        while self._spares:
            self._spares.pop().close()

    def _on_joined(self, _: object, host: str) -> None:
        self._joined.add(host)
        self._reported.discard(host)

    def _on_join_failed(self, failure: Failure, host: str) -> None:
        failure.trap(MulticastJoinError)
        # Twisted passes the group, the interface, and then the arguments of the OSError.
        error = OSError(*getattr(failure.value, "args", ())[2:])
        if error.errno == errno.ENOBUFS:
            try:
                self._join_on_spare(host)
            except OSError as spare_error:
                self._report(host, spare_error)
        elif host not in self._joined:
            self._report(host, error)

    def _join_on_spare(self, host: str) -> None:
        request = socket.inet_aton(self._group) + socket.inet_aton(host)
        if self._spares:
            try:
                self._spares[-1].setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
        spare = self._make_socket()
        try:
            spare.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        except OSError:
            spare.close()
            raise
        self._spares.append(spare)

    def _report(self, host: str, error: OSError) -> None:
        if error.errno not in _HARMLESS and host not in self._reported:
            self._reported.add(host)
            self.log.warn(
                "Cannot join the multicast group {group} on {host}: {error}. Until a retry succeeds, peers on that"
                " network cannot discover this peer; give them its address or an invitation.",
                group=self._group,
                host=host,
                error=error,
            )
