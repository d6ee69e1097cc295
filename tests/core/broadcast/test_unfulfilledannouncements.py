"""Tests for broken promises: a neighbour that withholds announced bundles is asked last, and finally dropped."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import EPOCH, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN

CAROL, DAVE = Puppet(0x30), Puppet(0x48)


class PromisesCase(SynchronousTestCase):
    """Helpers for a peer with two neighbours."""

    def setUp(self) -> None:
        self.stage = Stage()
        self.one, self.two = self.stage.befriend(Puppet(0x10)), self.stage.befriend(Puppet(0x11))
        self.seq = 0

    def announce(self, *lines: Line) -> None:
        """Let `lines` announce the next bundle of Carol's stream."""
        self.seq += 1
        for line in lines:
            line.take_all()
            line.send(wire.Frontier([(*CAROL.stream, self.seq + 1)]))

    def was_asked(self, line: Line) -> bool:
        """Return whether a bundle was requested on a link since the last take."""
        return any(frame.streams for frame in line.take_kind(wire.Graft) if isinstance(frame, wire.Graft))

    def penalty(self, line: Line) -> float:
        """Return a link's penalty."""
        return self.stage.core.promises.penalty(line.number)


class BrokenPromiseTests(PromisesCase):
    """A neighbour announces bundles but does not send them."""

    def break_one(self) -> None:
        """Let the first neighbour break one more promise."""
        self.announce(self.one)
        self.stage.pass_time(LAN.ping_timeout / 2)
        self.stage.pass_time(LAN.ping_timeout)

    def test_link_is_closed_and_peer_avoided_after_too_many_broken_promises(self) -> None:
        for _ in range(20):
            if self.one.ended is not None:
                break
            self.break_one()
        assert self.one.ended is not None
        self.assertIs(self.one.ended.reason, Reason.BROKEN_PROMISE)
        self.assertGreaterEqual(self.stage.counts["broken_promises"], LAN.promises_max)
        self.assertTrue(self.stage.core.overlay._is_faulty(self.one.puppet.peer))
        self.assertIsNone(self.two.ended)

    def test_penalty_survives_reconnection_and_decays_over_time(self) -> None:
        self.break_one()
        before = self.penalty(self.one)
        self.assertGreater(before, 0)
        self.one.close()
        self.one = self.stage.befriend(Puppet(0x10))
        self.assertGreater(self.penalty(self.one), 0)
        self.stage.pass_time(2 * LAN.promises_decay)
        self.assertEqual(self.penalty(self.one), 0)

    def test_neighbour_without_broken_promises_is_asked_first(self) -> None:
        self.break_one()
        self.two.send_lines(CAROL.bundle(1))
        for _ in range(10):
            self.announce(self.one, self.two)
            self.stage.pass_time(1.5 * LAN.graft_timeout + 0.1)
            self.assertEqual((self.was_asked(self.one), self.was_asked(self.two)), (False, True))
            self.two.send_lines(CAROL.bundle(self.seq))
            self.one.send(wire.Frontier([(*CAROL.stream, self.seq + 1)]))


class KeptPromiseTests(PromisesCase):
    """A neighbour is slow, or reports that it lacks the requested bundle."""

    def answer(self, *lines: bytes) -> None:
        """Let the first neighbour announce a bundle, and respond just before the deadline."""
        self.announce(self.one)
        self.stage.pass_time(LAN.ping_timeout - 0.5)
        self.one.send_lines(*lines)
        self.stage.pass_time(LAN.ping_timeout)
        self.assertEqual(self.stage.counts["broken_promises"], 0)

    def test_late_bundle_keeps_promise(self) -> None:
        self.answer(CAROL.bundle(1))

    def test_bundle_already_received_elsewhere_keeps_promise(self) -> None:
        self.announce(self.one)
        self.stage.pass_time(2 * LAN.graft_timeout)
        self.two.send_lines(CAROL.bundle(1))
        self.one.send_lines(CAROL.bundle(1))
        self.stage.pass_time(2 * LAN.ping_timeout)
        self.assertEqual((self.penalty(self.one), self.stage.counts["broken_promises"]), (0, 0))

    def test_promise_is_not_broken_while_link_delivers_other_bundles(self) -> None:
        self.announce(self.one)
        self.one.send(wire.Frontier([(DAVE.peer, EPOCH, 9)]))
        for seq in range(1, 9):
            self.stage.pass_time(LAN.ping_timeout / 2)
            self.one.send_lines(DAVE.bundle(seq))
        self.assertEqual(self.stage.counts["broken_promises"], 0)
        self.stage.pass_time(2 * LAN.ping_timeout)
        self.assertEqual(self.stage.counts["broken_promises"], 1)

    def test_floor_keeps_promise(self) -> None:
        self.answer(wire.encode(wire.Floor(*CAROL.stream, 1, 2, 2)))

    def test_kept_promise_cancels_a_broken_one(self) -> None:
        self.announce(self.one)
        self.stage.pass_time(2 * LAN.ping_timeout)
        self.assertGreater(self.penalty(self.one), 0)
        self.announce(self.one)
        self.stage.pass_time(2 * LAN.graft_timeout)
        self.one.send_lines(CAROL.bundle(1))
        self.assertEqual(self.penalty(self.one), 0)

    def test_local_stall_breaks_no_promise(self) -> None:
        self.announce(self.one)
        self.stage.pass_time(2 * LAN.graft_timeout)
        self.stage.stall(60)
        self.stage.pass_time(1)
        self.assertEqual(self.stage.counts["broken_promises"], 0)


class UnhelpfulFloorTests(PromisesCase):
    """Neighbours report that the next bundle of a live origin's stream is gone."""

    def test_repeated_floors_add_penalty_but_never_close_link(self) -> None:
        """If all logs have dropped the bundle, every honest neighbour reports the same."""
        self.stage = Stage(attrs.evolve(LAN, gap_patience=5.0))
        self.one = self.stage.befriend(Puppet(0x10))
        self.one.send(wire.JoinedInNetwork(CAROL.record()))
        for _ in range(200):
            self.one.send(wire.Frontier([(*CAROL.stream, 9)]))
            self.stage.pass_time(0.5)
            if self.was_asked(self.one):
                self.one.send(wire.Floor(*CAROL.stream, 1, 9, 9))
        self.assertGreater(self.penalty(self.one), 0)
        self.assertLess(self.penalty(self.one), LAN.promises_max)
        self.assertEqual((self.one.ended, self.stage.gaps), (None, []))
