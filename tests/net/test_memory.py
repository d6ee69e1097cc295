"""The in-memory network of the tests behaves like a real reactor."""

from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net


class DialTests(SynchronousTestCase):
    """Outgoing connections."""

    def test_cancelled_dial_does_not_connect(self) -> None:
        """Timer jitter can make a peer start and cancel a dial at the same instant."""
        net, factory = Net(), Factory.forProtocol(Protocol)
        net.reactor.listenTCP(5050, factory)
        dial = TCP4ClientEndpoint(net.reactor, "127.0.0.1", 5050).connect(factory)
        dial.cancel()
        net.settle()
        self.failureResultOf(dial, ConnectingCancelledError)
        self.assertEqual(net.wires, [])
