"""Tests for sending on neighbour links: a slow reader misses nothing, and each turn's output is bounded."""

import attrs

from tests.core.broadcast.test_forwarding import PushCase
from tests.core.puppet import OWN, Line, seqs_in
from twisted_p2p.core import wire
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.core.config import LAN


class CongestedLinkTests(PushCase):
    """A neighbour that reads slowly."""

    def test_congested_link_gets_no_bundles_and_others_get_all(self) -> None:
        self.to_bob.congest()
        for text in "abc":
            self.stage.broadcast(text)
        self.assertEqual(self.to_bob.take_seqs(), [])
        self.assertEqual(self.to_carol.take_seqs(), [1, 2, 3])

    def test_drained_link_gets_missed_bundles_in_order_before_new_ones(self) -> None:
        self.stage.broadcast("a")
        self.to_bob.congest()
        self.stage.broadcast("b")
        self.stage.broadcast("c")
        self.to_bob.drain()
        self.stage.pass_time(0)
        self.stage.broadcast("d")
        self.assertEqual(self.to_bob.take_seqs(), [1, 2, 3, 4])

    def test_drained_link_resumes_every_stream_at_its_own_cursor(self) -> None:
        self.to_bob.congest()
        self.to_alice.send_lines(self.alice.bundle(1), self.carol.bundle(1), self.alice.bundle(2))
        self.stage.broadcast("a")
        self.to_bob.drain()
        self.stage.pass_time(0)
        came = self.origin_seqs(self.to_bob)
        self.assertEqual(sorted(came), [(self.alice.peer, 1), (self.alice.peer, 2), (self.carol.peer, 1), (OWN, 1)])
        self.assertLess(came.index((self.alice.peer, 1)), came.index((self.alice.peer, 2)))

    def test_bundles_received_from_slow_neighbour_are_not_sent_back(self) -> None:
        self.to_bob.congest()
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send_lines(self.alice.bundle(1), self.alice.bundle(2))
        self.to_bob.drain()
        self.stage.pass_time(0)
        self.assertEqual(self.to_bob.take_seqs(), [])
        self.assertEqual(self.to_carol.take_seqs(), [1, 2])

    def test_slow_neighbour_that_has_caught_up_elsewhere_gets_no_floor(self) -> None:
        self.to_bob.congest()
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send_lines(self.alice.bundle(1))
        self.to_bob.drain()
        self.assertEqual(self.to_bob.take_kind(wire.Floor), [])

    def test_slow_neighbour_that_has_overtaken_us_gets_only_the_bundles_that_it_lacks(self) -> None:
        self.to_bob.congest()
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send_lines(self.alice.bundle(3))
        self.to_bob.drain()
        self.to_alice.send_lines(self.alice.bundle(2), self.alice.bundle(4))
        self.assertEqual(self.to_bob.take_seqs(), [4])

    def test_slow_neighbour_gets_floor_for_bundles_dropped_by_retention(self) -> None:
        self.begin(attrs.evolve(LAN, retention_count=2))
        self.to_bob.congest()
        for text in "abcd":
            self.stage.broadcast(text)
        self.to_bob.drain()
        self.stage.pass_time(0)
        frames = self.to_bob.take()
        self.assertEqual(seqs_in(frames), [])
        [floor] = [frame for frame in frames if isinstance(frame, wire.Floor)]
        self.assertEqual((floor.origin, floor.first, floor.next), (OWN, 3, 5))

    def test_unsent_ignores_a_lazy_neighbour(self) -> None:
        """It gets only announcements, so it must not hide the backlog of the eager ones."""
        self.stage.core.eager_push.flows[self.to_carol.number].eager = False
        for line in self.lines:
            if line is not self.to_carol:
                line.congest()
        for text in "abc":
            self.stage.broadcast(text)
        self.assertEqual(self.stage.core.unsent(), 3)

    def test_unsent_counts_backlog_of_fastest_neighbour(self) -> None:
        """The count is used to apply backpressure to a fast publisher."""
        self.stage.broadcast("a")
        self.assertEqual(self.stage.core.unsent(), 0)
        for line in self.lines:
            line.congest()
        for text in "bcd":
            self.stage.broadcast(text)
        self.assertEqual(self.stage.core.unsent(), 3)
        self.to_carol.drain()
        self.stage.pass_time(0)
        self.assertEqual(self.stage.core.unsent(), 0)


class BurstTests(PushCase):
    """The limit on the bytes written to one link in one turn."""

    config = attrs.evolve(LAN, burst=2_000)

    def test_backlog_is_written_in_order_at_most_one_burst_per_turn(self) -> None:
        """A turn may exceed the burst by one line."""
        self.to_bob.congest()
        for number in range(40):
            self.stage.broadcast(f"{number}")
        self.to_bob.drain()
        largest = max(len(line) for line in self.stage.log.read(self.stage.core.eager_push.own, 1, 1 << 20))
        turns = 0
        while (wake := self.stage.core.next_wake) is not None and wake <= self.stage.now:
            actions = self.stage.core.wake(self.stage.now)
            written = [a for a in actions if isinstance(a, WriteLines) and a.link == self.to_bob.number]
            size = sum(len(line) for action in written for line in action.lines if b"#BROADCAST" in line)
            self.assertLessEqual(size, 2_000 + largest)
            self.stage.perform(actions)
            turns += 1
        self.assertEqual(self.to_bob.take_seqs(), list(range(1, 41)))
        self.assertGreater(turns, 5)

    def scale(self, line: Line, factor: int) -> None:
        self.stage.perform(self.stage.core.scale_burst(line.number, factor, self.stage.now))

    def test_long_lines_of_one_read_are_forwarded_together_only_on_a_fast_link(self) -> None:
        """On other links, a PING would wait behind them."""
        for factor, first, count in ((8, 1, 5), (1, 6, 1)):
            self.scale(self.to_bob, factor)
            self.to_alice.send_lines(
                *(self.to_alice.puppet.bundle(seq, "x" * 2_000) for seq in range(first, first + 5))
            )
            self.assertEqual(self.to_bob.take_seqs(), list(range(first, first + count)))

    def test_scaled_burst_applies_to_one_link_and_ends_with_it(self) -> None:
        self.scale(self.to_bob, 8)
        budget = self.stage.core.turn.payload_budget
        self.assertEqual((budget(self.to_alice.number), budget(self.to_bob.number)), (2_000, 16_000))
        self.to_bob.close()
        self.scale(self.to_bob, 4)
        self.assertEqual(budget(self.to_bob.number), 2_000)

    def test_large_broadcast_is_spread_over_several_turns_in_order(self) -> None:
        self.begin(attrs.evolve(self.config, bundle_bytes=150))
        self.stage.broadcast(*(f"{number}" for number in range(40)))
        first = self.to_bob.take_seqs()
        self.stage.pass_time(0)
        later = self.to_bob.take_seqs()
        self.assertEqual(first + later, list(range(1, len(first) + len(later) + 1)))
        self.assertEqual(len(first + later), 40)
        self.assertLess(len(first), 10)


class SkippedBundleTests(PushCase):
    """Bundles that no peer holds any more."""

    def test_neighbour_waiting_inside_gap_gets_next_bundle(self) -> None:
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send(wire.Graft([(*self.alice.stream, 3)]))
        self.stage.pass_time(0)
        self.stage.core.eager_push.skip_to(self.alice.stream, 5)
        self.to_bob.take_all()
        self.to_alice.send_lines(self.alice.bundle(5))
        self.assertEqual(self.to_bob.take_seqs(), [5])
