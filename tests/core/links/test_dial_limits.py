"""Tests for the limits on dials to addresses learned from other peers."""

import random
from types import SimpleNamespace

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import BEGINNING, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.links.dial_limits import FailedDialLimiter
from twisted_p2p.core.links.link_state import LinkPurpose
from twisted_p2p.core.turn_context import TurnContext

CONFIG = attrs.evolve(
    LAN, vain_dials_burst=3, vain_dials_interval=5.0, vain_dials_total_burst=7, vain_dials_total_interval=2.0
)
VICTIM = "198.51.100.7"


def directory_at(host):
    """Return a stand-in for the `Membership` of a peer at `host`."""
    return SimpleNamespace(own=SimpleNamespace(ip_addr=host))


class FailedDialLimiterTests(SynchronousTestCase):
    """The rate limits on failed dials."""

    def setUp(self) -> None:
        """Create a limiter for a peer that is alone in its range."""
        self.turn = TurnContext(CONFIG, random.Random(1))
        self.turn.timers.advance(BEGINNING, 1e9)
        self.dials = FailedDialLimiter(self.turn, directory_at("192.0.2.1"))

    def dial_all(self, *hosts: str) -> int:
        """Charge a failed dial to each host that is allowed, and return their number."""
        done = 0
        for host in hosts:
            if self.dials.allows(host):
                self.dials.charge(host)
                done += 1
        return done

    def test_failed_dials_are_rate_limited_per_range(self) -> None:
        hosts = [f"198.51.100.{number}" for number in range(1, 101)]
        self.assertEqual(self.dial_all(*hosts), 3)
        self.turn.timers.advance(BEGINNING + 4.9, 1e9)
        self.assertEqual(self.dial_all(*hosts), 0)
        self.turn.timers.advance(BEGINNING + 5.0, 1e9)
        self.assertEqual(self.dial_all(*hosts), 1)
        self.dials.expire()
        self.assertEqual(self.dial_all(*hosts), 0)

    def test_failed_dials_are_rate_limited_across_all_ranges(self) -> None:
        hosts = [f"66.{number}.1.1" for number in range(100)]
        self.assertEqual(self.dial_all(*hosts), 7)
        self.assertFalse(self.dials.allows_any())
        self.turn.timers.advance(BEGINNING + 2.0, 1e9)
        self.assertTrue(self.dials.allows_any())
        self.assertEqual(self.dial_all(*hosts), 1)

    def test_successful_dials_are_not_limited(self) -> None:
        for _ in range(100):
            self.assertEqual(self.dial_all(VICTIM), 1)
            self.dials.refund(VICTIM)

    def test_own_range_and_loopback_are_exempt(self) -> None:
        hosts = [f"192.0.2.{number}" for number in range(100)] + ["127.0.0.1"] * 100
        self.assertEqual(self.dial_all(*hosts), 200)
        self.assertEqual(self.dial_all(VICTIM), 1)

    def test_dials_to_a_third_party_are_bounded_for_any_number_of_records(self) -> None:
        dials = []
        for records in (1, 10, 100, 500):
            stage = Stage(seed=records)
            line = stage.befriend(Puppet(0x10))
            for number in range(records):
                puppet = Puppet(0x20)
                puppet.signer.peer = puppet.peer = f"{number:08x}" * 8
                puppet.address = VICTIM, 1000 + number
                line.send(wire.JoinedInNetwork(puppet.record()))
            begin, count = stage.now, 0
            while stage.now < begin + 60:
                stage.pass_time(0.1)
                for dial in stage.take_dials():
                    count += dial.host == VICTIM
                    stage.fail(dial)
            dials.append(count)
        self.assertLessEqual(max(dials), LAN.vain_dials_burst + 60 / LAN.vain_dials_interval)
        self.assertGreaterEqual(min(dials), 1)


class PlausibleAddressTests(SynchronousTestCase):
    """The addresses that a peer is willing to dial."""

    def plausible(self, own: str, *hosts: str) -> list[bool]:
        """Return, for each host, whether a peer at `own` considers it plausible."""
        dials = FailedDialLimiter(TurnContext(LAN, random.Random(1)), directory_at(own))
        return [dials.is_plausible(host) for host in hosts]

    def test_unusable_addresses_are_never_dialled(self) -> None:
        hosts = ("0.0.0.0", "::", "224.0.0.1", "ff02::1", "255.255.255.255", "::ffff:0.0.0.0", "240.0.0.1")
        for own in ("127.0.0.1", "10.0.0.1", "8.8.8.8"):
            self.assertEqual(self.plausible(own, *hosts), [False] * len(hosts))

    def test_private_addresses_are_dialled_only_by_non_public_peers(self) -> None:
        private = ("10.0.0.1", "192.168.1.1", "127.0.0.1", "::1", "169.254.169.254", "fe80::1", "::ffff:10.0.0.1")
        for own in ("8.8.8.8", "2606:4700::1"):
            self.assertEqual(self.plausible(own, *private), [False] * len(private))
            self.assertEqual(self.plausible(own, "9.9.9.9", "a.example"), [True, True])
        for own in ("127.0.0.1", "192.168.1.2", "a.example"):
            self.assertEqual(self.plausible(own, *private, "9.9.9.9"), [True] * 8)

    def test_link_local_address_is_dialled_through_the_local_interface(self) -> None:
        stage, other = Stage(), Puppet(0x20)
        other.address = "fe80::2%wlan0", 5050
        for join, own, dialled in (
            ("fe80::1%eth0", "10.0.0.1", "fe80::2%eth0"),
            ("192.0.2.1", "fe80::3%enp3s0", "fe80::2%enp3s0"),
        ):
            stage.core.membership.sign_own_record(own, 5050)
            stage.perform(stage.core.join([(join, 5050)], stage.now))
            self.assertIn(join, [dial.host for dial in stage.take_dials()])
            stage.core.links.dial(LinkPurpose.PROBE, other.address, other.peer)
            stage.perform(stage.core.wake(stage.now))
            self.assertIn(dialled, [dial.host for dial in stage.take_dials()])

    def test_peer_at_an_unusable_address_is_declared_failed_without_a_dial(self) -> None:
        stage = Stage()
        line = stage.befriend(Puppet(0x10))
        ghost = Puppet(0x20)
        ghost.address = "0.0.0.0", 5050
        line.send(wire.JoinedInNetwork(ghost.record()))
        self.assertTrue(stage.core.membership.is_alive(ghost.peer))
        for _ in range(300):
            stage.pass_time(0.2)
            for suspect in line.take_kind(wire.Suspect):
                assert isinstance(suspect, wire.Suspect)
                line.send(wire.Verdict(suspect.peer, suspect.incarnation, False))
        self.assertEqual([dial.host for dial in stage.take_dials() if dial.host == "0.0.0.0"], [])
        self.assertTrue(stage.core.membership.has_failed(ghost.peer))
