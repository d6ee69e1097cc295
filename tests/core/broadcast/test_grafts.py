"""Tests for GRAFT: serving and batching requests, when they are sent, and neighbours that break their promises."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.broadcast.test_tree import TreeCase
from tests.core.puppet import EPOCH, OWN, Line, Puppet, Stage, peer_id, seqs_in
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.broadcast.catchup import _BUSY_LINK_TIMEOUTS
from twisted_p2p.core.config import LAN

CAROL, DAVE = Puppet(0x30), Puppet(0x48)


class GraftServerCase(SynchronousTestCase):
    """The fixture of `GraftServerTests`, which the long tests share."""

    def setUp(self) -> None:
        """Publish five bundles, and add a neighbour at the same position."""
        self.stage = Stage()
        for text in "abcde":
            self.stage.broadcast(text)
        self.own = self.stage.core.eager_push.own
        self.line = self.stage.befriend(Puppet(0x10))
        self.line.take_all()


class GraftServerTests(GraftServerCase):
    """Requested bundles are served from the log."""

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

    def test_non_neighbour_gets_a_floor_only_for_a_dropped_bundle_of_a_proven_log(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, retention_count=2))
        self.stage.befriend(Puppet(0x10))
        for text in "abcde":
            self.stage.broadcast(text)
        line, push = self.stage.meet(Puppet(0x20)), self.stage.core.eager_push
        for asked, unproven, floors in (2, 0, [wire.Floor(*push.own, 2, 4, 6)]), (4, 0, []), (9, 0, []), (2, 6, []):
            push.unproven = unproven
            line.send(wire.Graft([(*push.own, asked)]))
            self.assertEqual([frame for frame in line.take() if isinstance(frame, wire.Floor)], floors)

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


class GraftBatchingTests(TreeCase):
    """As few GRAFTs as possible are sent."""

    def test_lazy_link_gets_no_graft_if_announced_bundle_arrives(self) -> None:
        self.make_lazy(self.to_bob)
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 2)]))
        self.to_alice.send_lines(self.alice.bundle(1))
        self.stage.pass_time(2 * LAN.graft_timeout)
        self.assertEqual(self.grafts(self.to_bob), [])
        self.assertEqual(self.eager(), [True, False, True])

    def test_requests_for_many_streams_are_batched_into_pages(self) -> None:
        self.begin(attrs.evolve(LAN, page=3))
        self.to_bob.send(wire.Frontier([(peer_id(0xA0 + n), EPOCH + n, 2) for n in range(7)]))
        self.stage.pass_time(1.5 * LAN.graft_timeout + 0.01)
        streams = [graft.streams for line in self.lines for graft in self.grafts(line)]
        self.assertEqual([len(asked) for asked in streams], [3, 3, 1])
        self.assertEqual({epoch for asked in streams for _, epoch, _ in asked}, set(range(EPOCH, EPOCH + 7)))


class GraftTimeoutTests(TreeCase):
    """The graft timeout follows the measured delays."""

    @property
    def timeout(self) -> float:
        """The current graft timeout."""
        return self.stage.core.catchup.graft_timeout.timeout

    def late(self, seq: int, seconds: float) -> None:
        """Deliver a bundle `seconds` after its announcement."""
        self.to_bob.send(wire.Frontier([(*self.alice.stream, seq + 1)]))
        self.stage.pass_time(seconds)
        self.to_alice.send_lines(self.alice.bundle(seq))

    def test_initial_timeout_is_the_configured_value(self) -> None:
        self.assertEqual(self.timeout, LAN.graft_timeout)

    def test_prompt_bundles_lower_timeout_to_a_quarter(self) -> None:
        for seq in range(1, 30):
            self.late(seq, 0.001)
        self.assertEqual(self.timeout, 0.25 * LAN.graft_timeout)

    def test_late_bundles_raise_timeout_to_mean_plus_four_deviations(self) -> None:
        """This is the formula of RFC 6298."""
        self.late(1, 0.8)
        self.assertAlmostEqual(self.timeout, 0.8 + 4 * 0.4, 5)
        self.late(2, 0.8)
        self.assertAlmostEqual(self.timeout, 0.8 + 4 * 0.3, 5)

    def test_timeout_is_capped_at_eight_times_the_setting(self) -> None:
        for seq in range(1, 20):
            self.late(seq, 0.9 * self.timeout)
        self.assertEqual(self.timeout, 8 * LAN.graft_timeout)

    def test_requested_bundle_is_not_sampled(self) -> None:
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 2)]))
        self.stage.pass_time(1.5 * LAN.graft_timeout)
        self.to_bob.send_lines(self.alice.bundle(1))
        self.assertEqual(self.timeout, LAN.graft_timeout)

    def test_spurious_request_raises_timeout_and_prunes_link_again(self) -> None:
        self.make_lazy(self.to_bob)
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 2)]))
        self.stage.pass_time(1.5 * LAN.graft_timeout)
        self.to_bob.send_lines(self.alice.bundle(1))
        self.stage.pass_time(0.5 * LAN.graft_timeout)
        self.to_bob.take()
        for again in range(2):
            self.to_alice.send_lines(self.alice.bundle(1))
            self.assertAlmostEqual(self.timeout, 3 * 2 * LAN.graft_timeout, 5)
            self.assertEqual(len(self.to_bob.take_kind(wire.Prune)), 1 - again)


class StreamSourcesTests(TreeCase):
    """Which link a missing bundle is expected on, and for how long."""

    def deliver_other_stream(self, seconds: float) -> None:
        """For `seconds`, deliver announced bundles of Carol's stream on Alice's link, but none of Alice's stream."""
        end, seq = self.stage.now + seconds, self.stage.core.positions.of(self.carol.stream)
        while self.stage.now < end:
            self.to_carol.send(wire.Frontier([(*self.carol.stream, seq + 1)]))
            self.stage.pass_time(0.1)
            self.to_alice.send_lines(self.carol.bundle(seq))
            seq += 1

    def test_request_is_delayed_for_limited_time_while_source_is_busy(self) -> None:
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 3)]))
        self.deliver_other_stream(3 * LAN.graft_timeout)
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 4)]))
        self.assertEqual(self.grafts(self.to_bob), [])
        self.deliver_other_stream((_BUSY_LINK_TIMEOUTS - 1) * LAN.graft_timeout)
        self.assertEqual([graft.streams for graft in self.grafts(self.to_bob)], [[(*self.alice.stream, 2)]])

    def test_source_that_announces_instead_of_pushing_is_not_awaited(self) -> None:
        self.to_alice.send_lines(self.alice.bundle(1))
        for line in (self.to_alice, self.to_bob):
            line.send(wire.Frontier([(*self.alice.stream, 3)]))
        self.deliver_other_stream(1.6 * LAN.graft_timeout)
        self.assertEqual(sum(len(self.grafts(line)) for line in (self.to_alice, self.to_bob)), 1)

    def test_source_that_stops_delivering_is_not_awaited(self) -> None:
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 3)]))
        self.deliver_other_stream(2 * LAN.graft_timeout)
        self.stage.pass_time(1.6 * LAN.graft_timeout)
        self.assertEqual(len(self.grafts(self.to_bob)), 1)

    def test_source_that_became_lazy_is_not_awaited(self) -> None:
        self.to_carol.send_lines(self.alice.bundle(1))
        self.to_alice.send_lines(self.alice.bundle(2))
        self.make_lazy(self.to_alice)
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 4)]))
        self.deliver_other_stream(1.6 * LAN.graft_timeout)
        self.assertEqual(len(self.grafts(self.to_bob)), 1)

    def test_tracked_sources_are_limited_to_max_wants(self) -> None:
        self.begin(attrs.evolve(LAN, max_wants=2))
        for puppet in (self.alice, self.bob, self.carol):
            self.to_alice.send_lines(puppet.bundle(1))
        self.assertEqual([*self.stage.core.catchup.sources.last_link], [self.bob.stream, self.carol.stream])

    def test_advancing_stream_is_not_requested(self) -> None:
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 100)]))
        for seq in range(1, 40):
            self.to_alice.send_lines(self.alice.bundle(seq))
            self.stage.pass_time(0.1)
        self.assertEqual(self.grafts(self.to_bob), [])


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
    """A neighbour announces bundles but does not send them.

    It is asked last, and finally dropped.
    """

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
