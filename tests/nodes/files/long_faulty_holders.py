"""Long simulations of fetches from faulty holders."""

from typing import Any

from twisted.internet.defer import CancelledError

from tests.nodes.files.test_faulty_holders import FaultyHolderCase


class FaultyHolderTests(FaultyHolderCase):
    """Some holders do not deliver the data that they claim to have."""

    def test_ten_concurrent_fetches_complete_despite_crashes_and_a_faulty_holder(self) -> None:
        """Broadcasts are still delivered during the transfers."""
        descriptor = self.lie(int, "AAAA")
        self.others[1].unshare(descriptor)
        nodes = [self.network.node() for _ in range(10)]
        received: list[Any] = []
        nodes[-1].on_message(lambda message: received.append(message.message))
        self.network.settle()
        paths = [self.folder / str(number) for number in range(10)]
        liar = self.others[1].fetch(descriptor)
        fetching = [node.fetch(descriptor, path) for node, path in zip(nodes, paths, strict=True)]
        self.network.advance(0.02)
        for number in range(3):
            self.network.kill(nodes[number])
            fetching[number].cancel()
            self.failureResultOf(fetching[number], CancelledError)
            fetching[number] = self.network.node().fetch(descriptor, paths[number])
        self.alice.broadcast("hello")
        self.network.advance(1)
        self.assertEqual(received, ["hello"])
        for each, path in zip(fetching, paths, strict=True):
            self.network.result(each)
            self.assertEqual(path.read_bytes(), self.data)
        self.assertEqual(self.network.result(liar), self.data)
