"""Tests the rules of routes and marks, with scripted neighbours."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import EPOCH, Line, Puppet, Stage, message, peer_id, seqs_in
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import LEVEL, ROUTE_LEVEL


class RoutesCase(SynchronousTestCase):
    """A peer with three neighbours, and an origin that is none of them."""

    def setUp(self) -> None:
        self.stage, self.origin = Stage(), Puppet(0x01)
        self.stream = self.origin.stream
        self.a, self.b, self.c = (self.neighbour(number) for number in (0x10, 0x20, 0x30))
        for line in (self.a, self.b, self.c):
            line.take()

    def neighbour(self, number: int, level: int = LEVEL) -> Line:
        """Add a neighbour with this feature level."""
        puppet = Puppet(number)
        puppet.more = f"p2p={level}"
        return self.stage.befriend(puppet)

    def push(self, line: Line, *seqs: int) -> None:
        """Deliver routed bundles of the origin."""
        line.send_lines(*(self.origin.bundle(seq, is_routed=True) for seq in seqs))


class FlagTests(RoutesCase):
    def is_routed(self, text: str = "x") -> bool:
        """Broadcast a message, and return whether it was flagged."""
        self.stage.broadcast(text)
        return wire.is_routed(self.a.written[-1])

    def test_flag_does_not_change_the_messages(self) -> None:
        self.assertTrue(self.is_routed())
        self.assertEqual(wire.batches_of(self.a.written[-1]), [message("x")])

    def test_large_bundle_and_its_successors_take_the_shared_tree_for_a_while(self) -> None:
        self.assertEqual([self.is_routed("x" * 20_000), self.is_routed()], [False, False])
        self.stage.pass_time(LAN.prune_interval + 0.1)
        self.assertTrue(self.is_routed())

    def test_nothing_is_routed_while_an_older_peer_is_alive(self) -> None:
        old = self.neighbour(0x40, ROUTE_LEVEL - 1)
        self.assertFalse(self.is_routed())
        old.send(wire.Disconnect(old.puppet.record(2, "left")))
        self.assertTrue(self.is_routed())

    def test_flag_of_a_long_bundle_is_ignored(self) -> None:
        self.a.send_lines(*(self.origin.bundle(seq, "x" * wire.ROUTED_MAX, is_routed=True) for seq in (1, 2)))
        self.assertEqual((self.b.take_seqs(), self.a.take()), ([1, 2], []))


class FollowTests(RoutesCase):
    def test_first_bundle_is_offered_and_later_ones_are_only_announced(self) -> None:
        self.push(self.a, 1, 2, 3)
        self.assertEqual((self.a.take(), self.b.take_seqs()), ([wire.Follow(*self.stream, 2)], [1]))
        self.stage.pass_time(2 * LAN.frontier_interval)
        self.assertEqual(self.b.take_kind(wire.Frontier), [wire.Frontier([(*self.stream, 4)], True)])

    def test_follower_gets_the_bundles_since_the_offer_and_all_later_ones_until_it_unfollows(self) -> None:
        self.push(self.a, 1, 2, 3)
        self.b.send(wire.Follow(*self.stream, 2))
        self.push(self.a, 4)
        self.b.send(wire.Unfollow(*self.stream))
        self.push(self.a, 5)
        self.assertEqual(self.b.take_seqs(), [1, 2, 3, 4])

    def test_follow_draws_no_bundles_of_the_shared_tree_onto_a_lazy_link(self) -> None:
        self.b.send(wire.Prune(0))
        self.push(self.a, 1, 2)
        self.a.send_lines(self.origin.bundle(3))
        self.b.send(wire.Follow(*self.stream, 2))
        self.assertEqual(self.b.take_seqs(), [1, 2])

    def test_quicker_offer_changes_the_parent_and_bundles_in_transit_do_not_change_it_back(self) -> None:
        self.push(self.a, 1)
        self.a.take()
        self.push(self.b, 2)
        self.assertEqual(self.b.take_kind(wire.Follow), [wire.Follow(*self.stream, 3)])
        self.assertEqual(self.a.take_kind(wire.Unfollow), [wire.Unfollow(*self.stream)])
        self.push(self.a, 3)
        self.assertEqual((self.a.take(), self.b.take()), ([], []))

    def test_offer_that_overtakes_the_shared_tree_is_accepted(self) -> None:
        self.a.send_lines(self.origin.bundle(1))
        self.push(self.b, 3)
        self.assertEqual(self.b.take_kind(wire.Follow), [wire.Follow(*self.stream, 4)])

    def test_older_neighbour_gets_every_bundle_on_an_eager_link_and_no_new_frame(self) -> None:
        old = self.neighbour(0x40, ROUTE_LEVEL - 1)
        self.push(old, 1)
        self.push(self.a, 2, 3)
        self.a.send(wire.Mark(5))
        self.a.close()
        frames = old.take()
        self.assertEqual(seqs_in(frames), [2, 3])
        self.assertFalse({*map(type, frames)} & {wire.Follow, wire.Unfollow, wire.Seek, wire.Mark})

    def test_own_bundles_take_every_eager_link_so_that_leaving_can_rely_on_it(self) -> None:
        self.b.send(wire.Prune(0))
        for _ in range(3):
            self.stage.broadcast("x")
        self.assertEqual((self.a.take_seqs(), self.b.take_seqs()), ([1, 2, 3], [1]))


class RepairTests(RoutesCase):
    def test_seek_from_the_parent_is_passed_on_once_per_bundle(self) -> None:
        self.push(self.a, 1)
        self.a.send(*[wire.Seek([(*self.stream, 2)])] * 50)
        self.assertEqual(self.b.take_kind(wire.Seek), [wire.Seek([(*self.stream, 2)])])
        self.assertEqual(self.a.take_kind(wire.Seek), [])

    def test_lost_parent_causes_a_seek(self) -> None:
        self.a.send(wire.JoinedInNetwork(self.origin.record()))
        self.push(self.a, 1)
        self.a.close()
        self.assertEqual(self.b.take_kind(wire.Seek), [wire.Seek([(*self.stream, 2)])])

    def test_seek_gets_one_bundle_from_the_log_or_the_next_one(self) -> None:
        self.push(self.a, 1, 2, 3)
        self.b.send(wire.Seek([(*self.stream, 2)]))
        self.c.send(wire.Seek([(*self.stream, 4)]))
        self.push(self.a, 4, 5)
        self.assertEqual((self.b.take_seqs(), self.c.take_seqs()), ([1, 2], [1, 4]))

    def test_only_routed_bundles_are_requested_early(self) -> None:
        self.b.send(wire.Frontier([(*self.stream, 2)], True), wire.Frontier([(peer_id(2), EPOCH, 2)]))
        self.stage.pass_time(0.3 * LAN.graft_timeout)
        self.assertEqual(self.b.take_kind(wire.Graft), [wire.Graft([(*self.stream, 1)], 1)])


class HostileTests(RoutesCase):
    def test_repeated_frames_get_no_bundle_from_the_log_twice(self) -> None:
        self.push(self.a, 1, 2, 3)
        self.b.take()
        for _ in range(50):
            self.b.send(wire.Follow(*self.stream, 1), wire.Unfollow(*self.stream), wire.Seek([(*self.stream, 1)]))
        self.assertEqual(self.b.take_seqs(), [1, 2, 3])

    def test_frames_about_unknown_streams_leave_no_state(self) -> None:
        self.b.send(wire.Follow(*self.stream, 1), wire.Unfollow(*self.stream), wire.Seek([(*self.stream, 1)]))
        self.assertEqual((self.stage.core.sender.flows[self.b.number].followed, self.b.take()), ({}, []))
        self.assertEqual(self.stage.core.routing._routes, {})

    def test_frames_from_a_non_neighbour_are_ignored(self) -> None:
        self.push(self.a, 1)
        self.b.take()
        line = self.stage.meet(Puppet(0x50))
        line.send(wire.Follow(*self.stream, 1), wire.Seek([(*self.stream, 1)]), wire.Mark(1))
        self.assertEqual((line.take(), self.b.take_kind(wire.Mark)), ([], []))

    def test_flood_of_ever_lower_marks_is_not_forwarded(self) -> None:
        self.a.send(*map(wire.Mark, range(500, 0, -1)))
        self.assertEqual(len(self.b.take_kind(wire.Mark)), 8)
        self.assertLessEqual(len(self.stage.core.tree._marks), 64)


class MarkTests(RoutesCase):
    def test_duplicate_of_a_mark_prunes_its_link(self) -> None:
        self.a.send(wire.Mark(5))
        self.b.send(wire.Mark(5))
        self.stage.pass_time(LAN.prune_delay)
        self.assertEqual([line.take() for line in (self.a, self.c)], [[], [wire.Mark(5)]])
        self.assertEqual(self.b.take(), [wire.Mark(5), wire.Prune(0)])

    def test_mark_that_arrives_only_on_a_lazy_link_grafts_it(self) -> None:
        self.b.send(wire.Prune(0), wire.Mark(5))
        self.a.send(wire.Mark(5))
        self.stage.pass_time(3)
        self.assertEqual(self.b.take_kind(wire.Graft), [])
        self.b.send(wire.Mark(6))
        self.stage.pass_time(LAN.graft_timeout + 0.1)
        self.assertEqual(self.b.take_kind(wire.Graft), [wire.Graft([], 1)])

    def test_mark_is_sent_only_after_a_change_of_the_eager_links(self) -> None:
        marks = []
        for seq in range(1, 5):
            if seq == 3:
                self.c.send(wire.Prune(0))
            self.push(self.a, seq)
            self.stage.pass_time(3)
            marks.append(len(self.b.take_kind(wire.Mark)))
        self.assertEqual(marks, [1, 0, 1, 0])
