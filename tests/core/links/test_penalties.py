"""Tests for penalty points and bans."""

from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Banned, Hangup, Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.links.link_state import LinkPurpose
from twisted_p2p.core.links.penalties import SHARED_VIOLATIONS_BURST, SHARED_VIOLATIONS_INTERVAL

ALICE, BOB = Puppet(0x10), Puppet(0x20)
JUNK = b"junk"


class PenaltyCase(SynchronousTestCase):
    """Shared helpers for a peer that faces protocol violations."""

    def setUp(self) -> None:
        """Create a peer with the default settings."""
        self.stage = Stage()

    def evolve(self, **settings: Any) -> None:
        """Replace the peer with one that has these settings."""
        self.stage = Stage(attrs.evolve(LAN, **settings))

    def offend(self, puppet: Puppet, times: int, host: str = "") -> Line:
        """Make the puppet connect and send a bad frame, `times` times."""
        for _ in range(times):
            line = self.stage.meet(puppet, host=host)
            line.send_lines(JUNK)
            self.assertEqual(line.ended and line.ended.reason, Reason.BAD_FRAME)
        return line

    def refusal(self, puppet: Puppet, host: str = "") -> str:
        """Connect the puppet, and return the reason for its refusal, or "" if it is admitted."""
        line = self.stage.connect(puppet, host=host)
        line.send(line.hello())
        return "".join(frame.reason for frame in line.take() if isinstance(frame, wire.Bye))


class BanTests(PenaltyCase):
    """A peer that repeatedly violates the protocol is banned temporarily."""

    def test_third_violation_causes_a_ban_that_is_reported(self) -> None:
        self.offend(ALICE, 2)
        self.assertEqual((self.refusal(ALICE), self.stage.bans), ("", []))
        self.offend(ALICE, 1)
        self.assertEqual(self.stage.bans, [Banned(ALICE.peer, self.stage.now + LAN.ban_time, "bad-frame")])
        self.assertEqual(self.refusal(ALICE), "banned")
        self.assertEqual(self.refusal(BOB), "")

    def test_ban_ends_after_ban_time(self) -> None:
        self.offend(ALICE, 3)
        self.stage.pass_time(LAN.ban_time - 1)
        self.assertEqual(self.refusal(ALICE), "banned")
        self.stage.pass_time(2)
        self.assertEqual(self.refusal(ALICE), "")

    def test_setting_the_clock_does_not_change_the_ban_duration(self) -> None:
        for ahead in (-80_000.0, 172_800.0):  # a clock further behind prevents any link
            self.evolve()
            self.stage.core.turn.ahead = ahead
            self.offend(ALICE, 3)
            self.assertEqual(self.stage.bans[-1].until, self.stage.now + ahead + LAN.ban_time)
            self.stage.core.turn.ahead = 0.0
            self.stage.pass_time(LAN.ban_time - 1)
            self.assertEqual(self.refusal(ALICE), "banned")
            self.stage.pass_time(2)
            self.assertEqual(self.refusal(ALICE), "")

    def test_member_cannot_shield_an_offender_by_advertising_its_id_as_a_host(self) -> None:
        self.stage.befriend(BOB).send(wire.JoinedInNetwork(Puppet(1).record(address=(ALICE.peer, 5050))))
        self.offend(ALICE, 3)
        self.assertEqual(self.refusal(ALICE), "banned")

    def test_banned_peer_is_not_sent_neighbour_requests(self) -> None:
        self.offend(ALICE, 3)
        self.stage.befriend(BOB).send(wire.JoinedInNetwork(ALICE.record()))
        self.stage.pass_time(LAN.probe_interval * 10)
        attempts = self.stage.core.links._attempts.values()
        purposes = {attempt.purpose for attempt in attempts if attempt.peer == ALICE.peer}
        self.assertEqual(purposes, {LinkPurpose.PROBE})

    def test_violations_under_an_unproven_id_do_not_penalise_that_peer(self) -> None:
        for _ in range(10):
            line = self.stage.connect(BOB)
            line.send(line.hello())
            line.send(wire.Proof("0" * 128))
            self.assertEqual(line.ended and line.ended.reason, Reason.BAD_SIGNATURE)
        self.assertEqual((self.refusal(BOB), self.stage.bans), ("", []))

    def test_banned_peer_is_refused_as_soon_as_tls_authenticates_it(self) -> None:
        self.offend(ALICE, 3)
        line = self.stage.connect(ALICE)
        self.stage.perform(self.stage.core.link_secured(line.number, ALICE.peer, self.stage.now))
        self.assertEqual(line.take(), [wire.Bye("banned", ban=wire.BanTerms("bad-frame", 600))])
        self.assertEqual(line.ended and line.ended.reason, Reason.BANNED)
        self.assertEqual(len(self.stage.bans), 1)
        other = self.stage.connect(BOB)
        self.stage.perform(self.stage.core.link_secured(other.number, BOB.peer, self.stage.now))
        self.assertIsNone(other.ended)

    def test_ban_and_penalty_tables_are_bounded(self) -> None:
        self.evolve(bans_max=2, penalties_max=3)
        for number in range(1, 9):
            self.offend(Puppet(number), 1)
        self.assertEqual(len(self.stage.core.penalties._points), 3)
        for number in range(1, 5):
            self.offend(Puppet(number), 3)
            self.stage.pass_time(1)
        self.assertEqual([self.refusal(Puppet(number)) for number in (1, 2, 3, 4)], ["", "", "banned", "banned"])
        self.assertEqual([*self.stage.core.penalties._last_bans], [Puppet(number).peer for number in (2, 3, 4)])


class AddressBanTests(PenaltyCase):
    """Violations by many keys from one address."""

    def test_address_is_banned_after_many_violations_and_refused_before_the_handshake(self) -> None:
        for number in range(1, 25):
            self.offend(Puppet(number), 1, host="192.0.2.1")
        self.assertEqual(self.stage.bans, [])
        self.offend(Puppet(25), 1, host="192.0.2.1")
        self.assertEqual([ban.subject for ban in self.stage.bans], ["192.0.2.1"])
        line = self.stage.connect(BOB, host="192.0.2.1")
        self.assertEqual((line.ended, line.written), (Hangup(line.number, Reason.TOO_MANY, abort=True), []))
        self.assertEqual(self.refusal(BOB, host="192.0.2.2"), "")

    def test_many_handshake_timeouts_ban_an_address(self) -> None:
        self.evolve(penalty_half_life=1e9)
        for _ in range(251):
            self.assertEqual(self.stage.bans, [])
            self.stage.connect(BOB, host="192.0.2.1")
            self.stage.pass_time(LAN.handshake_timeout / 2)
        self.stage.pass_time(LAN.handshake_timeout * 2)
        self.assertEqual([ban.subject for ban in self.stage.bans], ["192.0.2.1"])

    def test_loopback_is_never_banned(self) -> None:
        for number in range(1, 80):
            self.offend(Puppet(number), 1, host="127.0.0.1")
        self.assertEqual(self.stage.bans, [])
        self.assertEqual(self.refusal(BOB, host="127.0.0.1"), "")

    def test_own_address_is_never_banned(self) -> None:
        """Other peers on this machine or behind the same NAT share it."""
        own = self.stage.core.membership.own.ip_addr
        for number in range(1, 80):
            self.offend(Puppet(number), 1, host=own)
        self.assertEqual((self.stage.bans, self.refusal(BOB, host=own)), ([], ""))

    def test_address_of_an_innocent_member_is_not_banned(self) -> None:
        """Offenders at that address are still banned by id."""
        self.stage.befriend(BOB).send(wire.JoinedInNetwork(ALICE.record(address=("192.0.2.1", 5050))))
        for number in range(1, 9):
            self.offend(Puppet(number), 3, host="192.0.2.1")
        self.assertEqual({ban.subject for ban in self.stage.bans}, {Puppet(number).peer for number in range(1, 9)})
        self.offend(Puppet(9), 3, host="192.0.2.1")
        self.assertEqual(self.refusal(ALICE, host="192.0.2.1"), "")
        self.offend(ALICE, 1, host="192.0.2.1")
        self.assertEqual(self.stage.bans[-1].subject, "192.0.2.1")

    def test_dialled_server_that_is_not_a_peer_is_not_penalised(self) -> None:
        self.stage.befriend(BOB)
        for number in range(1, 60):
            self.stage.core.links.dial(LinkPurpose.PROBE, ("192.0.2.1", 22), Puppet(number).peer)
            self.stage.perform(self.stage.core.wake(self.stage.now))
            dial = self.stage.take_dials()[-1]
            line = self.stage.connect(ALICE, dial, host="192.0.2.1")
            line.send_lines(b"SSH-2.0-OpenSSH_9.2")
            self.assertEqual(line.ended and line.ended.reason, Reason.BAD_FRAME)
            self.stage.pass_time(1)
        self.assertEqual((self.stage.bans, self.refusal(ALICE, host="192.0.2.1")), ([], ""))


class SharedAddressTests(PenaltyCase):
    """Alice connects through a proxy, whose address no record names."""

    PROXY = "192.0.2.1"

    def setUp(self) -> None:
        super().setUp()
        self.alice = self.stage.meet(ALICE, host=self.PROXY)

    def use_wrong_protocol(self) -> list[str]:
        """Fail many handshakes at the proxy's address, and return the banned subjects."""
        for _ in range(60):
            self.stage.connect(BOB, host=self.PROXY).send_lines(JUNK)
        return [ban.subject for ban in self.stage.bans]

    def test_misconfigured_user_harms_neither_a_member_nor_a_newcomer(self) -> None:
        self.assertEqual((self.use_wrong_protocol(), self.alice.ended), ([], None))
        self.assertEqual(self.refusal(Puppet(1), self.PROXY), "")

    def test_member_that_has_left_can_reconnect(self) -> None:
        self.alice.send(wire.JoinedInNetwork(ALICE.record(life=2, state="left")))
        self.alice.close()
        self.stage.pass_time(60)
        self.assertEqual((self.use_wrong_protocol(), self.refusal(ALICE, self.PROXY)), ([], ""))

    def test_address_is_banned_once_the_member_has_long_used_another(self) -> None:
        self.evolve(ban_time=10.0, ban_max=10.0)
        self.stage.meet(ALICE, host=self.PROXY).close()
        self.stage.befriend(ALICE)
        self.stage.pass_time(11)
        self.stage.core.penalties.expire()
        self.assertEqual(self.use_wrong_protocol(), [self.PROXY])

    def test_offender_with_new_keys_is_rate_limited_while_the_member_reconnects(self) -> None:
        for number in range(0x40, 0x40 + 24 + SHARED_VIOLATIONS_BURST):
            self.offend(Puppet(number), 1, self.PROXY)
        self.assertEqual([self.refusal(each, self.PROXY) for each in (BOB, Puppet(0x40))], ["too-many-links"] * 2)
        self.assertEqual((self.stage.counts["arrivals_refused"], self.stage.bans, self.alice.ended), (2, [], None))
        self.assertEqual((self.refusal(ALICE, self.PROXY), self.refusal(BOB, "192.0.2.2")), ("", ""))
        self.stage.pass_time(SHARED_VIOLATIONS_INTERVAL + 1)
        self.assertEqual(self.refusal(BOB, self.PROXY), "")

    def test_offender_gains_few_attempts_by_announcing_its_new_keys_as_members(self) -> None:
        accomplice, violations = self.stage.befriend(BOB), 0
        self.stage.meet(Puppet(1), host=self.PROXY).close()
        accomplice.send(*(wire.JoinedInNetwork(each.record()) for each in (ALICE, Puppet(1))))
        for puppet in map(Puppet, range(0x40, 0x40 + 60)):
            accomplice.send(wire.JoinedInNetwork(puppet.record()))
            line = self.stage.connect(puppet, host=self.PROXY)
            line.send(line.hello())
            if not line.ended:
                line.close()
                self.offend(puppet, 1, self.PROXY)
                violations += 1
        self.assertEqual(violations, 24 + 2 * SHARED_VIOLATIONS_BURST)
        self.assertEqual([self.refusal(each, self.PROXY) for each in (ALICE, Puppet(1))], ["", ""])

    def test_offender_does_not_shield_its_own_address_once_its_penalty_has_ended(self) -> None:
        self.stage.meet(BOB, host="192.0.2.2").close()
        self.offend(BOB, 1, "192.0.2.2")
        self.stage.core.penalties.pardon(BOB.peer)
        for number in range(0x40, 0x40 + 24):
            self.offend(Puppet(number), 1, "192.0.2.2")
        self.assertEqual([ban.subject for ban in self.stage.bans], ["192.0.2.2"])

    def test_unproven_claim_to_be_a_member_does_not_shield_an_address(self) -> None:
        line = self.stage.connect(ALICE, host="192.0.2.2")
        line.send(line.hello())
        line.close()
        for number in range(0x40, 0x40 + 25):
            self.offend(Puppet(number), 1, "192.0.2.2")
        self.assertEqual([ban.subject for ban in self.stage.bans], ["192.0.2.2"])

    def test_links_that_were_opened_in_advance_count_towards_the_limit(self) -> None:
        self.use_wrong_protocol()
        for line in [self.stage.meet(Puppet(0x40 + n), host=self.PROXY) for n in range(SHARED_VIOLATIONS_BURST + 2)]:
            line.send_lines(JUNK)
        self.stage.pass_time(SHARED_VIOLATIONS_INTERVAL + 1)
        self.assertEqual(self.refusal(BOB, self.PROXY), "too-many-links")


class ExternalBanTests(PenaltyCase):
    """Bans set by the user, by an earlier run or by a remote peer."""

    def test_set_bans_disconnects_listed_peers_and_clears_lifted_bans(self) -> None:
        self.offend(ALICE, 3)
        line = self.stage.befriend(BOB)
        until = self.stage.now + 60
        self.stage.perform(self.stage.core.set_bans({BOB.peer: until}, self.stage.now))
        self.assertEqual(line.ended and line.ended.reason, Reason.BANNED)
        self.assertEqual((self.refusal(BOB), self.refusal(ALICE)), ("banned", ""))
        self.offend(ALICE, 2)
        self.assertEqual(len(self.stage.bans), 1)

    def test_ban_of_an_address_closes_its_links_and_refuses_requests_on_a_link_that_we_dial_later(self) -> None:
        host, stage = ALICE.address[0], self.stage
        inbound = stage.meet(ALICE, host=host)
        stage.perform(stage.core.set_bans({host: stage.now + 60}, stage.now))
        self.assertEqual(inbound.ended and inbound.ended.reason, Reason.BANNED)
        stage.perform(stage.core._run_turn(stage.now, stage.core.links.dial, LinkPurpose.TALK, (host, 5051), BOB.peer))
        outbound = stage.connect(BOB, stage.take_dials()[-1], host=host)
        outbound.shake_hands()
        outbound.send(wire.Ask(7, wire.msgspec.Raw(b"1")))
        self.assertEqual((stage.direct_events, len(outbound.take_kind(wire.Answer))), ([], 1))

    def test_peer_that_bans_us_is_not_suspected(self) -> None:
        self.stage.meet(BOB).send(wire.JoinedInNetwork(ALICE.record()))
        for _ in range(200):
            self.stage.pass_time(LAN.probe_interval / 10)
            for dial in self.stage.take_dials():
                if (dial.host, dial.port) == ALICE.address:
                    self.stage.connect(ALICE, dial).send(wire.Bye("banned"))
        self.assertTrue(self.stage.core.membership.is_alive(ALICE.peer))
        self.assertEqual(self.stage.core.detection.suspicions, {})
