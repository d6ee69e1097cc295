"""Tests for the adaptive graft timeout."""

from __future__ import annotations

from tests.core.broadcast.test_tree import TreeCase
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN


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
