"""Tests for the `p2p-map` request, by which peers report their links."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AskError, Direct
from twisted_p2p.core.broadcast.echo import short_id
from twisted_p2p.core.wire import REPLY_MAX
from twisted_p2p.nodes.topology_responder import LINKS_MAX, MAP_TOPIC, SHORT_NAME_LENGTH, WARNINGS_MAX
from twisted_p2p.testing import MemoryNetwork


def names(text: str) -> list[str]:
    return [text[at : at + SHORT_NAME_LENGTH] for at in range(0, len(text), SHORT_NAME_LENGTH)]


class TopologyReportTests(SynchronousTestCase):
    """Eight nodes in virtual time."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(4)
        self.nodes = [self.network.node() for _ in range(8)]
        self.network.settle()

    def ask(self) -> dict[str, Any]:
        answers: dict[str, Any] = self.network.result(self.nodes[0].ask_all(None, topic=MAP_TOPIC))
        return answers

    def test_each_peer_reports_every_neighbour_once_with_its_rtt(self) -> None:
        for _ in range(20):
            for node in self.nodes:
                node.broadcast("hello")
            self.network.advance(1)
        answers = self.ask()
        self.assertEqual({*answers}, {node.peer for node in self.nodes[1:]})
        tree = 0
        for node in self.nodes[1:]:
            answer = answers[node.peer]
            reported = names(answer["tree"] + answer["other"])
            self.assertEqual(sorted(reported), sorted(short_id(str(entry["peer"])) for entry in node.connections))
            self.assertEqual(len(answer["trips"]), len(reported))
            # The one-way latency in this network is 0.5 to 5 ms.
            self.assertTrue(all(1 <= trip <= 10 for trip in answer["trips"]), answer)
            self.assertEqual((answer["behind"], answer["warn"]), (0, []))
            tree += len(names(answer["tree"]))
        # A tree of eight peers has seven links. Both ends report each link, except for the requesting peer.
        self.assertLess(tree, 2 * 7 + 3)

    def test_internal_topics_never_reach_application_handlers(self) -> None:
        """A handler cannot be registered for them either."""
        received: list[Direct] = []
        for node in self.nodes:
            node.on_direct(received.append)
        self.assertEqual(len(self.ask()), 7)
        first, second = self.nodes[:2]
        self.assertEqual({*self.network.result(first.ask(second.peer, None, MAP_TOPIC))}, {*self.ask()[second.peer]})
        self.assertRaises(AskError, self.network.result, first.ask(second.peer, None, "p2p-else"))
        self.assertRaises(AskError, self.network.result, first.send(second.peer, None, MAP_TOPIC))
        self.assertEqual(received, [])
        self.assertRaises(ValueError, second.on_direct, received.append, MAP_TOPIC)

    def test_largest_response_fits_the_reply_limit(self) -> None:
        node = self.nodes[1]
        node.outline.warnings = lambda: ["a-long-word"] * 100
        answer = self.ask()[node.peer]
        self.assertEqual(answer["warn"], ["a-long-word"] * WARNINGS_MAX)
        longest = {
            "tree": "x" * SHORT_NAME_LENGTH * LINKS_MAX,
            "other": "",
            "trips": [99_999] * LINKS_MAX,
            "behind": 10**9,
        }
        self.assertLess(len(node.prepare({**longest, **answer}).value), REPLY_MAX)

    def test_rtt_is_minus_one_until_measured_and_then_rounded_to_milliseconds(self) -> None:
        node = self.nodes[1]
        for trip, reported in ((float("inf"), -1), (0.0126, 13)):
            for link in node.shell.core.overlay.active.values():
                link.timing.rtt = trip
            self.assertEqual({*node.outline.answer()["trips"]}, {reported})
