"""Tests the lookups of this machine's addresses, with a fake routing table in place of sockets."""

import errno
import socket
from contextlib import nullcontext
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.net import discovery, own_address
from twisted_p2p.net.own_address import OFFLINE_ADDRESS, address_towards, is_assigned, source_address

SOURCES = {"192.0.2.7": "192.0.2.2", "fe80::7": "fe80::2%eth0"}
"""The source address for each destination that has a route."""


class Probe:
    """A socket of an unprivileged process that only looks up routes and addresses."""

    source = "0.0.0.0"

    def connect(self, address: tuple[str, int]) -> None:
        if address[0] not in SOURCES:
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        self.source = SOURCES[address[0]]

    def getsockname(self) -> tuple[str, int]:
        return self.source, 40_000

    def bind(self, address: tuple[str, int]) -> None:
        if address[0] not in SOURCES.values():
            raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")
        if 0 < address[1] < 1_024:
            raise OSError(errno.EACCES, "Permission denied")
        self.source = address[0]


class ProbeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.system = SimpleNamespace(**vars(socket))
        self.system.socket = lambda family, kind: nullcontext(Probe())
        self.system.getaddrinfo = lambda host, port, **hints: [(0, 0, 0, "", (host, port))]
        self.patch(own_address, "socket", self.system)

    def test_source_address_follows_the_route_and_has_no_zone(self) -> None:
        found = [address_towards(host) for host in (*SOURCES, "198.51.100.7")]
        self.assertEqual(found, ["192.0.2.2", "fe80::2", OFFLINE_ADDRESS])
        self.assertEqual([source_address(host) for host in ("192.0.2.7", "198.51.100.7")], ["192.0.2.2", ""])

    def test_address_counts_as_removed_only_if_the_system_reports_that(self) -> None:
        def refuse(family: int, kind: int) -> None:
            raise OSError(errno.EMFILE, "Too many open files")

        self.assertEqual([is_assigned(host) for host in ("192.0.2.2", "192.0.2.3")], [True, False])
        self.system.socket = refuse
        self.assertTrue(is_assigned("192.0.2.3"))

    def test_arp_probe_reaches_the_gateway_from_the_given_address_without_privileges(self) -> None:
        probe, sent = Probe(), list[tuple[str, str]]()
        probe.setblocking = lambda flag: None
        probe.sendto = lambda data, address: sent.append((probe.source, address[0]))
        self.system.socket = lambda family, kind: nullcontext(probe)
        self.patch(discovery, "socket", self.system)
        discovery._trigger_arp("192.0.2.2", "192.0.2.7")
        self.assertEqual(sent, [("192.0.2.2", "192.0.2.7")])
