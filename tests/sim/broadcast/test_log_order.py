"""Simulated conversations that a peer has missed, and gets in the order of its neighbour's log."""

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class ConversationCase(SynchronousTestCase):
    def begin(self, world: World, peers: int = 4) -> None:
        self.world = world
        *self.others, self.absent = build(world, peers)
        self.speakers = self.others[:3]

    def converse(self, count: int, text: Callable[[], str] = str, pause: float = 0.1) -> list[str]:
        """Let the speakers broadcast in turn, and return the origin of each message."""
        origins = []
        for number in range(count):
            speaker = self.speakers[number % len(self.speakers)]
            broadcast_from([speaker], 1, text() or None)
            origins.append(speaker.peer)
            self.world.run(pause)
        return origins

    def catch_up(self, peer: SimPeer, count: int) -> list[str]:
        """Run until a peer has `count` bundles, and return their origins."""
        self.assertTrue(self.world.run_until(lambda: len(peer.received) >= count, 120))
        return [bundle.origin for bundle in peer.received]


class AbsenceTests(ConversationCase):
    def test_restarted_peer_gets_short_messages_and_bulk_data_in_order(self) -> None:
        for text in str, lambda: "x" * 30_000:
            self.begin(World(1))
            self.absent.kill()
            origins = self.converse(12, text)
            self.absent.restart()
            self.assertEqual(self.catch_up(self.absent, 12), origins)
            self.assertEqual(settles(self.world, 60), [])
