"""Multicast memberships, on a model of the Linux kernel."""

import errno
import os
import socket
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import MulticastJoinError
from twisted.logger import Logger, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.net.lan_discovery import GroupMemberships

GROUP = "239.255.50.50"


class Kernel:
    """Interface indexes by address, the open sockets, and the limit of memberships per socket."""

    def __init__(self) -> None:
        self.indexes: dict[str, int] = {}
        self.sockets: list[Socket] = []
        self.limit = 20

    def make_socket(self) -> Any:
        """Open a socket."""
        self.sockets.append(Socket(self))
        return self.sockets[-1]

    def receiving(self) -> set[int]:
        """Return the existing interfaces on which a socket is a member."""
        return {index for each in self.sockets for index in each.memberships} & {*self.indexes.values()}


class Socket:
    """Both a plain socket and Twisted's multicast transport."""

    def __init__(self, kernel: Kernel) -> None:
        self.kernel = kernel
        self.memberships: dict[int, str] = {}

    def setsockopt(self, level: int, option: int, request: bytes) -> None:
        host = socket.inet_ntoa(request[4:])
        index = self.kernel.indexes.get(host)
        if index is None:
            code = errno.ENODEV
        elif index in self.memberships:
            code = errno.EADDRINUSE
        elif len(self.memberships) >= self.kernel.limit:
            code = errno.ENOBUFS
        else:
            self.memberships[index] = host
            return
        raise OSError(code, os.strerror(code))

    def joinGroup(self, group: str, host: str) -> Deferred[None]:
        try:
            self.setsockopt(
                socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group) + socket.inet_aton(host)
            )
        except OSError as error:
            return fail(MulticastJoinError(group, host, *error.args))
        return succeed(None)

    def leaveGroup(self, group: str, host: str) -> Deferred[None]:
        self.memberships = {index: each for index, each in self.memberships.items() if each != host}
        return succeed(None)

    def close(self) -> None:
        self.kernel.sockets.remove(self)


class GroupMembershipsTests(SynchronousTestCase):
    """`GroupMemberships`."""

    def setUp(self) -> None:
        """One listening socket."""
        self.kernel, self.logged = Kernel(), list[str]()
        self.memberships = GroupMemberships(self.kernel.make_socket(), GROUP, self.kernel.make_socket)
        self.memberships.log = Logger(observer=lambda event: self.logged.append(formatEvent(event)))

    def reconcile(self, indexes: dict[str, int]) -> set[int]:
        """Set the machine's addresses, and return the interfaces that then receive the group."""
        self.kernel.indexes = indexes
        self.memberships.reconcile([*indexes])
        return self.kernel.receiving()

    def test_more_interfaces_than_the_limit_per_socket_all_receive(self) -> None:
        """A server with many Docker networks is discoverable on each, and leaks no socket."""
        for _ in range(3):
            self.assertEqual(self.reconcile({f"172.18.{n}.1": n for n in range(45)}), {*range(45)})
        self.assertEqual((len(self.kernel.sockets), self.logged), (3, []))
        self.memberships.close()
        self.assertEqual(len(self.kernel.sockets), 1)

    def test_interface_recreated_many_times_still_receives(self) -> None:
        """Stale memberships of a VPN that reconnects do not block new ones."""
        for index in range(50):
            self.assertEqual(self.reconcile({"10.8.0.2": index}), {index})
        self.assertEqual(len(self.kernel.sockets), 2)

    def test_group_is_left_when_the_address_goes(self) -> None:
        """A laptop that moves between networks holds only the current membership."""
        for index in range(3):
            self.reconcile({f"10.0.{index}.2": index})
        self.assertEqual(self.kernel.sockets[0].memberships, {2: "10.0.2.2"})

    def test_interface_keeps_receiving_when_one_of_two_addresses_goes(self) -> None:
        """The shared membership survives, and the second address causes no warning."""
        self.reconcile({"10.0.0.2": 1, "10.0.1.2": 1})
        self.assertEqual((self.reconcile({"10.0.1.2": 1}), self.logged), ({1}, []))

    def test_failed_join_is_logged_once_and_retried(self) -> None:
        """The log names the address and the cause, and discovery starts when the cause is gone."""
        self.kernel.limit = 0
        for _ in range(3):
            self.assertEqual(self.reconcile({"10.0.0.2": 1}), set())
        [line] = self.logged
        self.assertIn(f"Cannot join the multicast group {GROUP} on 10.0.0.2: [Errno {errno.ENOBUFS}]", line)
        self.assertEqual(len(self.kernel.sockets), 1)
        self.kernel.limit = 20
        self.assertEqual(self.reconcile({"10.0.0.2": 1}), {1})
