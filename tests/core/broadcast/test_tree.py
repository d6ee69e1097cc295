"""Tests for Plumtree: which duplicates make a link lazy, and what makes it eager again."""

import attrs

from tests.core.broadcast.test_forwarding import PushCase
from tests.core.puppet import Line, Puppet
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.tree import _CONGESTION_TIMEOUT_FACTOR, _MAX_TRACKED_ORIGINS
from twisted_p2p.core.config import LAN

DELAY = LAN.prune_delay + 0.01
INTERVAL = LAN.prune_interval + 0.01


class TreeCase(PushCase):
    """Helpers for a peer with three neighbours, all on eager links."""

    def twice(self, bundle: bytes, first: Line | None = None, again: Line | None = None) -> None:
        """Deliver a bundle on the link `first`, and then on the link `again`."""
        (first or self.to_alice).send_lines(bundle)
        (again or self.to_bob).send_lines(bundle)

    def prunes(self, line: Line) -> list[int]:
        """Return the serial numbers of the PRUNEs sent on a link, and discard all other frames."""
        return [frame.n for frame in line.take_all() if isinstance(frame, wire.Prune)]

    def grafts(self, line: Line) -> list[wire.Graft]:
        """Return the GRAFTs sent on a link, and discard all other frames."""
        return [frame for frame in line.take_all() if isinstance(frame, wire.Graft)]

    def pruned(self) -> list[list[int]]:
        """Wait for the prune delay, and return the PRUNEs sent on each link."""
        self.stage.pass_time(DELAY)
        return [self.prunes(line) for line in self.lines]

    def make_lazy(self, line: Line) -> None:
        """Let the neighbour prune its link."""
        line.send(wire.Prune(0))
        line.take()

    def eager(self) -> list[bool]:
        """Return, for each link, whether our own bundles are pushed on it, if they are too large for a route."""
        self.stage.broadcast("?" * wire.ROUTED_MAX)
        return [bool(line.take_seqs()) for line in self.lines]


class PruningTests(TreeCase):
    """When the local peer prunes a link."""

    def test_link_that_delivers_duplicate_marker_is_pruned(self) -> None:
        self.twice(self.alice.bundle(1))
        self.assertEqual(self.pruned(), [[], [0], []])
        self.assertEqual(self.eager(), [True, False, True])

    def test_all_links_except_first_to_deliver_marker_are_pruned(self) -> None:
        self.twice(self.alice.bundle(1))
        self.to_carol.send_lines(self.alice.bundle(1))
        self.assertEqual(self.pruned(), [[], [0], [0]])

    def test_lower_origin_replaces_marker_before_pruning(self) -> None:
        self.twice(self.bob.bundle(1), self.to_bob, self.to_carol)
        self.stage.pass_time(0.5 * LAN.prune_delay)
        self.assertEqual(self.prunes(self.to_carol), [])
        self.twice(self.alice.bundle(1), self.to_carol, self.to_alice)
        self.assertEqual(self.pruned(), [[0], [], []])

    def test_higher_origin_does_not_supply_marker(self) -> None:
        self.twice(self.alice.bundle(1))
        self.twice(self.carol.bundle(1), self.to_carol, self.to_alice)
        self.assertEqual(self.pruned(), [[], [0], []])
        self.stage.pass_time(INTERVAL)
        self.twice(self.carol.bundle(2), self.to_carol, self.to_alice)
        self.assertEqual(self.pruned(), [[], [], []])

    def test_higher_origin_supplies_marker_after_lower_ones_fall_silent(self) -> None:
        self.twice(self.alice.bundle(1))
        self.pruned()
        self.stage.pass_time(LAN.reference_keep)
        self.twice(self.carol.bundle(1), self.to_carol, self.to_alice)
        self.assertEqual(self.pruned(), [[0], [], []])

    def test_next_lowest_active_origin_succeeds_silent_reference(self) -> None:
        self.twice(self.alice.bundle(1))
        self.pruned()
        self.stage.pass_time(LAN.reference_keep / 2)
        self.to_bob.send_lines(self.bob.bundle(1))
        self.to_carol.send_lines(self.carol.bundle(1))
        self.stage.pass_time(LAN.reference_keep / 2)
        self.to_carol.send_lines(self.carol.bundle(2))
        self.twice(self.carol.bundle(3), self.to_carol, self.to_alice)
        self.assertEqual(self.pruned(), [[], [], []])
        self.twice(self.bob.bundle(2), self.to_bob, self.to_carol)
        self.assertEqual(self.pruned(), [[], [], [0]])

    def test_only_lowest_origins_are_tracked(self) -> None:
        for number in range(0xF0, 0x40, -1):
            self.to_alice.send_lines(Puppet(number).bundle(1))
        heard = self.stage.core.tree._last_bundle_at
        self.assertEqual(sorted(heard), [Puppet(number).peer for number in range(0x41, 0x41 + _MAX_TRACKED_ORIGINS)])

    def test_no_new_marker_is_chosen_within_prune_interval(self) -> None:
        self.to_alice.send_lines(self.alice.bundle(1))
        self.twice(self.alice.bundle(2))
        self.assertEqual(self.pruned(), [[], [], []])
        self.twice(self.alice.bundle(3))
        self.assertEqual(self.pruned(), [[], [], []])
        self.stage.pass_time(INTERVAL)
        self.twice(self.alice.bundle(4))
        self.assertEqual(self.pruned(), [[], [0], []])

    def test_next_marker_has_round_seq_so_that_peers_agree(self) -> None:
        self.to_alice.send_lines(*(self.alice.bundle(seq) for seq in range(1, 11)))
        self.stage.pass_time(INTERVAL)
        self.twice(self.alice.bundle(11))
        self.assertEqual(self.pruned(), [[], [], []])
        self.to_alice.send_lines(*(self.alice.bundle(seq) for seq in range(12, 16)))
        self.twice(self.alice.bundle(16))
        self.assertEqual(self.pruned(), [[], [0], []])

    def test_last_eager_link_is_never_pruned(self) -> None:
        for line in (self.to_alice, self.to_carol):
            self.make_lazy(line)
        self.twice(self.alice.bundle(1))
        self.assertEqual(self.pruned(), [[], [], []])
        self.assertEqual(self.eager(), [False, True, False])

    def test_link_already_pruned_by_neighbour_gets_no_prune(self) -> None:
        self.twice(self.alice.bundle(1))
        self.make_lazy(self.to_bob)
        self.assertEqual(self.pruned(), [[], [], []])
        self.assertEqual(self.eager(), [True, False, True])

    def test_requested_bundle_does_not_become_marker(self) -> None:
        self.to_alice.send(wire.Frontier([(*self.alice.stream, 2)]))
        self.stage.pass_time(1.2 * LAN.graft_timeout)
        self.assertEqual(len(self.grafts(self.to_alice)), 1)
        self.twice(self.alice.bundle(1))
        self.assertEqual(self.pruned(), [[], [], []])

    def test_buffered_bundle_does_not_become_marker(self) -> None:
        """The link that delivered it is no longer known."""
        self.to_carol.send_lines(self.alice.bundle(2))
        self.to_bob.send_lines(self.bob.bundle(1))
        self.stage.pass_time(INTERVAL)
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send_lines(self.alice.bundle(2))
        self.assertEqual(self.pruned(), [[], [], []])


class IncomingPruneTests(TreeCase):
    """The neighbour prunes a link."""

    def test_pruned_link_gets_batched_announcements_instead_of_bundles(self) -> None:
        self.make_lazy(self.to_bob)
        self.to_alice.send_lines(self.alice.bundle(1), self.alice.bundle(2))
        self.to_carol.send_lines(self.carol.bundle(1))
        self.assertEqual(self.to_bob.take(), [])
        self.stage.pass_time(2 * LAN.frontier_interval)
        told = wire.Frontier([(*self.alice.stream, 3), (*self.carol.stream, 2)])
        self.assertEqual(self.to_bob.take(), [told])
        self.stage.pass_time(2 * LAN.frontier_interval)
        self.assertEqual(self.to_bob.take(), [])

    def test_streams_that_neighbour_has_caught_up_in_are_not_announced(self) -> None:
        self.make_lazy(self.to_bob)
        self.to_alice.send_lines(self.alice.bundle(1), self.alice.bundle(2))
        self.to_carol.send_lines(self.carol.bundle(1))
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 3), (*self.carol.stream, 1)]))
        self.stage.pass_time(2 * LAN.frontier_interval)
        self.assertEqual(self.to_bob.take_kind(wire.Frontier), [wire.Frontier([(*self.carol.stream, 2)])])

    def test_prune_of_last_eager_link_is_refused_with_graft(self) -> None:
        for line in self.lines:
            line.send(wire.Prune(0))
        self.assertEqual([self.grafts(line) for line in self.lines], [[], [], [wire.Graft([], 1)]])
        self.assertEqual(self.eager(), [False, False, True])

    def test_prune_of_link_that_delivered_marker_is_refused(self) -> None:
        """Without that link, the peer might be cut off from the tree."""
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_alice.send(wire.Prune(0))
        self.assertEqual(self.grafts(self.to_alice), [wire.Graft([], 1)])
        self.assertEqual(self.eager(), [True, True, True])

    def test_prune_that_crossed_our_graft_is_ignored(self) -> None:
        self.make_lazy(self.to_alice)
        self.to_alice.send(wire.Frontier([(*self.alice.stream, 2)]))
        self.stage.pass_time(2 * LAN.graft_timeout)
        self.to_alice.send(wire.Prune(0))
        self.assertEqual((self.eager(), self.stage.counts["prune_stale"]), ([True, True, True], 1))
        self.to_alice.send(wire.Prune(self.stage.core.eager_push.flows[self.to_alice.number].grafts_sent))
        self.assertEqual(self.eager(), [False, True, True])

    def test_owed_bundles_are_still_sent_after_prune(self) -> None:
        stream = self.stage.core.eager_push.own
        self.to_bob.congest()
        self.stage.broadcast("a")
        self.make_lazy(self.to_bob)
        self.to_bob.drain()
        self.stage.pass_time(0.01)
        self.assertEqual(self.to_bob.take_seqs(), [1])
        self.assertEqual(self.stage.core.eager_push.flows[self.to_bob.number].cursor.get(stream), None)

    def test_prune_from_non_neighbour_is_ignored(self) -> None:
        line = self.stage.meet(Puppet(0x40))
        line.send(wire.Prune(0))
        self.assertIsNone(line.ended)


class LastEagerLinkTests(TreeCase):
    """Bob's link is the only other eager one when Carol prunes hers. The log keeps two bundles."""

    config = attrs.evolve(LAN, retention_count=2)

    def setUp(self) -> None:
        super().setUp()
        self.make_lazy(self.to_alice)

    def fall_behind(self, count: int) -> None:
        self.to_bob.congest()
        for _ in range(count):
            self.stage.broadcast("a")

    def drain(self) -> None:
        self.to_bob.drain()
        self.stage.pass_time(0)

    def is_prune_refused(self) -> bool:
        self.to_carol.send(wire.Prune(0))
        return bool(self.grafts(self.to_carol))

    def test_prune_is_refused_while_the_other_neighbour_searches_for_a_dropped_bundle(self) -> None:
        """Bob takes no new bundle during his search, so the send window would stay closed."""
        self.fall_behind(4)
        self.drain()
        self.assertTrue(self.is_prune_refused())

    def test_prune_is_accepted_while_the_other_neighbour_has_a_backlog(self) -> None:
        self.fall_behind(4)
        self.assertFalse(self.is_prune_refused())

    def test_prune_is_accepted_after_the_other_neighbour_has_caught_up(self) -> None:
        self.fall_behind(2)
        self.drain()
        self.assertFalse(self.is_prune_refused())

    def test_prune_is_refused_while_the_other_neighbour_has_not_compared_positions(self) -> None:
        self.assertTrue(self.stage.meet(Puppet(0x40), baseline=False).become_neighbour())
        self.make_lazy(self.to_bob)
        self.assertTrue(self.is_prune_refused())


class SlowNeighbourTests(TreeCase):
    """A neighbour that reads too slowly."""

    def pass_timeouts(self, times: float = 1.0) -> None:
        """Advance the clock by `times` congestion timeouts."""
        self.stage.pass_time(times * _CONGESTION_TIMEOUT_FACTOR * LAN.graft_timeout + 0.01)

    def test_link_that_stays_congested_is_pruned(self) -> None:
        self.to_bob.congest()
        self.stage.pass_time(0.9 * _CONGESTION_TIMEOUT_FACTOR * LAN.graft_timeout)
        self.assertEqual(self.prunes(self.to_bob), [])
        self.pass_timeouts()
        self.assertEqual([self.prunes(line) for line in self.lines], [[], [0], []])
        self.to_bob.drain()
        self.assertEqual((self.eager(), self.stage.counts["pruned_slow"]), ([True, False, True], 1))

    def test_link_that_drains_in_time_stays_eager(self) -> None:
        for _ in range(3):
            self.to_bob.congest()
            self.pass_timeouts(0.6)
            self.to_bob.drain()
            self.pass_timeouts(0.6)
        self.assertEqual((self.prunes(self.to_bob), self.eager()), ([], [True, True, True]))

    def test_congestion_timeout_grows_with_measured_graft_timeout(self) -> None:
        lateness = self.stage.core.catchup.graft_timeout
        lateness.add_sample(0.5 * _CONGESTION_TIMEOUT_FACTOR * LAN.graft_timeout)
        timeout = lateness.timeout
        self.assertGreater(timeout, 1.4 * _CONGESTION_TIMEOUT_FACTOR * LAN.graft_timeout)
        self.to_bob.congest()
        self.stage.pass_time(0.9 * timeout)
        self.assertEqual(self.prunes(self.to_bob), [])
        self.stage.pass_time(0.2 * timeout)
        self.assertEqual(self.prunes(self.to_bob), [0])

    def test_prune_of_congested_link_carries_number_of_last_graft(self) -> None:
        self.to_bob.send(wire.Graft([], 5))
        self.to_bob.congest()
        self.pass_timeouts()
        self.assertEqual(self.prunes(self.to_bob), [5])

    def test_congested_link_is_pruned_only_once_another_link_is_eager(self) -> None:
        for line in (self.to_alice, self.to_carol):
            self.make_lazy(line)
        self.to_bob.congest()
        self.pass_timeouts(3)
        self.assertEqual(self.prunes(self.to_bob), [])
        self.to_alice.send(wire.Graft([], 1))
        self.pass_timeouts()
        self.assertEqual(self.prunes(self.to_bob), [0])

    def test_pruned_slow_link_gets_one_announcement_after_draining_and_can_graft(self) -> None:
        stream = self.stage.core.eager_push.own
        self.to_bob.congest()
        self.stage.broadcast("a" * wire.ROUTED_MAX)
        self.pass_timeouts()
        self.stage.broadcast("b" * wire.ROUTED_MAX)
        self.stage.pass_time(2 * LAN.frontier_interval)
        self.assertEqual(self.to_bob.take(), [wire.Prune(0)])
        self.to_bob.drain()
        self.stage.pass_time(2 * LAN.frontier_interval)
        self.assertEqual(self.to_bob.take(), [wire.Frontier([(*stream, 3)])])
        self.to_bob.send(wire.Graft([(*stream, 1)], 1))
        self.stage.pass_time(0.01)
        self.stage.broadcast("c")
        self.assertEqual(self.to_bob.take_seqs(), [1, 2, 3])

    def test_bundles_requested_before_pruning_are_still_sent(self) -> None:
        """The neighbour asks no other peer for them."""
        stream = self.stage.core.eager_push.own
        self.stage.broadcast("a", "b")
        self.to_bob.take()
        self.to_bob.congest()
        self.to_bob.send(wire.Graft([(*stream, 1)], 1))
        self.pass_timeouts()
        self.assertEqual(self.prunes(self.to_bob), [1])
        self.to_bob.drain()
        self.stage.pass_time(0.01)
        self.assertEqual(self.to_bob.take_seqs(), [1])

    def test_congested_link_that_closes_is_not_pruned(self) -> None:
        self.to_bob.congest()
        self.to_bob.close()
        self.pass_timeouts()
        self.assertEqual((self.prunes(self.to_bob), self.stage.counts["pruned_slow"]), ([], 0))


class GraftingTests(TreeCase):
    """What makes a link eager again."""

    def test_graft_makes_link_eager_and_is_served(self) -> None:
        self.make_lazy(self.to_bob)
        self.assertEqual(self.eager(), [True, False, True])
        self.to_bob.send(wire.Graft([(*self.stage.core.eager_push.own, 1)], 1))
        self.stage.pass_time(0.01)
        self.assertEqual(self.to_bob.take_seqs(), [1])
        self.assertEqual(self.eager(), [True, True, True])

    def test_prune_carries_number_of_last_received_graft(self) -> None:
        self.to_bob.send(wire.Graft([], 5))
        self.twice(self.alice.bundle(1))
        self.assertEqual(self.pruned(), [[], [5], []])

    def test_requesting_missing_bundle_makes_link_eager(self) -> None:
        self.make_lazy(self.to_bob)
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 2)]))
        self.assertEqual(self.grafts(self.to_bob), [])
        self.stage.pass_time(2 * LAN.graft_timeout)
        self.assertEqual(self.grafts(self.to_bob)[0], wire.Graft([(*self.alice.stream, 1)], 1, optional=True))
        self.assertEqual(self.eager(), [True, True, True])

    def test_several_missing_streams_are_requested_on_one_link(self) -> None:
        """Every link that gets a request becomes eager."""
        streams = [(*puppet.stream, 2) for puppet in (self.alice, self.bob, self.carol)]
        for line in self.lines:
            line.send(wire.Frontier(streams))
        self.stage.pass_time(1.5 * LAN.graft_timeout)
        asked = [sum(len(graft.streams) for graft in self.grafts(line)) for line in self.lines]
        self.assertEqual(sorted(asked), [0, 0, 3])

    def test_lazy_link_is_grafted_when_eager_link_closes(self) -> None:
        self.make_lazy(self.to_bob)
        self.to_alice.close()
        self.assertEqual(self.grafts(self.to_bob), [wire.Graft([], 1)])
        self.stage.broadcast("a")
        self.assertEqual([line.take_seqs() for line in self.lines[1:]], [[1], [1]])

    def test_no_link_is_grafted_when_lazy_link_closes(self) -> None:
        self.make_lazy(self.to_bob)
        self.make_lazy(self.to_alice)
        self.to_alice.close()
        self.assertEqual(self.grafts(self.to_bob), [])


class AnnouncementRateTests(TreeCase):
    """How often a lazy link carries positions while bundles keep arriving."""

    def setUp(self) -> None:
        super().setUp()
        self.make_lazy(self.to_bob)
        self.seq = 0

    def announcements_in(self, intervals: int) -> int:
        """Receive two bundles per `frontier_interval`, and return the number of announcements on the lazy link."""
        self.to_bob.take_all()
        for _ in range(2 * intervals):
            self.seq += 1
            self.to_alice.send_lines(self.alice.bundle(self.seq))
            self.stage.pass_time(LAN.frontier_interval / 2)
        return sum(isinstance(frame, wire.Frontier) for frame in self.to_bob.take_all())

    def test_announcements_slow_down_once_the_tree_is_stable(self) -> None:
        self.assertGreaterEqual(self.announcements_in(10), 6)
        self.announcements_in(5)
        self.assertEqual(self.announcements_in(10), 2)

    def test_graft_restores_the_full_rate(self) -> None:
        self.announcements_in(15)
        self.to_carol.send(wire.Graft([], 1))
        self.announcements_in(5)
        self.assertGreaterEqual(self.announcements_in(5), 3)

    def test_first_bundle_after_a_pause_is_announced_promptly(self) -> None:
        self.announcements_in(15)
        self.stage.pass_time(10 * LAN.frontier_interval)
        self.assertEqual(self.announcements_in(2), 1)
