"""The tests of `test_topology_map.py` that take too long for the unit suite."""

from twisted.internet.defer import CancelledError

from tests.web.monitor.test_topology_map import TopologyMapCase
from twisted_p2p import NotRunning
from twisted_p2p.web.monitor.topology_map import MIN_POLL_INTERVAL


class TopologyMapTests(TopologyMapCase):
    """Ten nodes in virtual time; the map belongs to the first."""

    def test_snapshot_has_all_links_a_spanning_tree_and_a_path_to_every_peer(self) -> None:
        picture = self.get_snapshot()
        all_peers = {node.peer for node in self.nodes}
        self.assertEqual({*picture.paths}, all_peers)
        self.assertEqual(len(picture.tree), 9)
        links = {(min(a, b), max(a, b)) for a, b in self.real_links()}
        self.assertEqual({*picture.tree, *picture.other}, links)

    def test_json_links_index_a_peer_list_that_starts_with_the_local_peer(self) -> None:
        facts = self.network.result(self.map.get_snapshot()).to_json()
        peers = [peer["peer"] for peer in facts["peers"]]
        self.assertEqual(peers[0], self.nodes[0].peer)
        reported = {frozenset(peers[end] for end in link.ends) for link in facts["links"]}
        self.assertEqual(reported, {frozenset(link) for link in self.real_links()})
        for peer in facts["peers"][1:]:
            self.assertEqual(facts["peers"][peer["through"]]["hops"], peer["hops"] - 1)
            self.assertTrue(0 < peer["trip"] < 0.1, peer)

    def test_peers_are_polled_only_on_request(self) -> None:
        self.network.advance(60)
        self.assertEqual(self.asked, 0)
        self.get_snapshot()
        self.network.advance(60)
        self.assertEqual(self.asked, 1)

    def test_concurrent_and_repeated_requests_share_one_poll(self) -> None:
        looks = [self.map.get_snapshot() for _ in range(5)]
        gone = looks.pop()
        gone.cancel()
        self.failureResultOf(gone, CancelledError)
        pictures = [self.network.result(look) for look in looks]
        self.assertEqual(len({id(picture) for picture in pictures}), 1)
        self.network.advance(MIN_POLL_INTERVAL / 2)
        self.assertIs(self.get_snapshot(), pictures[0])
        self.assertEqual(self.asked, 1)
        self.network.advance(MIN_POLL_INTERVAL)
        self.assertIsNot(self.get_snapshot(), pictures[0])
        self.assertEqual(self.asked, 2)

    def test_frozen_peer_times_out_but_stays_on_the_map(self) -> None:
        self.network.freeze(self.nodes[5])
        picture = self.get_snapshot()
        self.assertNotIn(self.nodes[5].peer, picture.answers)
        self.assertIn(self.nodes[5].peer, picture.paths)

    def test_requests_fail_when_the_node_stops(self) -> None:
        look = self.map.get_snapshot()
        self.nodes[0].stopService()
        self.failureResultOf(look, NotRunning)
        self.network.advance(10)
        self.failureResultOf(self.map.get_snapshot(), NotRunning)
