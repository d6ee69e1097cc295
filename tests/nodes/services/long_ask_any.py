"""The tests of `test_ask_any.py` that take too long for the unit suite."""

import attrs
from twisted.internet.defer import gatherResults
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork


class SampleTests(SynchronousTestCase):
    """With `max_known`, a worker is usually not in its caller's directory."""

    def test_worker_outside_the_sample_is_called_and_outlasts_the_shuffles(self) -> None:
        network, nodes = MemoryNetwork(config=attrs.evolve(LAN, max_known=10)), []
        for _ in range(24):
            nodes.append(network.node())
            network.advance(0.3)
        network.advance(15)
        worker = nodes.pop(7)
        worker.on_direct(lambda request: pause(worker.shell.clock, request.value).addCallback(lambda _: "done"), "jobs")
        callers = [node for node in nodes if worker.peer not in {each.id for each in node.peers}][:5]
        for seconds in (0, 25, 0):
            calls = [node.ask_any(seconds, "jobs", timeout=50) for node in callers]
            self.assertEqual(network.result(gatherResults(calls, consumeErrors=True)), ["done"] * 5)
