"""How long it takes until a bundle is asked for of which there was news."""

from __future__ import annotations

from tests.core.broadcast.test_tree import TreeCase
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN


class LatenessTests(TreeCase):
    """The graft time-out follows what was measured."""

    @property
    def timeout(self) -> float:
        """The time-out as it is."""
        return self.stage.core.catchup.lateness.timeout

    def late(self, seq: int, seconds: float) -> None:
        """A bundle comes so long after the news of it."""
        self.to_bob.send(wire.Frontier([(*self.alice.stream, seq + 1)]))
        self.stage.pass_time(seconds)
        self.to_alice.send_lines(self.alice.bundle(seq))

    def test_first(self) -> None:
        """At first it is the setting."""
        self.assertEqual(self.timeout, LAN.graft_timeout)

    def test_quick(self) -> None:
        """Where bundles follow at once it falls, down to a quarter."""
        for seq in range(1, 30):
            self.late(seq, 0.001)
        self.assertEqual(self.timeout, 0.25 * LAN.graft_timeout)

    def test_slow(self) -> None:
        """Where they come late it rises above that: mean and four deviations, as in RFC 6298."""
        self.late(1, 0.8)
        self.assertAlmostEqual(self.timeout, 0.8 + 4 * 0.4, 5)
        self.late(2, 0.8)
        self.assertAlmostEqual(self.timeout, 0.8 + 4 * 0.3, 5)

    def test_bounded(self) -> None:
        """It stays below eight times the setting."""
        for seq in range(1, 20):
            self.late(seq, 0.9 * self.timeout)
        self.assertEqual(self.timeout, 8 * LAN.graft_timeout)

    def test_asked_for(self) -> None:
        """What comes from whoever was asked says nothing about how late it would have come by itself."""
        self.to_bob.send(wire.Frontier([(*self.alice.stream, 2)]))
        self.stage.pass_time(1.5 * LAN.graft_timeout)
        self.to_bob.send_lines(self.alice.bundle(1))
        self.assertEqual(self.timeout, LAN.graft_timeout)

    def test_asked_too_early(self) -> None:
        """But if it then comes by itself, too, that says how long we should have waited, and the link is given back."""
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
