"""Tests for the bans of origins: their durations, their records in the log, and their agreement with the ban list."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.broadcast.test_validation import ValidationCase
from tests.core.puppet import NETWORK, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast import validation
from twisted_p2p.core.broadcast.validation import INVALID_MESSAGE
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.validator_helpers import INVALID_TEXT

DAN, EVE = Puppet(0x40), Puppet(0x50)


class BanRecordTests(ValidationCase):
    @property
    def bans(self):
        return self.stage.core.origin_bans

    def ban(self, puppet, seconds):
        self.stage.perform(self.stage.core.ban(puppet.peer, "too much spam", seconds, self.stage.now))

    def offend(self, puppet):
        self.to_alice.send_lines(self.bundle(1, INVALID_TEXT, puppet))

    def keys(self, puppet):
        return sorted(name.split()[0] for name in self.stage.log.saved.values if puppet.peer in name)

    def test_ban_without_a_duration_does_not_shorten_a_validators_ban(self):
        end = self.stage.now + 10 * LAN.ban_time
        self.set_bans({DAN.peer: end})
        self.ban(DAN, None)
        self.assertGreaterEqual(self.stage.bans[-1].until, end)

    def test_ban_is_reported_again_after_a_restart_until_the_list_has_it_or_it_has_ended(self):
        for pause, is_listed, count in (1, False, 1), (1, True, 0), (61, False, 0):
            self.setUp()
            self.stage.core.clock_set(3_600.0)
            syncs = self.stage.log.syncs
            self.ban(DAN, 60)
            [reported] = self.stage.bans
            if is_listed:
                self.set_bans({DAN.peer: reported.until}, "too much spam")
            self.assertEqual(self.stage.log.syncs - syncs, 1 + is_listed)
            stage = Stage(log=self.stage.log, now=self.stage.now + 3_600 + pause)
            self.assertEqual((stage.bans, stage.core.penalties.is_banned(DAN.peer)), ([reported] * count, pause < 60))

    def test_ban_that_is_listed_after_a_restart_is_not_reported_a_third_time(self):
        self.ban(DAN, 60)
        self.stage = Stage(log=self.stage.log, now=self.stage.now + 1)
        self.set_bans({DAN.peer: self.stage.bans[0].until}, "too much spam")
        self.assertEqual(Stage(log=self.stage.log, now=self.stage.now + 1).bans, [])

    def test_changed_end_in_the_list_replaces_the_stored_one(self):
        self.stage.core.clock_set(3_600.0)
        self.offend(DAN)
        self.assertEqual(
            (self.stage.bans[0].until, self.stage.counts["bans"]), (self.stage.now + 3_600 + LAN.ban_time, 1)
        )
        self.set_bans({DAN.peer: self.stage.now + 3_600 + 10})
        for pause, is_banned in (9, True), (11, False):
            stage = Stage(log=self.stage.log, now=self.stage.now + 3_600 + pause)
            self.assertEqual(stage.core.origin_bans.is_banned(DAN.peer), is_banned)

    def test_offender_beyond_the_rate_limit_is_banned_without_the_list_which_cannot_lift_it(self):
        self.patch(validation, "_LISTED_BURST", 1)
        self.setUp()
        for puppet in DAN, EVE:
            self.offend(puppet)
        self.set_bans({})
        self.assertEqual(([ban.subject for ban in self.stage.bans], self.bans.banned()), ([DAN.peer], [EVE.peer]))
        self.stage.stall(LAN.ban_time)
        self.set_bans({})
        self.assertEqual(self.bans.banned(), [])

    def test_ban_that_ends_first_makes_room_and_leaves_nothing_in_the_log(self):
        self.begin(attrs.evolve(LAN, bans_max=2))
        for puppet, seconds in (DAN, 90), (EVE, 30), (DAN, 90):
            self.ban(puppet, seconds)
        self.assertEqual(self.keys(EVE), ["ban-kind", "ban-pending", "banned"])
        self.ban(Puppet(0x60), 60)
        self.assertEqual((self.keys(EVE), self.bans.is_banned(DAN.peer)), ([], True))

    def test_listed_address_or_ended_ban_is_no_ban_of_an_origin(self):
        self.set_bans({"10.0.0.9": self.stage.now + 60, DAN.peer: self.stage.now - 1}, INVALID_MESSAGE)
        self.assertEqual((self.bans.by_origin, self.stage.core.penalties.is_banned("10.0.0.9")), ({}, True))

    def test_buffered_bundle_is_not_delivered_after_its_predecessor_has_caused_a_ban(self):
        self.to_alice.send_lines(self.bundle(2, INVALID_TEXT), self.bundle(3), self.bundle(1))
        self.assertEqual(self.stage.seqs(self.carol.stream), [1])

    def test_undated_bundle_after_an_explicit_ban_is_skipped(self):
        self.ban(DAN, 1)
        self.stage.pass_time(2)
        sig = DAN.signer.sign(wire.bundle_bytes(NETWORK, *DAN.stream, 1, b"[{}]"))
        self.to_alice.send_lines(wire.bundle_line(*DAN.stream, 1, sig, b"[{}]"), self.bundle(2, origin=DAN))
        self.assertEqual(
            (self.gaps, self.stage.seqs(DAN.stream), self.stage.counts["bundles_skipped"]), ([(1, 1)], [2], 1)
        )

    def test_backlog_is_tracked_for_a_limited_number_of_streams(self):
        self.begin(attrs.evolve(LAN, max_epochs=2))
        self.offend(DAN)
        self.to_alice.send(*(wire.Frontier([(DAN.peer, epoch, end)]) for end in (5, 7, 6) for epoch in (1, 2, 3)))
        self.assertEqual(self.bans.by_origin[DAN.peer].reported, {1: 7, 2: 7})


class PendingBanTests(SynchronousTestCase):
    def test_restart_reports_only_the_latest_ban_that_the_list_may_lack(self) -> None:
        first, peer = Stage(), Puppet(0x10).peer
        for reason in "spam", "abuse":
            first.perform(first.core.ban(peer, reason, 600, first.now))
        stage = Stage(log=first.log, now=first.now + 1)
        self.assertEqual([ban.reason for ban in stage.bans], ["abuse"])
