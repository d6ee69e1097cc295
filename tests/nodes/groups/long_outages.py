"""Tests that groups merge again after an outage in which their members have forgotten each other."""

import attrs

from tests.nodes.groups.test_groups import GroupTestCase
from twisted_p2p import LAN
from twisted_p2p.testing import MemoryNetwork


class OutageTests(GroupTestCase):
    def test_group_returns_with_the_main_network_and_delivers_what_was_sent_meanwhile(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, departed_keep=120.0, retention_age=240.0))
        founder, ann, bob = (self.network.node() for _ in range(3))
        self.network.settle()
        sender, receiver = self.join(ann), self.join(bob)
        self.network.kill(founder)
        self.network.advance(60)
        self.cut(ann, bob)
        self.network.advance(900)
        self.assertEqual([[*node.shell.core.membership.entries] for node in (ann, sender)], [[ann.id]] * 2)
        self.assertEqual(sender.shell.core.former_peers.peers, {}, "only the main network needs addresses")
        sender.broadcast("reading")
        self.network.heal()
        self.network.advance(120)
        self.assertEqual((self.received[receiver], receiver.info.members), (["reading"], 2))
