"""The tests of `test_order.py` that take too long for the unit suite."""

from tests.released import SUPPORTED
from tests.released.peers import add_released
from tests.sim.broadcast.test_order import OrderCase


class ReleasedPeerTests(OrderCase):
    def test_every_supported_release_delivers_exactly_the_messages_of_a_bundle_that_names_predecessors(self) -> None:
        old = [add_released(self.world, release) for release in SUPPORTED]
        for peer in old:
            peer.start()
            peer.join([self.holder.address])
        self.world.run(10)
        self.send(2)
        self.reboot()
        self.world.run(5)
        self.send(2)
        self.world.run(5)
        self.assertEqual([self.numbers(peer) for peer in old], [[0, 1, 2, 3]] * len(SUPPORTED))
