"""Tests for each limit on inbound connections, below and above the limit."""

from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core.actions import Hangup, Reason
from twisted_p2p.core.config import LAN


class ArrivalCase(SynchronousTestCase):
    """Shared helpers for a peer that receives connections."""

    def stage(self, **settings: Any) -> Stage:
        """Create a peer with these settings."""
        return Stage(attrs.evolve(LAN, **settings))

    def ended(self, *lines: Line) -> list[Reason | None]:
        """Return why each link was closed, or None if it is open."""
        return [None if line.ended is None else line.ended.reason for line in lines]


class HostLimitTests(ArrivalCase):
    """The limits per address and per address range."""

    def test_host_limit_evicts_the_oldest_link_still_in_its_handshake(self) -> None:
        stage = self.stage(max_links_host=3)
        one = stage.meet(Puppet(1), host="192.0.2.1")
        two, three = (stage.connect(Puppet(number), host="192.0.2.1") for number in (2, 3))
        self.assertEqual(self.ended(one, two, three), [None] * 3)
        four = stage.connect(Puppet(4), host="192.0.2.1")
        self.assertEqual(self.ended(one, two, three, four), [None, Reason.TOO_MANY, None, None])
        other = stage.connect(Puppet(5), host="192.0.2.2")
        self.assertEqual(self.ended(one, three, four, other), [None] * 4)

    def test_host_limit_rejects_the_new_link_if_all_links_are_neighbours(self) -> None:
        stage = self.stage(max_links_host=2)
        lines = [stage.meet(Puppet(number), host="192.0.2.1") for number in (1, 2)]
        for line in lines:
            self.assertTrue(line.become_neighbour())
        newcomer = stage.connect(Puppet(3), host="192.0.2.1")
        self.assertEqual(self.ended(*lines, newcomer), [None, None, Reason.TOO_MANY])

    def test_one_host_may_have_two_links_for_each_client_of_a_relay(self) -> None:
        stage = self.stage()
        lines = [stage.meet(Puppet(1), host="192.0.2.1") for _ in range(2 * LAN.guests_max)]
        self.assertEqual({*self.ended(*lines)}, {None})

    def test_range_limit_applies_per_slash_24_or_slash_64(self) -> None:
        for hosts in (("192.0.2.{}", "192.0.3.1"), ("2001:db8::{}", "2001:db8:0:1::1")):
            stage = self.stage(max_links_group=3)
            lines = [stage.connect(Puppet(number), host=hosts[0].format(number)) for number in (1, 2, 3)]
            self.assertEqual(self.ended(*lines), [None] * 3)
            stage.connect(Puppet(9), host=hosts[1])
            self.assertEqual(self.ended(*lines), [None] * 3)
            stage.connect(Puppet(4), host=hosts[0].format(4))
            self.assertEqual(self.ended(*lines), [Reason.TOO_MANY, None, None])

    def test_loopback_is_exempt_from_host_limits(self) -> None:
        stage = self.stage(max_links_host=2, max_links_group=2, arrivals_burst=2)
        lines = [stage.connect(Puppet(number), host="127.0.0.1") for number in range(1, 9)]
        self.assertEqual(self.ended(*lines), [None] * 8)

    def test_own_address_is_exempt_from_host_limits(self) -> None:
        """Other peers on this machine or behind the same NAT share it."""
        stage = self.stage(max_links_host=2, max_links_group=2, arrivals_burst=2)
        own = stage.core.membership.own.ip_addr
        lines = [stage.connect(Puppet(number), host=own) for number in range(1, 9)]
        self.assertEqual(self.ended(*lines), [None] * 8)

    def test_closed_link_frees_its_slot(self) -> None:
        stage = self.stage(max_links_host=1)
        for number in range(1, 5):
            line = stage.connect(Puppet(number), host="192.0.2.1")
            self.assertIsNone(line.ended)
            line.close()


class HandshakeLimitTests(ArrivalCase):
    """The limit on pending handshakes."""

    def test_handshake_limit_evicts_the_oldest_pending_handshake(self) -> None:
        stage = self.stage(max_handshakes=2)
        opened = [stage.meet(Puppet(number)) for number in (1, 2, 3)]
        slow = [stage.connect(Puppet(number)) for number in (4, 5)]
        self.assertEqual(self.ended(*opened, *slow), [None] * 5)
        newcomer = stage.meet(Puppet(6))
        self.assertEqual(self.ended(*opened, *slow, newcomer), [None, None, None, Reason.TOO_MANY, None, None])

    def test_handshake_limit_evicts_from_the_largest_range(self) -> None:
        stage = self.stage(max_handshakes=4)
        honest = stage.connect(Puppet(1), host="198.51.100.1")
        many = [stage.connect(Puppet(number), host=f"192.0.2.{number}") for number in range(2, 30)]
        self.assertIsNone(honest.ended)
        self.assertEqual(self.ended(*many[:-3]), [Reason.TOO_MANY] * 25)
        self.assertEqual(self.ended(*many[-3:]), [None] * 3)


class ConnectionRateTests(ArrivalCase):
    """The connection rate limit per address."""

    def test_address_over_its_rate_is_aborted_until_the_limit_recovers(self) -> None:
        stage = self.stage(arrivals_burst=3, arrivals_interval=10.0)
        for number in (1, 2, 3):
            line = stage.connect(Puppet(number), host="192.0.2.1")
            self.assertIsNone(line.ended)
            line.close()
        line = stage.connect(Puppet(4), host="192.0.2.1")
        self.assertEqual((line.ended, line.written), (Hangup(line.number, Reason.TOO_MANY, abort=True), []))
        self.assertIsNone(stage.connect(Puppet(5), host="192.0.2.2").ended)
        stage.pass_time(10.5)
        self.assertIsNone(stage.connect(Puppet(6), host="192.0.2.1").ended)


class TotalLimitTests(ArrivalCase):
    """The limit on all links."""

    def test_total_limit_evicts_only_from_the_largest_range(self) -> None:
        stage = self.stage(max_links=5)
        honest = [stage.meet(Puppet(number), host=f"198.51.{number}.1") for number in (1, 2)]
        many = [stage.connect(Puppet(number), host="192.0.2.1") for number in range(10, 20)]
        self.assertEqual(self.ended(*honest), [None, None])
        self.assertEqual(len(stage.core.links.by_id), 5)
        self.assertEqual(self.ended(*many), [Reason.TOO_MANY] * 7 + [None] * 3)

    def test_total_limit_never_evicts_a_neighbour(self) -> None:
        stage = self.stage(max_links=2, active_max=2)
        lines = [stage.befriend(Puppet(number)) for number in (1, 2)]
        newcomer = stage.connect(Puppet(3))
        self.assertEqual(self.ended(*lines, newcomer), [None, None, Reason.TOO_MANY])
