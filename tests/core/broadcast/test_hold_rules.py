"""The exact conditions under which a sender's new stream is held back and released."""

from tests.core.broadcast.test_order import CAROL, HOLD_TIMEOUT, NEW, OLD, OrderCase, bundles, opening
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Gap


class HoldTests(OrderCase):
    def test_single_missing_bundle_holds_the_new_stream_until_its_gap_is_reported(self) -> None:
        self.alice.send_lines(opening(NEW, {OLD: 3}))
        self.repeat(2 * HOLD_TIMEOUT, wire.Floor(CAROL.peer, OLD, 2, 2, 3), wire.Frontier([(CAROL.peer, OLD, 3)]))
        self.assertEqual((self.stage.gaps, self.delivered), ([Gap(CAROL.peer, OLD, 2, 2)], [(NEW, 1)]))
        self.assertLess(self.stage.gaps[0].number, self.stage.received[-1].number)

    def test_each_bundle_of_the_old_stream_restarts_the_timeout(self) -> None:
        """Bob keeps claiming further old streams, so only the timeout can release the new one."""
        self.bob.send(wire.Floor(CAROL.peer, 1, 1, 5, 9))
        self.alice.send_lines(*bundles(NEW, 1))
        for second in range(int(1.25 * HOLD_TIMEOUT)):
            self.repeat(1, *[wire.Floor(CAROL.peer, 2 + second, 1, 5, 9)] * 2)
            if second == HOLD_TIMEOUT // 2:
                self.alice.send_lines(*bundles(OLD, 2))
        self.alice.send_lines(*bundles(OLD, 3))
        self.assertEqual(self.delivered, [(OLD, 2), (OLD, 3)])
