"""No call waits forever on a node that has stopped."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import NotRunning
from twisted_p2p.testing import MemoryNetwork


class StoppingTests(SynchronousTestCase):
    """Pending Deferreds fire or fail at `stopService`."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()

    def test_broadcast_loop_ends_with_not_running(self) -> None:
        """Every accepted message is delivered, and the next broadcast raises."""
        alice, bob = self.network.node(), self.network.node()
        accepted, received = list[int](), list[int]()
        bob.on_message(lambda message: received.append(message.value))
        self.network.settle()

        async def produce() -> None:
            for number in range(100):
                sent = alice.broadcast(number)
                accepted.append(number)
                await sent

        producing = Deferred.fromCoroutine(produce())
        self.network.result(alice.stopService())
        self.network.advance(5)
        self.failureResultOf(producing, NotRunning)
        self.assertEqual((accepted, received), ([0], [0]))

    def test_when_ready_fails_with_not_running(self) -> None:
        """This holds for calls before and after the stop of a node that never joined."""
        genesis = self.network.node()
        self.network.kill(genesis)
        node = self.network.node()
        ready = node.when_ready()
        self.assertNoResult(ready)
        self.network.result(node.stopService())
        self.failureResultOf(ready, NotRunning)
        self.failureResultOf(node.when_ready(), NotRunning)

    def test_join_network_fails_with_not_running(self) -> None:
        """A join that is still retrying ends at the stop."""
        node = self.network.node()
        joined = node.join_network("192.0.2.1", 5050)
        self.network.advance(1)
        self.assertNoResult(joined)
        self.network.result(node.stopService())
        self.failureResultOf(joined, NotRunning)
