"""Tests of a dictionary with few holders in a large network, with and without `max_known`."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.cluster import SHORT
from tests.scale import sized
from twisted_p2p.testing import MemoryNetwork


class LargeNetworkTests(SynchronousTestCase):
    """A few peers hold the dictionary. The remaining peers only forward its writes."""

    def begin(self, peers, holders, **settings):
        """Start a network in which each holder has written one key."""
        self.network = MemoryNetwork(3, attrs.evolve(SHORT, **settings))
        self.nodes = [self.network.node() for _ in range(peers)]
        self.network.advance(10)
        self.holders = self.nodes[:: peers // holders]
        self.write("first")
        self.network.advance(5)
        self.assertEqual([len(each) for each in self.all()], [holders] * holders)

    def all(self):
        return [dict(node.dictionary("d")) for node in self.holders]

    def write(self, word):
        for number, node in enumerate(self.holders):
            node.dictionary("d")[f"{word} {number}"] = number

    def join(self):
        """Return the copy of a newcomer that joins through a peer without the dictionary."""
        late = self.network.node(join=self.nodes[1:2])
        self.network.result(late.dictionary("d").when_complete())
        return dict(late.dictionary("d"))

    def halves(self, **settings):
        """Partition the network, write on both sides until the logs expire, and check convergence."""
        peers = sized(20, 60)
        self.begin(peers, 4, **settings)
        self.network.partition(self.nodes[: peers // 2], self.nodes[peers // 2 :])
        self.write("second")
        self.network.advance(40)
        self.assertEqual([len(each) for each in self.all()], [6] * 4)
        self.network.heal()
        self.network.advance(120)
        self.assertEqual(self.all(), [self.join()] * 4)
        self.assertEqual(len(self.all()[0]), 8)

    def test_partitions_converge_with_few_holders(self):
        self.halves()

    def test_partitions_converge_when_peers_know_only_a_sample(self):
        """With `max_known`, no peer has the full directory."""
        self.halves(max_known=12)

    def test_restarted_holder_and_newcomer_find_ten_holders_in_a_large_network(self):
        """The logs have expired by then."""
        self.begin(sized(50, 1_000), 10)
        away = self.holders.pop()
        self.network.kill(away)
        self.write("second")
        self.network.advance(40)
        self.holders.append(self.network.restart(away))
        self.network.result(self.holders[-1].dictionary("d").when_complete())
        self.assertEqual(self.all(), [self.join()] * 10)
        self.assertEqual(len(self.all()[0]), 19)
