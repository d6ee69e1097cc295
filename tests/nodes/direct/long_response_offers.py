"""Long responses to `ask_all`, with older peers and with directories that are samples."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.released import HERE
from tests.sim.release_fuzz import old_core_class
from twisted_p2p import LAN
from twisted_p2p.core.actions import PollUpdate
from twisted_p2p.nodes import long_responses
from twisted_p2p.testing import MemoryNetwork

LONG = "x" * 50_000


class LongResponseTests(SynchronousTestCase):
    def test_older_caller_ignores_the_offer_and_the_responder_logs_that_at_once(self):
        for release in "1.6.0", "1.3.0":
            network, events, updates = MemoryNetwork(), logged(self), []
            long, short = network.node(), network.node()
            long.on_direct(lambda request: LONG)
            short.on_direct(lambda request: 1)
            old = network.world.add()
            old.core = old._make_core(old_core_class(HERE / release))
            old.start()
            old.join([long.address])
            old.listeners.append(updates.append)
            network.advance(3)
            old.run(lambda core, now: core.ask_all(1, "", b"0", 5.0, now))
            network.advance(1)
            self.assertEqual([each.answers for each in updates if isinstance(each, PollUpdate)], [{short.id: b"1"}])
            self.assertEqual(sum("runs release 1.6 or older" in text for text in texts(events)), 1)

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
