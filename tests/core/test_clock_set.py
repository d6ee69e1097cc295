"""Tests for correcting the wall clock after records were sent or received with a wrong date."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import BEGINNING, FIRST, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind
from twisted_p2p.core.config import LAN

ALICE, BOB = Puppet(0x10), Puppet(0x20)
HOUR, DAY = 3600.0, 86_400.0
CONFIG = attrs.evolve(LAN, departed_keep=2 * HOUR, retention_age=HOUR)
"""Short retention periods, so that tests need not simulate days."""


class ClockSetTests(SynchronousTestCase):
    """A peer with one neighbour, Alice. Monotonic time is unaffected by the changes."""

    def setUp(self) -> None:
        """Start with a correct clock."""
        self.stage = Stage(CONFIG)
        self.line = self.stage.befriend(ALICE)
        self.line.take()

    def set_ahead(self, seconds: float) -> None:
        """Set the wall clock `seconds` ahead of monotonic time."""
        self.stage.core.clock_set(seconds)
        self.stage.pass_time(1)

    def test_own_future_dated_record_is_replaced_after_clock_correction(self) -> None:
        self.set_ahead(2 * DAY)
        members = self.stage.core.membership
        members.sign_own_record(*self.stage.address)
        self.assertGreater(members.own.incarnation, FIRST + DAY * 1000)
        self.stage.pass_time(1)
        self.line.take()
        self.set_ahead(0.0)
        self.assertLess(members.own.incarnation, FIRST + HOUR * 1000)
        said = [frame.record for frame in self.line.take() if isinstance(frame, wire.JoinedInNetwork)]
        self.assertEqual(said, [members.own])

    def test_future_dated_record_yields_to_correct_record_after_clock_correction(self) -> None:
        self.set_ahead(3 * DAY)
        self.line.send(wire.JoinedInNetwork(BOB.record(int(3 * DAY * 1000))))
        self.assertTrue(self.stage.core.membership.is_alive(BOB.peer))
        self.line.send(wire.JoinedInNetwork(BOB.record(5)))
        held = self.stage.core.membership.entries[BOB.peer]
        self.assertEqual(held.record.incarnation, FIRST + int(3 * DAY * 1000))
        self.set_ahead(0.0)
        self.line.send(wire.JoinedInNetwork(BOB.record(5)))
        self.assertEqual(self.stage.core.membership.entries[BOB.peer].record.incarnation, FIRST + 5)

    def test_backdated_failure_claim_does_not_cause_redelivery(self) -> None:
        """A claim dated 60 days ago counts from now, so the failed peer's stream position is retained."""
        self.line.send(wire.JoinedInNetwork(BOB.record()))
        self.line.send_lines(BOB.bundle(1))
        self.line.send(wire.FailedInNetwork(ALICE.claim(BOB.peer, time=BEGINNING - 60 * DAY)))
        self.assertEqual(self.stage.changes_of(Kind.FAILED), [(Kind.FAILED, BOB.peer)])
        self.stage.pass_time(120)
        # A joining peer would reject the entry, so members drop it too.
        self.assertNotIn(BOB.peer, self.stage.core.membership.entries)
        self.stage.pass_time(CONFIG.retention_age)
        self.assertTrue(self.stage.core.positions.knows(BOB.stream))
        self.line.send_lines(BOB.bundle(1))
        self.assertEqual(self.stage.seqs(BOB.stream), [1])

    def test_claim_from_the_future_is_signed_again_if_a_neighbour_lacks_it(self) -> None:
        """Other peers refuse a claim that is dated two days ahead, and may be unable to detect the failure."""
        self.line.send(wire.JoinedInNetwork(BOB.record()))
        self.set_ahead(2 * DAY)
        self.stage.core.membership.accuse(BOB.peer)
        self.set_ahead(0.0)
        other = self.stage.befriend(Puppet(0x30))
        self.line.send(wire.JoinedInNetwork(BOB.record()))
        [frame] = [frame for frame in other.take() if isinstance(frame, wire.FailedInNetwork)]
        self.assertEqual(frame.claim.peer, BOB.peer)
        self.assertLess(frame.claim.time, FIRST + HOUR * 1000)
        self.assertEqual(self.stage.changes_of(Kind.FAILED), [(Kind.FAILED, BOB.peer)])

    def test_accepted_claim_is_not_signed_again_while_the_clock_is_behind(self) -> None:
        """A claim with a date in the past would make all peers forget the failed peer early."""
        members = self.stage.core.membership
        self.line.send(wire.JoinedInNetwork(BOB.record()))
        members.accuse(BOB.peer)
        claim = members.entries[BOB.peer].claim
        assert claim is not None
        self.set_ahead(-2 * DAY)
        members.merge([BOB.record()], [claim], ALICE.peer)
        self.assertEqual(members.entries[BOB.peer].claim, claim)

    def test_clock_jump_expires_departed_peer_but_keeps_its_stream(self) -> None:
        self.line.send(wire.JoinedInNetwork(BOB.record()))
        self.line.send_lines(BOB.bundle(1))
        self.line.send(wire.Disconnect(BOB.record(2, "left")))
        self.set_ahead(60 * DAY)
        self.stage.pass_time(120)
        self.assertNotIn(BOB.peer, self.stage.core.membership.entries)
        self.assertTrue(self.stage.core.positions.knows(BOB.stream))

    def test_setting_the_clock_is_not_treated_as_a_stall(self) -> None:
        """No change of the date causes a failure, a restart or a worse health score."""
        for ahead in (HOUR, -HOUR, 60 * DAY, -1e9, 0.0):
            self.set_ahead(ahead)
            self.assertFalse(self.stage.core.is_outdated(self.stage.now))
            self.stage.pass_time(30)
        self.assertEqual(self.stage.changes_of(Kind.FAILED, Kind.LINK_DOWN), [])
        self.assertEqual(self.stage.core.turn.health.score, 0)
