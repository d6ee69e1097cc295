"""Somebody sets the clock of a peer's machine: what it has said, and what it has heard, by a date that was wrong."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import BEGINNING, FIRST, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind
from twisted_p2p.core.config import LAN

ALICE, BOB = Puppet(0x10), Puppet(0x20)
HOUR, DAY = 3600.0, 86_400.0
CONFIG = attrs.evolve(LAN, departed_keep=2 * HOUR, retention_age=HOUR)
"""All is forgotten sooner than usual, so that a test need not play days."""


class ClockSetTests(SynchronousTestCase):
    """A peer with a neighbour, Alice. Steady time goes on whatever happens."""

    def setUp(self) -> None:
        """The date is right, so far."""
        self.stage = Stage(CONFIG)
        self.line = self.stage.befriend(ALICE)
        self.line.take()

    def set_ahead(self, seconds: float) -> None:
        """The date is ahead by so much from now on."""
        self.stage.core.clock_set(seconds)
        self.stage.pass_time(1)

    def test_own_record(self) -> None:
        """What it said of itself when its clock was two days ahead, nobody believes: it says it again."""
        self.set_ahead(2 * DAY)
        members = self.stage.core.membership
        members.introduce(*self.stage.address)
        self.assertGreater(members.own.incarnation, FIRST + DAY * 1000)
        self.stage.pass_time(1)
        self.line.take()
        self.set_ahead(0.0)
        self.assertLess(members.own.incarnation, FIRST + HOUR * 1000)
        said = [frame.record for frame in self.line.take() if isinstance(frame, wire.JoinedInNetwork)]
        self.assertEqual(said, [members.own])

    def test_record_from_the_future(self) -> None:
        """What another one said of itself by a clock that was ahead gives way to what it says by one that is right."""
        self.set_ahead(3 * DAY)
        self.line.send(wire.JoinedInNetwork(BOB.record(int(3 * DAY * 1000))))
        self.assertTrue(self.stage.core.membership.is_alive(BOB.peer))
        self.line.send(wire.JoinedInNetwork(BOB.record(5)))
        held = self.stage.core.membership.entries[BOB.peer]
        self.assertEqual(held.record.incarnation, FIRST + int(3 * DAY * 1000))
        self.set_ahead(0.0)
        self.line.send(wire.JoinedInNetwork(BOB.record(5)))
        self.assertEqual(self.stage.core.membership.entries[BOB.peer].record.incarnation, FIRST + 5)

    def test_accused_by_a_clock_that_is_behind(self) -> None:
        """Who is said to have failed 60 days ago failed now: nothing that it said is handed over again."""
        self.line.send(wire.JoinedInNetwork(BOB.record()))
        self.line.send_lines(BOB.bundle(1))
        self.line.send(wire.FailedInNetwork(ALICE.claim(BOB.peer, time=BEGINNING - 60 * DAY)))
        self.assertEqual(self.stage.told(Kind.FAILED), [(Kind.FAILED, BOB.peer)])
        self.stage.pass_time(120)
        # A newcomer would not learn of it, so nobody keeps it.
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
        self.assertEqual(self.stage.told(Kind.FAILED), [(Kind.FAILED, BOB.peer)])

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

    def test_departed_before(self) -> None:
        """Who departed before the clock was put right by 60 days is forgotten, as newcomers do; its words are not."""
        self.line.send(wire.JoinedInNetwork(BOB.record()))
        self.line.send_lines(BOB.bundle(1))
        self.line.send(wire.Disconnect(BOB.record(2, "left")))
        self.set_ahead(60 * DAY)
        self.stage.pass_time(120)
        self.assertNotIn(BOB.peer, self.stage.core.membership.entries)
        self.assertTrue(self.stage.core.positions.knows(BOB.stream))

    def test_stands_still_for_nobody(self) -> None:
        """It is no standstill when the date is set, by any amount: nobody is thought dead, and no life begins anew."""
        for ahead in (HOUR, -HOUR, 60 * DAY, -1e9, 0.0):
            self.set_ahead(ahead)
            self.assertFalse(self.stage.core.is_outdated(self.stage.now))
            self.stage.pass_time(30)
        self.assertEqual(self.stage.told(Kind.FAILED, Kind.LINK_DOWN), [])
        self.assertEqual(self.stage.core.turn.health.score, 0)
