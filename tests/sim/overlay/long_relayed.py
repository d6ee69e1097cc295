"""Tests for relayed messages to peers behind NAT."""

import random
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import RequestReceived
from twisted_p2p.core.config import LAN
from twisted_p2p.core.direct.send_queues import SendQueues
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.result_checks import requests_completed
from twisted_p2p.sim.world import World


def answer(peer: SimPeer, asked: RequestReceived) -> None:
    """Echo the request."""
    peer.run(lambda core, now: core.answer(asked.peer, asked.number, asked.value, "", now))


class CongestedRelayTests(SynchronousTestCase):
    """Relays whose send queues are sometimes full."""

    def test_every_message_completes_although_relays_drop_30_percent(self) -> None:
        """The messages have no timeout, and responses are dropped too."""
        chance = random.Random(5)
        self.patch(SendQueues, "has_room", lambda outlets, link: chance.random() < 0.7)
        asked = 0
        for seed in range(sized(3, 30)):
            world = World(seed, LAN, latency=(0.01, 0.05), at_home=0.6)
            world.routers.usual = NatPortPolicy.DRAWS  # prevents direct links, so that messages must be relayed
            world.genesis()
            for _ in range(9):
                world.newcomer()
            world.run(20)
            for peer in world.running:
                peer.on_asked = partial(answer, peer)
            for nat_peer in [peer for peer in world.running if peer in world.routers.public_ips]:
                for _ in range(5):
                    chance.choice([peer for peer in world.running if peer is not nat_peer]).ask(nat_peer.peer, None)
            for _ in range(30):  # Each resend can be dropped again, so a few requests take many minutes.
                world.run(100)
                if not requests_completed(world, world.running):
                    break
            self.assertEqual((seed, requests_completed(world, world.running)), (seed, []))
            asked += sum(len(peer.request_results) for peer in world.running)
        self.assertGreater(asked, 40)
