"""Tests for the time series of the last hour."""

from typing import Any

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Bundle
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.time_series import SAMPLE_INTERVAL, ChartSeries, count_messages
from twisted_p2p.web.monitor.topology_map import TopologyMap


class ChartSeriesCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `ChartSeriesTests`."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.node = self.network.node()
        self.map = TopologyMap(self.node, self.network.world.seconds)
        self.figures = ChartSeries(self.node, self.map)
        self.received: list[Any] = []
        self.node.on_message(lambda message: self.received.append(message.message))
        self.others = [self.network.node() for _ in range(2)]
        self.network.settle()
        self.next_step()

    def next_step(self) -> None:
        """Advance to the start of the next sample interval."""
        self.network.advance(SAMPLE_INTERVAL - self.network.world.seconds() % SAMPLE_INTERVAL + 0.001)


class ChartSeriesTests(ChartSeriesCase):
    """Three peers in virtual time; the series belong to the first."""

    def test_every_message_in_a_bundle_is_counted_and_still_delivered(self) -> None:
        self.others[0].broadcast_all([*range(20)])
        self.next_step()
        self.next_step()
        self.others[1].broadcast("x")
        self.next_step()
        self.assertEqual(self.figures.to_json()["messages"][-4:], [2.0, 0.0, 0.1, 0.1])
        self.assertEqual(self.received, [*range(20), "x"])

    def test_current_rate_rises_immediately_and_decays_gradually(self) -> None:
        self.others[0].broadcast_all([*range(10)])
        self.network.advance(1)
        self.assertEqual(self.figures.to_json()["messages"][-1], 1.0)
        self.next_step()
        self.network.advance(SAMPLE_INTERVAL / 2)
        self.assertAlmostEqual(self.figures.to_json()["messages"][-1], 0.5, 1)

    def test_peer_count_is_recorded_without_a_client(self) -> None:
        self.network.result(self.others[0].stopService())
        self.next_step()
        self.next_step()
        self.assertEqual(self.figures.to_json()["peers"][-4:], [3, 2, 2, 2])

    def test_latency_is_recorded_only_while_the_map_is_requested(self) -> None:
        self.assertEqual({*self.figures.to_json()["farthest"]}, {None})
        self.network.result(self.map.get_snapshot())
        *before, last = self.figures.to_json()["farthest"]
        self.assertEqual({*before}, {None})
        self.assertTrue(0 < last < 0.01, last)
        self.next_step()
        self.next_step()
        self.assertEqual(self.figures.to_json()["farthest"][-3:], [last, None, None])

    def test_undecodable_bundle_counts_as_one_message(self) -> None:
        texts = (b"", b"[1]", b'[{"time":5,"values":[1,2]}]', b"\xff")
        bundles = [Bundle("b" * 64, 1, 1, msgspec.Raw(text)) for text in texts]
        self.assertEqual([*map(count_messages, bundles)], [1, 1, 2, 1])
