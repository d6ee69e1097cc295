"""Tests that receipts are accurate under faults, and cheap."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Receipt, WriteLines
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class ReceiptCase(SynchronousTestCase):
    """Base class for a network in which peers request receipts."""

    def setUp(self) -> None:
        self.world = World(5)
        self.frames: Counter[str] = Counter()
        self.bytes: Counter[str] = Counter()

    def count(self) -> None:
        """Count the frames and bytes written from now on."""

        def written(action: WriteLines) -> None:
            for line in action.lines:
                title = line[10 : line.index(b'"', 10)].decode()
                self.frames[title] += 1
                self.bytes[title] += len(line) + 1

        self.world.on_write = written

    def talk(self, *peers: SimPeer, seconds: int = 8) -> None:
        """Broadcast for a while, so that a tree forms."""
        for _ in range(seconds):
            broadcast_from(peers)
            self.world.run(1)

    def receipt(self, peer: SimPeer, limit: float = 30.0) -> Receipt:
        """Return the receipt for the peer's last message, as soon as it is complete."""
        caller = peer.ask_who_has(peer.sent[-1][1], limit)

        def is_complete() -> bool:
            receipt = peer.seen[caller]
            return receipt is not None and receipt.complete

        self.world.run_until(is_complete, limit)
        receipt = peer.seen[caller]
        assert receipt is not None
        return receipt


class CostTests(ReceiptCase):
    """A receipt costs one wave and one echo per peer."""

    def test_broadcast_without_receipt_sends_no_waves(self) -> None:
        peers = build(self.world, 8)
        self.count()
        self.talk(*peers)
        self.assertEqual((self.frames["#WAVE"], self.frames["#ECHO"]), (0, 0))
