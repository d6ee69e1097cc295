"""Tests for the contents and recipients of a turn's GRAFT frames."""

from __future__ import annotations

import attrs

from tests.core.broadcast.test_tree import TreeCase
from tests.core.puppet import EPOCH, peer_id
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN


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
