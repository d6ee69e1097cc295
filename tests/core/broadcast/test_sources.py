"""A bundle is not late while the link that it should come by brings others."""

from __future__ import annotations

import attrs

from tests.core.broadcast.test_tree import TreeCase
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.catchup import _WHILE_BUSY
from twisted_p2p.core.config import LAN


class BringersTests(TreeCase):
    """Which link is waited for, and how long."""

    def bring(self, seconds: float) -> None:
        """Time passes in which bundles of carol come on the link to alice, after the news, and nothing of alice."""
        end, seq = self.stage.now + seconds, self.stage.core.positions.of(self.carol.stream)
        while self.stage.now < end:
            self.to_carol.send(wire.Frontier([(*self.carol.stream, seq + 1)]))
            self.stage.pass_time(0.1)
            self.to_alice.send_lines(self.carol.bundle(seq))
            seq += 1

    def test_others_come_first(self) -> None:
        """A bundle is not late while the link by which its stream comes brings others; but it must come at last."""
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 3)]))
        self.bring(3 * LAN.graft_timeout)
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 4)]))
        self.assertEqual(self.grafts(self.to_bob), [])
        self.bring((_WHILE_BUSY - 1) * LAN.graft_timeout)
        self.assertEqual([graft.streams for graft in self.grafts(self.to_bob)], [[(*self.alice.stream, 2)]])

    def test_pushes_no_more(self) -> None:
        """Nor is a link waited for whose other end tells of the stream, instead of pushing it."""
        self.to_alice.send_lines(self.alice.bundle(1))
        for line in (self.to_alice, self.to_bob):
            line.send(wire.Frontier([(*self.alice.stream, 3)]))
        self.bring(1.6 * LAN.graft_timeout)
        self.assertEqual(sum(len(self.grafts(line)) for line in (self.to_alice, self.to_bob)), 1)

    def test_nothing_comes(self) -> None:
        """Nor when that link brings nothing more."""
        self.to_alice.send_lines(self.alice.bundle(1))
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 3)]))
        self.bring(2 * LAN.graft_timeout)
        self.stage.pass_time(1.6 * LAN.graft_timeout)
        self.assertEqual(len(self.grafts(self.to_bob)), 1)

    def test_lazy_link_brings_nothing(self) -> None:
        """Nor is one waited for that is lazy now: what it brings was asked for."""
        self.to_carol.send_lines(self.alice.bundle(1))
        self.to_alice.send_lines(self.alice.bundle(2))
        self.make_lazy(self.to_alice)
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 4)]))
        self.bring(1.6 * LAN.graft_timeout)
        self.assertEqual(len(self.grafts(self.to_bob)), 1)

    def test_few_are_remembered(self) -> None:
        """By which link a stream came is known of so many."""
        self.begin(attrs.evolve(LAN, max_wants=2))
        for puppet in (self.alice, self.bob, self.carol):
            self.to_alice.send_lines(puppet.bundle(1))
        self.assertEqual([*self.stage.core.catchup.bringers._streams], [self.bob.stream, self.carol.stream])

    def test_stream_that_flows(self) -> None:
        """A stream that moves is not asked for, however far ahead the other end is."""
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 100)]))
        for seq in range(1, 40):
            self.to_alice.send_lines(self.alice.bundle(seq))
            self.stage.pass_time(0.1)
        self.assertEqual(self.grafts(self.to_bob), [])
