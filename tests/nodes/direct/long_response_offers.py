"""Long responses to `ask_all`, with directories that are samples."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN
from twisted_p2p.nodes import long_responses
from twisted_p2p.testing import MemoryNetwork

LONG = "x" * 50_000


class LongResponseTests(SynchronousTestCase):
    def test_response_is_collected_from_a_peer_outside_the_sample(self):
        network, nodes = MemoryNetwork(config=attrs.evolve(LAN, max_known=8, active_max=4)), []
        for _ in range(16):
            nodes.append(network.node())
            network.advance(0.3)
        network.advance(15)
        caller = nodes.pop()
        for node in nodes:
            node.on_direct(lambda request: LONG)
        self.assertLess(len(caller.peers), len(nodes))
        self.assertEqual(network.result(caller.ask_all(None)), {node.id: LONG for node in nodes})
        self.patch(long_responses, "MAX_INTRODUCTIONS", 0)
        network.advance(60)  # until the links of the first call have closed
        self.assertLess(len(network.result(caller.ask_all(None))), len(nodes))
