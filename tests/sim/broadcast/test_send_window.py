"""A sender's backpressure follows its fastest neighbour, even if a route reaches that one over a lazy link."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import ROUTED_MAX
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

QUIET = attrs.evolve(LAN, sync_interval=30.0, ping_interval=30.0, ping_timeout=90.0, probe_interval=20.0)
"""As in a group, a dead link lasts for long."""


class StuckEagerLinkTests(SynchronousTestCase):
    """The sender is a leaf of the shared tree, and its only eager link takes no more data."""

    def setUp(self, config=QUIET):
        self.world = World(0, config, latency=(0.005, 0.02))
        self.peers = build(self.world, 4)
        for _ in range(9):
            broadcast_from(self.peers)
            self.world.run(2)
        self.sender = next(peer for peer in self.peers if len(self.flows(peer, is_eager=True)) == 1)
        self.block(self.flows(self.sender, is_eager=True))

    def flows(self, peer, is_eager):
        return [flow for flow in peer.core.eager_push.flows.values() if flow.eager is is_eager]

    def block(self, flows):
        for link in (flow.link for flow in flows):
            self.world.cut(self.sender, next(peer for peer in self.peers if peer.peer == link.peer))
            self.sender.do(lambda now, link=link: self.sender.core.congested(link.id, now))
            link.allowance = 0

    def send_slowly(self, count):
        for _ in range(count):
            broadcast_from([self.sender])
            self.world.run(0.5)

    def test_bundles_that_a_route_has_carried_are_not_unsent(self):
        self.send_slowly(10)
        own = self.sender.core.eager_push.own
        self.assertEqual(len({peer.core.positions.of(own) for peer in self.peers}), 1)
        self.assertEqual(self.sender.core.unsent(), 0)

    def test_bundles_are_unsent_once_the_followers_are_stuck_too(self):
        self.send_slowly(3)
        self.block(self.flows(self.sender, is_eager=False))
        self.send_slowly(4)
        self.assertEqual(self.sender.core.unsent(), 4)

    def test_eager_link_falls_behind_by_at_most_half_of_the_senders_share_of_the_log(self):
        """Its neighbour may only be slow, and would get a gap."""
        for limit in (
            {"retention_count": 40},
            {"retention_bytes": 40 * ROUTED_MAX},
            {"retention_count": 80, "retention_share": 0.25},
        ):
            self.setUp(attrs.evolve(QUIET, **limit))
            self.send_slowly(10)
            self.assertEqual(self.sender.core.unsent(), 0)
            self.send_slowly(1)
            self.assertEqual(self.sender.core.unsent(), 11)

    def test_route_does_not_count_beyond_a_bundle_that_it_has_not_carried(self):
        broadcast_from([self.sender], 1, "x" * ROUTED_MAX)
        broadcast_from([self.sender], 2)
        self.assertEqual(self.sender.core.unsent(), 3)
