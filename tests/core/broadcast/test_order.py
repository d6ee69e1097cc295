"""A sender's streams are delivered in order, the wait for an earlier stream is bounded, and exceptions are marked."""

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import EPOCH, OWN, Line, Puppet, Stage, message
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Gap
from twisted_p2p.core.broadcast.order import HOLD_TIMEOUT_FACTOR
from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import COPIED_KEY

CAROL = Puppet(0x30)
OLD, NEW, NEWEST = EPOCH, EPOCH + 1_000, EPOCH + 2_000
HOLD_TIMEOUT = HOLD_TIMEOUT_FACTOR * LAN.gap_patience


def opening(epoch: int, ends: dict[int, int]) -> bytes:
    """Return the first bundle of one of Carol's streams, which names her positions in earlier streams."""
    body = b"[%b,%b]" % (wire.predecessors_batch(ends, 1.5), message("first"))
    sig = CAROL.signer.sign(wire.bundle_bytes(CAROL.network, CAROL.peer, epoch, 1, body))
    return wire.bundle_line(CAROL.peer, epoch, 1, sig, body)


def fork_notice(epoch: int, ends: dict[int, int], origin: Puppet = CAROL) -> bytes:
    """Return the bundle without messages with which an origin reports a fork."""
    body = b"[%b]" % wire.predecessors_batch(ends, 1.5, is_forked=True)
    sig = origin.signer.sign(wire.bundle_bytes(origin.network, origin.peer, epoch, 1, body))
    return wire.bundle_line(origin.peer, epoch, 1, sig, body)


def bundles(epoch: int, *seqs: int) -> list[bytes]:
    return [CAROL.bundle(seq, epoch=epoch) for seq in seqs]


class OrderCase(SynchronousTestCase):
    """The peer has the neighbours Alice and Bob, and has delivered the first bundle of Carol's old stream."""

    config = LAN

    def setUp(self) -> None:
        self.stage = Stage(self.config)
        self.alice, self.bob = self.stage.befriend(Puppet(0x10)), self.stage.befriend(Puppet(0x20))
        self.alice.send(wire.JoinedInNetwork(CAROL.record()))
        self.alice.send_lines(*bundles(OLD, 1))
        self.bob.take_all()

    @property
    def delivered(self) -> list[tuple[int, int]]:
        """The epoch and seq of each bundle that was delivered after the set-up."""
        return [(bundle.epoch, bundle.seq) for bundle in self.stage.received[1:]]

    def requested(self, line: Line) -> set[int]:
        """Return the epochs that were requested on a link since the last take."""
        return {epoch for frame in line.take_all() if isinstance(frame, wire.Graft) for _, epoch, _ in frame.streams}

    def repeat(self, seconds: float, *frames: wire.Frame) -> None:
        """Let Bob send the frames every second."""
        for _ in range(int(seconds)):
            self.bob.send(*frames)
            self.stage.pass_time(1)


class DeclaredPredecessorTests(OrderCase):
    """The first bundle of a stream names the end of the previous one."""

    def test_new_stream_is_neither_delivered_nor_forwarded_before_the_old_one_is_complete(self) -> None:
        self.alice.send_lines(opening(NEW, {OLD: 4}), *bundles(NEW, 2), *bundles(OLD, 2))
        self.assertEqual((self.delivered, self.bob.take_seqs()), ([(OLD, 2)], [2]))
        self.alice.send_lines(*bundles(OLD, 3))
        self.assertEqual(self.delivered, [(OLD, 2), (OLD, 3), (NEW, 1), (NEW, 2)])
        self.assertEqual(self.bob.take_seqs(), [3, 1, 2])
        self.assertEqual((self.stage.core.catchup.wants, self.stage.core.eager_push.order.declared), ({}, {}))

    def test_new_stream_is_delivered_at_once_if_the_old_one_is_complete(self) -> None:
        self.alice.send_lines(opening(NEW, {OLD: 2}))
        self.assertEqual(self.delivered, [(NEW, 1)])

    def test_unannounced_predecessor_is_requested(self) -> None:
        self.alice.send_lines(opening(NEW, {OLD: 4}))
        self.stage.pass_time(5)
        self.assertEqual(self.requested(self.alice) | self.requested(self.bob), {OLD})

    def test_three_streams_that_arrive_in_reverse_are_delivered_in_order(self) -> None:
        self.alice.send_lines(opening(NEWEST, {OLD: 3, NEW: 2}), opening(NEW, {OLD: 3}), *bundles(OLD, 2))
        self.assertEqual(self.delivered, [(OLD, 2), (NEW, 1), (NEWEST, 1)])

    def test_stream_of_a_restored_sender_does_not_shorten_the_wait_of_an_earlier_stream(self) -> None:
        """The backup was made in the old stream, so the newest stream names a lower end than the new one."""
        self.alice.send_lines(opening(NEW, {OLD: 5}), opening(NEWEST, {OLD: 3}), *bundles(OLD, 2))
        self.stage.pass_time(1)
        self.alice.send_lines(*bundles(OLD, 3, 4))
        self.assertEqual(self.delivered, [(OLD, 2), (OLD, 3), (OLD, 4), (NEW, 1), (NEWEST, 1)])

    def test_end_that_no_peer_has_becomes_a_gap_after_the_gap_timeout(self) -> None:
        self.alice.send_lines(opening(NEW, {OLD: 4}))
        self.stage.pass_time(LAN.gap_patience)
        self.assertEqual((self.stage.gaps, self.delivered), ([], []))
        self.stage.pass_time(10)
        self.assertEqual((self.stage.gaps, self.delivered), ([Gap(CAROL.peer, OLD, 2, 3)], [(NEW, 1)]))
        self.assertLess(self.stage.gaps[0].number, self.stage.received[-1].number)

    def test_several_lost_streams_share_one_gap_timeout(self) -> None:
        self.alice.send_lines(opening(NEWEST, {OLD: 4, NEW: 3, NEW + 1: 2}))
        self.stage.pass_time(2 * LAN.gap_patience)
        self.assertEqual([gap.epoch for gap in self.stage.gaps], [OLD, NEW, NEW + 1])
        self.assertEqual(self.delivered, [(NEWEST, 1)])

    def test_neighbour_that_claims_the_end_but_never_sends_it_delays_the_gap_only_for_a_time(self) -> None:
        self.alice.send_lines(opening(NEW, {OLD: 4}))
        claim = wire.Floor(CAROL.peer, OLD, 2, 2, 4)
        self.repeat(2 * LAN.gap_patience, claim, wire.Frontier([(CAROL.peer, OLD, 4)]))
        self.assertEqual(self.stage.gaps, [])
        self.repeat(HOLD_TIMEOUT, claim)
        self.assertEqual((self.stage.gaps, self.delivered), ([Gap(CAROL.peer, OLD, 2, 3)], [(NEW, 1)]))

    def test_replayed_stream_waits_for_the_signed_end_of_a_replayed_predecessor_beyond_the_timeout(self) -> None:
        for epoch, first, end in (OLD, 2, 5000), (NEW, 1, 2):
            self.stage.core.eager_push.begin_replayed((CAROL.peer, epoch), first, end)
        self.alice.send(wire.Frontier([(CAROL.peer, NEW, 2)]))
        for _ in range(2 * int(HOLD_TIMEOUT)):
            self.alice.send_lines(opening(NEW, {OLD: 3}))
            self.stage.pass_time(1)
        self.assertEqual([(gap.epoch, gap.first, gap.last) for gap in self.stage.gaps], [(OLD, 2, 2)])
        self.assertEqual(self.delivered, [(NEW, 1)])
        self.assertLess(self.stage.gaps[0].number, self.stage.received[-1].number)

    def test_replayed_stream_does_not_fetch_a_predecessor_that_the_baseline_left_out(self) -> None:
        self.stage.core.eager_push.begin_replayed((CAROL.peer, NEWEST), 1, 2)
        self.alice.send_lines(opening(NEWEST, {NEW: 3}))
        self.assertEqual(self.delivered, [(NEWEST, 1)])

    def test_peer_without_neighbours_reports_no_gap(self) -> None:
        self.alice.send_lines(opening(NEW, {OLD: 4}))
        self.alice.close()
        self.bob.close()
        self.stage.pass_time(2 * HOLD_TIMEOUT)
        self.assertEqual((self.stage.gaps, self.delivered, self.stage.core.catchup.wants), ([], [], {}))

    def test_malformed_or_impossible_predecessors_are_ignored(self) -> None:
        for after in (b"7", b"[[1]]", b"[[-1,2]]", b"[[%d,9]]" % NEW, b"[%b]" % b",".join([b"[1,2]"] * 17), b"[" * 999):
            self.assertEqual(wire.predecessors_of(NEW, 1, msgspec.Raw(b'[{"after":%b,"values":[]}]' % after)), {})


class FullTableTests(OrderCase):
    config = attrs.evolve(LAN, max_wants=1, early_max=1)

    def test_held_stream_leaves_room_for_its_predecessor_and_is_requested_again(self) -> None:
        self.alice.send(wire.Frontier([(CAROL.peer, NEW, 3)]))
        self.alice.send_lines(opening(NEW, {OLD: 3}), *bundles(NEW, 2))
        self.stage.pass_time(5)
        self.assertEqual(self.requested(self.alice) | self.requested(self.bob), {OLD})
        self.bob.send_lines(*bundles(OLD, 2))
        self.assertEqual((self.delivered, self.requested(self.alice)), ([(OLD, 2), (NEW, 1)], {NEW}))

    def test_gap_timeouts_of_streams_beyond_the_limit_do_not_displace_each_other(self) -> None:
        catchup, began = self.stage.core.catchup, self.stage.core.turn.now
        for _ in range(3):
            found = [catchup._missing_since((CAROL.peer, epoch), is_continuous=True) for epoch in (OLD, NEW)]
            self.stage.pass_time(5)
        self.assertEqual(found, [began] * 2)


class LeftoverTests(OrderCase):
    def test_buffered_bundle_of_a_closed_link_is_dropped_once_no_neighbour_is_ahead(self) -> None:
        self.bob.send(wire.Frontier([(CAROL.peer, OLD, 3)]))
        self.alice.send_lines(*bundles(OLD, 4))
        self.alice.close()
        self.bob.send_lines(*bundles(OLD, 2))
        self.assertEqual((self.delivered, self.stage.core.eager_push.reorder_buffer.count), ([(OLD, 2)], 0))


class EvictionTests(OrderCase):
    config = attrs.evolve(LAN, max_wants=4)

    def test_later_stream_is_not_requested_after_its_predecessor_was_evicted(self) -> None:
        self.alice.send(wire.Frontier([(CAROL.peer, NEW, 2)]))
        self.bob.send(wire.Frontier([(*Puppet(0x40).stream, 2), (*Puppet(0x41).stream, 2), (CAROL.peer, OLD, 3)]))
        self.alice.send(wire.Frontier([(*Puppet(0x42).stream, 2)]))
        self.stage.pass_time(2)
        self.assertEqual(self.requested(self.alice), {EPOCH})

    def test_first_bundle_of_a_stream_does_not_evict_the_predecessor_that_it_waits_for(self) -> None:
        others = [(*Puppet(n).stream, 2) for n in (0x40, 0x41, 0x42)]
        self.bob.send(wire.Frontier([*others, (CAROL.peer, OLD, 3)]))
        self.alice.send_lines(*bundles(NEW, 1))
        self.bob.send_lines(*bundles(OLD, 2))
        self.assertEqual(self.delivered, [(OLD, 2), (NEW, 1)])

    def test_table_full_of_invented_predecessors_delays_a_stream_only_until_the_timeout(self) -> None:
        self.bob.send(wire.Frontier([(CAROL.peer, epoch, 3) for epoch in range(1, 5)]))
        self.alice.send_lines(*bundles(NEW, 1))
        self.assertEqual(self.delivered, [])
        self.repeat(HOLD_TIMEOUT + 2)
        self.assertEqual(self.delivered, [(NEW, 1)])


class AnnouncedPredecessorTests(OrderCase):
    """Only a neighbour knows the end of the old stream: the sender has lost it, or runs an earlier release."""

    def test_new_stream_waits_for_bundles_that_a_neighbour_has_announced(self) -> None:
        self.bob.send(wire.Frontier([(CAROL.peer, OLD, 3)]))
        self.alice.send_lines(*bundles(NEW, 1))
        self.bob.send_lines(*bundles(OLD, 2))
        self.assertEqual(self.delivered, [(OLD, 2), (NEW, 1)])

    def test_streams_are_requested_one_after_another(self) -> None:
        self.bob.send(wire.Frontier([(CAROL.peer, NEW, 2), (CAROL.peer, OLD, 3)]))
        self.stage.pass_time(2)
        self.assertEqual(self.requested(self.bob), {OLD})
        self.bob.send_lines(*bundles(OLD, 2))
        self.assertIn(NEW, self.requested(self.bob))

    def test_end_of_the_old_stream_is_announced_before_the_new_stream_is_forwarded(self) -> None:
        self.alice.send_lines(*bundles(NEW, 1))
        frontier, bundle = self.bob.take_all()
        self.assertEqual((frontier, bundle.epoch), (wire.Frontier([(CAROL.peer, OLD, 2)]), NEW))

    def test_invented_streams_delay_a_new_stream_only_until_the_timeout(self) -> None:
        self.bob.send(wire.Floor(CAROL.peer, 1, 1, 5, 9))
        self.alice.send_lines(*bundles(NEW, 1))
        for second in range(int(HOLD_TIMEOUT) + 2):
            self.assertEqual(self.delivered if second < HOLD_TIMEOUT else [], [])
            self.repeat(1, *[wire.Floor(CAROL.peer, 2 + second, 1, 5, 9)] * 2)
        self.assertEqual(self.delivered, [(NEW, 1)])

    def test_new_stream_waits_for_the_history_of_an_earlier_one_that_no_neighbour_has_announced(self) -> None:
        self.stage.core.eager_push.begin_replayed((CAROL.peer, NEW), 1, 2)
        self.alice.send_lines(*bundles(NEWEST, 1))
        self.bob.send_lines(*bundles(NEW, 1))
        self.stage.pass_time(LAN.graft_timeout)
        self.assertEqual(self.delivered, [(NEW, 1), (NEWEST, 1)])

    def test_claims_do_not_delay_an_open_stream(self) -> None:
        self.bob.send(wire.Frontier([(CAROL.peer, OLD - 1, 9)]))
        self.alice.send_lines(*bundles(OLD, 2))
        self.assertEqual(self.delivered, [(OLD, 2)])


class LateBundleTests(OrderCase):
    def test_only_bundles_after_a_newer_stream_are_late_also_after_a_restart(self) -> None:
        self.alice.send_lines(*bundles(NEW, 1), *bundles(OLD, 2), *bundles(NEW, 2))
        self.assertEqual([bundle.late for bundle in self.stage.received], [False, False, True, False])
        again = Stage(log=self.stage.log, now=self.stage.now + 1)
        order = again.core.eager_push.order
        self.assertEqual([order.is_late((CAROL.peer, OLD), seq) for seq in (1, 2)], [False, True])
        again.befriend(Puppet(0x10)).send_lines(*bundles(OLD, 3))
        self.assertEqual([bundle.late for bundle in again.received], [True])

    def test_fork_notice_makes_no_bundle_late_but_the_next_message_does(self) -> None:
        self.alice.send_lines(fork_notice(NEWEST, {OLD: 2}), *bundles(NEW, 1), *bundles(NEWEST, 2), *bundles(NEW, 2))
        self.assertEqual(self.delivered, [(NEWEST, 1), (NEW, 1), (NEWEST, 2), (NEW, 2)])
        self.assertEqual([bundle.late for bundle in self.stage.received[1:]], [False, False, False, True])

    def test_fork_notice_that_is_the_first_bundle_of_its_origin_makes_no_bundle_late(self) -> None:
        dave = Puppet(0x40)
        self.alice.send(wire.JoinedInNetwork(dave.record()))
        self.alice.send_lines(fork_notice(NEWEST, {OLD: 1}, dave), dave.bundle(1, epoch=NEW))
        self.assertEqual(self.delivered, [(NEWEST, 1), (NEW, 1)])
        self.assertFalse(self.stage.received[-1].late)

    def test_message_after_a_fork_notice_waits_for_the_stream_that_the_sender_has_lost(self) -> None:
        self.alice.send_lines(fork_notice(NEWEST, {OLD: 2}))
        self.bob.send(wire.Frontier([(CAROL.peer, NEW, 2)]))
        self.alice.send_lines(*bundles(NEWEST, 2))
        self.bob.send_lines(*bundles(NEW, 1))
        self.assertEqual(self.delivered, [(NEWEST, 1), (NEW, 1), (NEWEST, 2)])

    def test_log_of_an_earlier_release_shows_which_stream_is_the_newest(self) -> None:
        self.alice.send_lines(*bundles(NEW, 1))
        del self.stage.log.saved.values[f"newest {CAROL.peer}"]
        again = Stage(log=self.stage.log, now=self.stage.now + 1)
        again.befriend(Puppet(0x10)).send_lines(*bundles(OLD, 2))
        self.assertEqual([bundle.late for bundle in again.received], [True])

    def test_forgotten_streams_leave_no_values_in_the_log(self) -> None:
        self.alice.send_lines(*bundles(NEW, 1), *bundles(OLD, 2))
        for epoch in (OLD, NEW):
            self.stage.core.eager_push.forget((CAROL.peer, epoch))
        self.assertEqual([name for name in self.stage.log.saved.values if name.startswith(("late", "newest"))], [])


class OwnStreamTests(SynchronousTestCase):
    """The peer has broadcast two bundles, and restarts."""

    def setUp(self) -> None:
        self.stage = Stage()
        self.stage.befriend(Puppet(0x10))
        self.stage.broadcast("a")
        self.stage.broadcast("b")
        self.epoch = self.stage.core.eager_push.epoch

    def restart(self, is_whole: bool = True, is_copy: bool = False) -> int:
        """Restart on the same log, and return the epoch."""
        log = self.stage.log
        log.saved.is_whole = is_whole
        log.saved.values.update({COPIED_KEY: 1} if is_copy else {})
        self.stage = Stage(log=log, now=self.stage.now + 1)
        return self.stage.core.eager_push.epoch

    def first_bundle(self) -> wire.Broadcast:
        return wire.read_bundle(self.stage.log.read(self.stage.core.eager_push.own, 1, 1)[0])

    def test_only_the_first_bundle_of_a_later_stream_names_predecessors(self) -> None:
        self.assertEqual(bytes(self.first_bundle().messages), b"[%b]" % message("a"))
        epoch = self.restart(is_whole=False)
        self.stage.broadcast("c")
        self.stage.broadcast("d")
        self.assertEqual(wire.predecessors_of(epoch, 1, self.first_bundle().messages), {self.epoch: 3})
        self.assertNotIn(b"after", self.stage.log.read((OWN, epoch), 2, 1)[0])

    def test_leaving_waits_until_a_neighbour_has_the_earlier_stream(self) -> None:
        """The neighbour holds back the new stream until then, and would lose it with the link."""
        self.restart(is_whole=False)
        line = self.stage.befriend(Puppet(0x10), (OWN, self.epoch, 1))
        self.stage.broadcast("c")
        self.stage.leave()
        line.send(wire.Positions([(*self.stage.core.eager_push.own, 2)], []))
        self.stage.pass_time(0.2)
        self.assertFalse(self.stage.core.leaving.is_acknowledged)
        line.send(wire.Graft([(OWN, self.epoch, 1)]))
        line.send(wire.Positions([(OWN, self.epoch, 3)], []))
        self.stage.pass_time(0.2)
        self.assertTrue(self.stage.core.leaving.is_acknowledged)

    def test_restored_log_starts_one_new_stream(self) -> None:
        epoch = self.restart(is_copy=True)
        self.assertEqual((epoch > self.epoch, self.restart()), (True, epoch))

    def test_log_that_always_looks_like_a_copy_stays_within_the_stream_limit(self) -> None:
        for _ in range(101):
            self.restart(is_copy=True)
            self.stage.broadcast("again")
        self.assertEqual(self.stage.core.positions.epochs(OWN), 75)

    def test_unsent_bundles_move_above_a_stream_that_the_log_has_lost(self) -> None:
        """The lost stream has a higher epoch because the clock has gone back, or because we continue an older one."""
        lost = self.epoch + 3_600_000
        for is_whole in (True, False):
            self.setUp()
            self.restart(is_whole)
            self.stage.broadcast("c")
            self.stage.befriend(Puppet(0x10), (OWN, self.epoch, 3), (OWN, lost, 5))
            bundle = self.first_bundle()
            self.assertEqual((bundle.epoch, wire.message_batches(bundle.messages)), (lost + 1, [message("c")]))
            self.assertEqual(wire.predecessors_of(bundle.epoch, 1, bundle.messages), {self.epoch: 3})

    def test_false_gap_in_our_stream_starts_a_new_one_only_if_we_were_declared_failed(self) -> None:
        alice, epochs = self.stage.befriend(Puppet(0x11)), []
        for is_accused in (False, True):
            if is_accused:
                self.stage.core.membership._refute(0)
            for _ in range(int(2 * LAN.gap_patience)):
                alice.send(wire.Floor(OWN, self.epoch, 3, 5_000, 5_000))
                self.stage.pass_time(1)
            epochs.append(self.stage.core.eager_push.epoch > self.epoch)
        self.assertEqual(epochs, [False, True])
        self.assertEqual(wire.message_batches(self.first_bundle().messages), [])

    def test_invented_streams_of_ours_cannot_exhaust_our_epochs(self) -> None:
        self.stage.befriend(Puppet(0x11), (OWN, 2**53 - 1, 5))
        self.assertEqual(self.stage.core.eager_push.epoch, self.epoch)
        for number in range(5):
            self.stage.befriend(Puppet(0x12 + number), (OWN, self.stage.core.eager_push.epoch + 1, 5))
        self.assertEqual(self.stage.core.eager_push.epoch, self.epoch + 6)


class EmptyGapTests(OrderCase):
    def test_search_that_ends_at_the_buffered_next_bundle_reports_no_gap(self) -> None:
        """Seed 62000061: the stream was no longer held back, but its first bundle was still in the buffer."""
        push, line = self.stage.core.eager_push, CAROL.bundle(1, epoch=NEW)
        push.reorder_buffer.add(self.alice.number, wire.decode(line), line)
        push.skip_to((CAROL.peer, NEW), 1)
        self.stage.perform(self.stage.core.turn.take())
        self.assertEqual((self.delivered, self.stage.gaps), ([(NEW, 1)], []))
