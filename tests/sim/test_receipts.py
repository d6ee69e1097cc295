"""Tests that receipts are accurate under faults, and cheap."""

from __future__ import annotations

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.released import RELEASES
from tests.released.peers import add_released, released
from twisted_p2p.core.actions import Receipt, WriteLines
from twisted_p2p.sim import messageindex, resultchecks
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenariohelpers import broadcast_from, build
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


class FaultCase(ReceiptCase):
    """The set-up and helpers of the quick and the long `FaultTests`."""

    def setUp(self) -> None:
        super().setUp()
        self.peers = build(self.world, 16)
        self.talk(*self.peers[:2], seconds=4)

    def assertHold(self) -> None:
        self.assertEqual(resultchecks.receipts_accurate(self.world, self.world.honest), [])


class FaultTests(FaultCase):
    """Receipts list the missing peers, and list only real recipients as having the message."""

    def test_receipt_never_lists_peers_that_joined_later(self) -> None:
        for step in range(12):
            speaker = self.peers[step % 4]
            broadcast_from([speaker])
            there = {peer.peer for peer in self.world.peers}
            speaker.ask_who_has(speaker.sent[-1][1], 20.0)
            self.world.newcomer()
            victim = self.peers[4 + step]
            victim.kill()
            self.world.run(1.5)
            if step % 2:
                victim.restart()
            for receipt in filter(None, [*speaker.seen.values()][-1:]):
                self.assertLessEqual({*receipt.has, *receipt.waiting}, there)
        self.world.run(40)
        self.assertHold()
        self.assertTrue(all(receipt and receipt.complete for peer in self.peers[:4] for receipt in peer.seen.values()))


class ReleasedTests(ReceiptCase):
    """Half of the peers run an earlier release."""

    def test_peers_without_wave_support_are_sent_none_and_listed_as_silent(self) -> None:
        for release in RELEASES:
            self.world = World(5)
            peers, old = [self.world.genesis()], list[SimPeer]()
            for number in range(1, 16):
                if number % 2:
                    old.append(add_released(self.world, release))
                    old[-1].start()
                    old[-1].join([peers[0].address])
                else:
                    peers.append(self.world.newcomer())
            self.world.run(10)
            self.talk(*peers[:2], *old[:2])
            broadcast_from(peers[:1])
            receipt = self.receipt(peers[0])
            is_first = not hasattr(released(release, "core.wire"), "Wave")
            silent = old if is_first else []
            self.assertEqual({*receipt.has}, {peer.peer for peer in [*peers[1:], *old] if peer not in silent})
            self.assertEqual({*receipt.silent}, {peer.peer for peer in silent})
            self.assertEqual(str(receipt), "7 of 15 have it, 8 silent" if is_first else "15 of 15 have it")
            for peer in old:
                self.assertEqual(peer.core.turn.counts["unknown_title"], 0)
                self.assertIn(peers[0].sent[-1][1], messageindex.delivered(peer)[peers[0].stream])
