"""Tests for `peers`, `id` and the `repr` of a peer."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import Network, Node, PeerInfo
from twisted_p2p.testing import MemoryNetwork


class PeerInfoTests(SynchronousTestCase):
    """Two nodes, of which one has metadata."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(about={"nick": "ann", "role": "shop"}), self.network.node()
        self.network.settle()

    def test_records_describe_the_other_peers_and_are_frozen_and_hashable(self) -> None:
        expected = PeerInfo(self.ann.peer, *self.ann.address, "ann", {"nick": "ann", "role": "shop"}, True)
        self.assertEqual({*self.bob.peers}, {expected})
        self.assertEqual([(each.id, each.nick, each.about) for each in self.ann.peers], [(self.bob.id, "", {})])
        self.assertRaises(attrs.exceptions.FrozenInstanceError, setattr, expected, "nick", "eve")

    def test_list_is_sorted_and_includes_peers_that_are_not_neighbours(self) -> None:
        others = [self.bob, *(self.network.node() for _ in range(10))]
        self.network.settle()
        self.assertEqual([each.id for each in self.ann.peers], sorted(each.id for each in others))
        neighbours = {each.id for each in self.ann.peers if each.is_neighbour}
        self.assertEqual(neighbours, {each["peer"] for each in self.ann.connections})
        self.assertLess(len(neighbours), len(others))

    def test_peer_that_leaves_is_not_listed_and_lists_nobody(self) -> None:
        self.network.result(self.bob.stopService())
        self.network.settle()
        self.assertEqual((self.ann.peers, self.bob.peers), ([], []))
        self.assertEqual(repr(self.bob), "<Node, not running>")
        self.assertIn("alone", repr(self.ann))

    def test_peer_is_listed_as_offline_with_its_metadata_until_it_returns(self) -> None:
        expected = PeerInfo(self.ann.id, *self.ann.address, "ann", {"nick": "ann", "role": "shop"})
        self.assertEqual(self.bob.offline_peers(), [])
        self.network.result(self.ann.stopService())
        self.network.settle()
        self.assertEqual((self.bob.offline_peers(), self.ann.offline_peers()), ([expected], []))
        self.network.kill(self.bob)
        bob = self.network.restart(self.bob)
        self.assertEqual(bob.offline_peers(), [expected])
        self.network.restart(self.ann)
        self.network.settle()
        self.assertEqual(bob.offline_peers(), [])

    def test_peer_that_is_cut_off_lists_the_others_as_offline(self) -> None:
        carl = self.network.node()
        self.network.settle()
        self.network.partition([self.bob], [self.ann, carl])
        while self.bob.peers:
            self.network.advance(1)
        self.assertEqual([each.id for each in self.bob.offline_peers()], sorted([self.ann.id, carl.id]))

    def test_offline_member_of_a_group_has_the_address_of_its_main_peer(self) -> None:
        groups = [node.group("team") for node in (self.ann, self.bob)]
        for group in groups:
            group.startService()
            self.network.result(group.join_network())
        self.network.advance(5)
        self.network.result(groups[0].stopService())
        self.network.settle()
        self.assertEqual([(each.host, each.port) for each in groups[1].offline_peers()], [self.ann.address])

    def test_repr_gives_the_id_nickname_address_and_network(self) -> None:
        host, port = self.ann.address
        self.assertEqual(
            repr(self.ann), f"<Node {self.ann.id[:8]} 'ann' at {host}:{port}, network 'p2p', 1 other peer>"
        )

    def test_repr_works_before_the_constructor_and_before_the_start(self) -> None:
        self.assertEqual(repr(Node.__new__(Node)), "<Node, not running>")
        self.assertEqual({repr(Network.__new__(Network)), repr(Network())}, {"<Network, not running>"})


class ExpelledPeerTests(ClubCase):
    def test_expelled_peer_is_not_listed_as_offline(self) -> None:
        club = Club()
        club.add("bob", "eve")
        club.kill("bob", "eve")
        club.run(60)
        self.assertEqual(len(club["ann"].offline_peers()), 2)
        club["ann"].expel("eve")
        club.run()
        self.assertEqual([each.id for each in club["ann"].offline_peers()], [club["bob"].id])
