"""Tests for delaying a request while the expected link delivers other bundles."""

from __future__ import annotations

import attrs

from tests.core.broadcast.test_tree import TreeCase
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.catchup import _BUSY_LINK_TIMEOUTS
from twisted_p2p.core.config import LAN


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
