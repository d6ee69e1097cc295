"""The tests of `test_bootstrap.py` that take too long for the unit suite."""

from tests.nodes.test_bootstrap import SearchCase
from tests.test_testing import received_by
from twisted_p2p.nodes.joining.bootstrap import DISCOVERY_INTERVAL, GRACE_PERIOD


class PeerFoundTests(SearchCase):
    """Another peer is running."""

    def test_only_a_join_by_discovery_delivers_messages_sent_while_alone(self) -> None:
        """A peer that joins through a given address or the default address receives only later messages."""
        for how, expected in (("near", ["alone", "together"]), ("given", ["together"]), ("usual", ["together"])):
            sender, newcomer = self.default_address_node() if how == "usual" else self.node(), self.node()
            self.peers[newcomer].near = [sender.address] if how == "near" else []
            sender.startService()
            sender.join_network()
            self.world.run(GRACE_PERIOD)
            sender.broadcast("alone")
            self.world.run(100)
            newcomer.startService()
            received = received_by(newcomer)
            joined = newcomer.join_network(*sender.address if how == "given" else ())
            self.world.run(GRACE_PERIOD)
            self.successResultOf(joined)
            sender.broadcast("together")
            self.world.run(1)
            self.assertEqual((how, received), (how, expected))

    def test_peer_that_loses_all_neighbours_resets_the_discovery_interval(self) -> None:
        one, two, later = *self.discoverable_nodes(2), self.node(genesis=True)
        one.join_network()
        two.join_network()
        self.world.run(2000)
        self.peers[two].kill()
        self.world.run_until(lambda: not one.has_company, 60)
        later.startService()
        self.peers[one].near = [later.address]
        self.assertTrue(self.world.run_until(lambda: one.has_company, 2 * DISCOVERY_INTERVAL))
