"""Tests for serving GRAFT requests."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Puppet, Stage, seqs_in
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN


class GraftServerTests(SynchronousTestCase):
    """Requested bundles are served from the log."""

    def setUp(self) -> None:
        """Publish five bundles, and add a neighbour at the same position."""
        self.stage = Stage()
        for text in "abcde":
            self.stage.broadcast(text)
        self.own = self.stage.core.eager_push.own
        self.line = self.stage.befriend(Puppet(0x10))
        self.line.take_all()

    def test_graft_is_served_in_order_and_followed_by_push(self) -> None:
        self.line.send(wire.Graft([(*self.own, 3)]))
        self.stage.pass_time(0)
        self.stage.broadcast("f")
        self.assertEqual(self.line.take_seqs(), [3, 4, 5, 6])

    def test_new_bundles_do_not_overtake_requested_ones(self) -> None:
        self.line.send(wire.Graft([(*self.own, 1)]))
        self.stage.broadcast("f")
        self.stage.pass_time(0)
        self.stage.broadcast("g")
        self.assertEqual(self.line.take_seqs(), [1, 2, 3, 4, 5, 6, 7])

    def test_resending_on_same_link_is_rate_limited(self) -> None:
        for _ in range(20):
            self.line.send(wire.Graft([(*self.own, 1)]))
            self.stage.pass_time(0)
        self.assertEqual(self.line.take_seqs(), [1, 2, 3, 4, 5] * (1 + LAN.grafts_again))
        self.assertEqual(self.stage.counts["graft_refused"], 19 - LAN.grafts_again)
        self.stage.pass_time(LAN.grafts_again_interval)
        self.line.take_all()
        self.line.send(wire.Graft([(*self.own, 1)]))
        self.stage.broadcast("f")
        self.stage.pass_time(0)
        self.assertEqual(self.line.take_seqs(), [1, 2, 3, 4, 5, 6])

    def test_request_for_a_hole_always_gets_a_floor_although_later_bundles_were_served(self) -> None:
        """Silence would count as a broken promise at the neighbour."""
        carol, push = Puppet(0x30), self.stage.core.eager_push
        push.begin_at(carol.stream, 2)
        self.stage.befriend(Puppet(0x20)).send_lines(carol.bundle(2))
        self.line.send(wire.Graft([(*carol.stream, 2)]))
        self.stage.pass_time(0)
        self.line.take_all()
        for _ in range(2 * LAN.grafts_again):
            self.line.send(wire.Graft([(*carol.stream, 1)]))
            self.stage.pass_time(0)
            self.assertEqual(self.line.take_all(), [wire.Floor(*carol.stream, 1, 2, 3)])

    def test_too_many_refused_grafts_close_link(self) -> None:
        self.line.send(*[wire.Graft([(*self.own, 1)])] * 2)
        self.stage.pass_time(0)
        asked = [wire.Graft([(*self.own, 1)])]
        self.line.send(*asked * (LAN.grafts_again + LAN.grafts_refused))
        self.assertIsNone(self.line.ended)
        self.line.send(*asked)
        assert self.line.ended is not None
        self.assertIs(self.line.ended.reason, Reason.ASKS_AGAIN)

    def test_occasional_refused_grafts_do_not_close_link(self) -> None:
        """One request counts once, however many streams it lists."""
        self.line.send(*[wire.Graft([(*self.own, 1)])] * 2)
        for _ in range(2 * LAN.grafts_refused):
            self.line.send(*[wire.Graft([(*self.own, 1)] * LAN.grafts_refused)])
            self.stage.pass_time(LAN.grafts_again_interval)
        self.assertIsNone(self.line.ended)

    def test_graft_for_next_bundle_is_served_once_it_exists(self) -> None:
        self.line.send(wire.Graft([(*self.own, 6)]))
        self.stage.pass_time(1)
        self.assertEqual(self.line.take_seqs(), [])
        self.stage.broadcast("f")
        self.assertEqual(self.line.take_seqs(), [6])

    def test_later_graft_overrides_earlier_one(self) -> None:
        self.line.send(wire.Graft([(*self.own, 1)]), wire.Graft([(*self.own, 5)]))
        self.stage.pass_time(0)
        self.assertEqual(self.line.take_seqs(), [5])

    def test_flood_of_identical_grafts_is_served_once_and_respects_congestion(self) -> None:
        self.line.send(*(wire.Graft([(*self.own, 1)], n) for n in range(1, 1001)))
        self.stage.pass_time(0.01)
        self.assertEqual(self.line.take_seqs(), [1, 2, 3, 4, 5])
        self.line.congest()
        for n in range(1001, 2001):
            self.line.send(wire.Graft([(*self.own, 1)], n))
            self.stage.pass_time(0.001)
        self.assertEqual(self.line.take_seqs(), [])

    def test_graft_beyond_our_position_gets_floor_and_later_push(self) -> None:
        self.line.send(wire.Graft([(*self.own, 8)]))
        self.stage.pass_time(0)
        [floor] = self.line.take_kind(wire.Floor)
        self.assertEqual(floor, wire.Floor(*self.own, 8, 1, 6))
        for text in "fgh":
            self.stage.broadcast(text)
        self.assertEqual(self.line.take_seqs(), [8])

    def test_floor_for_request_inside_our_gap_points_after_gap(self) -> None:
        """Bundles held from before the gap must not attract further requests (fuzz seed 301147)."""
        self.stage.core.eager_push.skip_to(self.own, 20)
        self.line.send(wire.Graft([(*self.own, 6)]))
        self.stage.pass_time(0)
        self.assertEqual(self.line.take_kind(wire.Floor), [wire.Floor(*self.own, 6, 20, 20)])

    def test_graft_for_unknown_stream_gets_empty_floor(self) -> None:
        stream = Puppet(0x30).stream
        self.line.send(wire.Graft([(*stream, 3)]))
        self.stage.pass_time(0)
        [floor] = self.line.take_kind(wire.Floor)
        self.assertEqual(floor, wire.Floor(*stream, 3, 1, 1))
        self.assertEqual(self.stage.core.eager_push.flows[self.line.number].cursor, {})

    def test_dropped_bundles_get_floor_and_retained_ones_are_served(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, retention_count=2))
        for text in "abcde":
            self.stage.broadcast(text)
        line, own = self.stage.befriend(Puppet(0x10)), self.stage.core.eager_push.own
        line.send(wire.Graft([(*own, 2)]))
        self.stage.pass_time(0)
        frames = line.take()
        self.assertEqual([f for f in frames if isinstance(f, wire.Floor)], [wire.Floor(*own, 2, 4, 6)])
        self.assertEqual(seqs_in(frames), [])
        line.send(wire.Graft([(*own, 4)]))
        self.stage.pass_time(0)
        self.assertEqual(line.take_seqs(), [4, 5])

    def test_graft_from_non_neighbour_is_counted_and_ignored(self) -> None:
        line = self.stage.meet(Puppet(0x20))
        line.send(wire.Graft([(OWN, self.own[1], 1)]))
        self.stage.pass_time(0)
        self.assertEqual((line.take_seqs(), self.stage.counts["graft_by_stranger"]), ([], 1))

    def test_graft_on_congested_link_is_served_after_it_drains(self) -> None:
        self.line.congest()
        self.line.send(wire.Graft([(*self.own, 1)]))
        self.stage.pass_time(0)
        self.assertEqual(self.line.take_seqs(), [])
        self.line.drain()
        self.stage.pass_time(0)
        self.assertEqual(self.line.take_seqs(), [1, 2, 3, 4, 5])
