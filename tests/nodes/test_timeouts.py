"""The timeouts and address lists that `Node` accepts like `Network`."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import JoinError
from twisted_p2p.testing import MemoryNetwork

UNUSED_ADDRESS = "192.0.2.1", 5050


async def values_of(reader: Any) -> list[Any]:
    return [item.value async for item in reader]


class TimeoutTests(SynchronousTestCase):
    """Two nodes that start in separate networks."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node(genesis=True)

    def test_join_fails_at_its_timeout_with_the_cause_and_a_later_join_succeeds(self) -> None:
        began = self.network.world.now
        with self.assertRaisesRegex(JoinError, r"within 20 s\..*192\.0\.2\.1:5050"):
            self.network.result(self.bob.join_network(*UNUSED_ADDRESS, timeout=20))
        self.assertEqual(round(self.network.world.now - began), 20)
        self.network.result(self.bob.join_network(*self.ann.address, timeout=20))
        self.network.advance(30)
        self.assertEqual([each.id for each in self.bob.peers], [self.ann.id])

    def test_any_address_of_a_list_is_enough(self) -> None:
        self.network.result(self.bob.join_network(ip=[UNUSED_ADDRESS, self.ann.address], timeout=20))
        self.network.settle()
        self.assertEqual([each.id for each in self.bob.peers], [self.ann.id])

    def test_address_given_by_both_names_is_refused(self) -> None:
        self.assertRaises(TypeError, self.bob.join_network, "a", ip="b")

    def test_reader_ends_after_the_timeout_without_a_message(self) -> None:
        reader, began = self.ann.messages(own=True, timeout=5), self.network.world.now
        self.ann.shell.clock.callLater(3, self.ann.broadcast, "late")
        self.assertEqual(self.network.result(values_of(reader)), ["late"])
        self.assertEqual(round(self.network.world.now - began), 8)
