"""Long simulations of direct requests."""

from tests.nodes.direct.test_direct_messaging import DirectCase


class AskTests(DirectCase):
    """Requests and their possible outcomes."""

    def test_5000_requests_to_a_non_neighbour_are_handled_in_order(self) -> None:
        nodes = [self.network.node() for _ in range(12)]
        self.network.settle()
        received: list[int] = []
        far = next(node for node in nodes if node.peer not in [each["peer"] for each in self.alice.connections])
        far.on_direct(lambda request: received.append(request.message) or -request.message)
        asked = [self.alice.ask(far.peer, n) for n in range(5_000)]
        self.assertEqual(self.network.result(asked[-1]), -4_999)
        self.assertEqual([self.successResultOf(each) for each in asked[:-1]], [-n for n in range(4_999)])
        self.assertEqual(received, [*range(5_000)])
