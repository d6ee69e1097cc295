"""Tests for the topology map."""

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.broadcast.echo import short_id
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.pull.jobs import BadReply
from twisted_p2p.nodes.pull.source_client import decode
from twisted_p2p.nodes.topology_responder import MAP_TOPIC
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.topology_map import (
    TopologyMap,
    TopologyResponse,
    find_paths,
    merge_links,
)

A, B, C, D = (digit * 64 for digit in "abcd")
PEERS = {short_id(peer): peer for peer in (A, B, C, D)}


def answer(tree: tuple[str, ...] = (), other: tuple[str, ...] = (), trips: tuple[int, ...] = ()) -> TopologyResponse:
    return TopologyResponse("".join(map(short_id, tree)), "".join(map(short_id, other)), [*trips])


class MergeLinksTests(SynchronousTestCase):
    """Tests for merging the responses of a link's two ends."""

    def test_tree_link_needs_both_ends_and_uses_the_lower_rtt(self) -> None:
        answers = {A: answer((B,), (C,), (7, -1)), B: answer((A, C), trips=(9, 3)), C: answer((A,), (B,))}
        self.assertEqual(merge_links(answers, PEERS), ({(A, B): 7}, {(A, C): -1, (B, C): 3}))

    def test_link_to_a_silent_peer_is_taken_from_the_other_end(self) -> None:
        self.assertEqual(merge_links({A: answer((B,), trips=(5,))}, PEERS), ({(A, B): 5}, {}))

    def test_unconfirmed_self_and_unknown_links_are_dropped(self) -> None:
        self.assertEqual(merge_links({A: answer((B, A, B), (B,)), B: answer()}, PEERS), ({}, {}))
        self.assertEqual(merge_links({A: answer(("f" * 64,))}, PEERS), ({}, {}))

    def test_malformed_response_is_rejected(self) -> None:
        for wrong in (
            None,
            1,
            [],
            {"tree": 5},
            {"tree": "x" * 10_000},
            {"behind": -1},
            {"warn": ["<b>"]},
            {"warn": ["busy\n"]},
            {"trips": ["1"]},
            {"trips": [10**400]},
            {"trips": [-(10**400)]},
        ):
            self.assertRaises(BadReply, decode, json.dumps(wrong).encode(), TopologyResponse)
        self.assertEqual(decode(b'{"tree": "x", "more": 1}', TopologyResponse), TopologyResponse("x"))


class FindPathsTests(SynchronousTestCase):
    """Tests for the path of a broadcast to each peer."""

    def test_path_follows_the_tree_and_sums_the_rtts(self) -> None:
        ways = find_paths(A, {(A, B): 10, (B, C): 5}, {(A, C): 1})
        self.assertEqual(
            [(ways[peer].through, ways[peer].hops, ways[peer].rtt) for peer in (A, B, C)],
            [
                ("", 0, 0.0),
                (A, 1, 0.01),
                (B, 2, 0.015),
            ],
        )

    def test_non_tree_link_bridges_a_cut_and_disconnected_peers_have_no_path(self) -> None:
        ways = find_paths(A, {(A, B): 10, (C, D): 5}, {(B, C): -1})
        self.assertEqual(
            [(peer, way.through, way.hops) for peer, way in ways.items()],
            [
                (A, "", 0),
                (B, A, 1),
                (C, B, 2),
                (D, C, 3),
            ],
        )
        self.assertIsNone(ways[D].rtt)
        self.assertEqual({*find_paths(A, {(C, D): 1}, {})}, {A})


class TopologyMapCase(SynchronousTestCase):
    """The fixture of `TopologyMapTests`, which the long tests share."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(4)
        self.nodes = [self.network.node() for _ in range(10)]
        self.network.settle()
        for _ in range(10):
            for node in self.nodes:
                node.broadcast("hello")
            self.network.advance(1)
        self.asked = 0
        self.map = TopologyMap(self.nodes[0], self.network.world.seconds)
        ask = self.nodes[0].puller.poll

        def poll(*arguments: Any, **named: Any) -> Any:
            self.asked += 1
            return ask(*arguments, **named)

        self.nodes[0].puller.poll = poll  # type: ignore[method-assign]

    def get_snapshot(self) -> Any:
        return self.network.result(self.map.get_snapshot())

    def real_links(self) -> list[tuple[str, str]]:
        return [(node.peer, str(other["peer"])) for node in self.nodes for other in node.connections]


class TopologyMapTests(TopologyMapCase):
    """Ten nodes in virtual time; the map belongs to the first."""

    def test_time_behind_accumulates_across_polls(self) -> None:
        behind = self.nodes[3]
        behind.directs._own = {MAP_TOPIC: lambda _: {**behind.outline.answer(), "behind": 5}}  # type: ignore[dict-item]
        self.get_snapshot()
        self.network.advance(6)
        picture = self.get_snapshot()
        self.assertEqual(picture.answers[behind.peer].behind, 5)
        self.assertEqual([*picture.behind_for], [behind.peer])
        self.assertTrue(6 <= picture.behind_for[behind.peer] < 7)


class LargeNetworkTests(SynchronousTestCase):
    """Tests for the cost of the map in a large network."""

    def test_poll_interval_grows_with_the_network(self) -> None:

        class Many:
            """A node that knows 2,000 peers."""

            peer = A
            shell = MemoryNetwork().node().shell
            nodes_in_network = tuple({"peer": f"{number:064x}"} for number in range(2_000))
            outline = MemoryNetwork().node().outline

        many: Node = Many()  # type: ignore[assignment]
        self.assertEqual(TopologyMap(many, lambda: 0.0)._build_snapshot({}).every, 20.0)
