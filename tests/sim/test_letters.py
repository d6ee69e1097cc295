"""Messages between peers of which one is behind a router, so that a third peer has to pass them on."""

from __future__ import annotations

import random
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import Asked
from twisted_p2p.core.config import LAN
from twisted_p2p.core.direct.sendqueues import Outlets
from twisted_p2p.sim.answers import questions_ended
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.routers import Ports
from twisted_p2p.sim.world import World


def answer(peer: SimPeer, asked: Asked) -> None:
    """Say the same back."""
    peer.run(lambda core, now: core.answer(asked.peer, asked.number, asked.value, "", now))


class DoorTests(SynchronousTestCase):
    """Peers that pass letters on, and do not always have room for them."""

    def test_full(self) -> None:
        """Each message ends, without a time limit, though doors drop three in ten letters and answers."""
        chance = random.Random(5)
        self.patch(Outlets, "has_room", lambda outlets, link: chance.random() < 0.7)
        asked = 0
        for seed in range(sized(3, 30)):
            world = World(seed, LAN, latency=(0.01, 0.05), at_home=0.6)
            world.routers.usual = Ports.DRAWS  # homes have no direct links, so that letters are needed
            world.genesis()
            for _ in range(9):
                world.newcomer()
            world.run(20)
            for peer in world.running:
                peer.on_asked = partial(answer, peer)
            for home in [peer for peer in world.running if peer in world.routers.homes]:
                for _ in range(5):
                    chance.choice([peer for peer in world.running if peer is not home]).ask(home.peer, None)
            world.run(100)
            self.assertEqual((seed, questions_ended(world, world.running)), (seed, []))
            asked += sum(len(peer.ends) for peer in world.running)
        self.assertGreater(asked, 40)
