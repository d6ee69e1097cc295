"""A sender with a small retention drops no bundle before a healthy neighbour has it."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.overlay.test_first_messages import SEEDS, Host
from twisted_p2p import LAN
from twisted_p2p.sim.world import World

VALUES = [f"{number:030000}" for number in range(50)]


class SmallLogTests(SynchronousTestCase):
    def begin(self, **retention):
        self.world = World(0, attrs.evolve(LAN, **retention))
        self.receiver = Host(self.world, 0, join=[]).start()
        self.job = Host(self.world, 1, genesis=False, join=SEEDS[:1]).start()
        self.world.run(1)

    def assert_stop_delivers_all(self):
        stopped = self.job.node.stopService()
        self.assertTrue(self.world.run_until(lambda: self.job.peer.finished, 5))
        self.successResultOf(stopped)
        self.assertEqual([each[-2:] for each in self.receiver.seen], [each[-2:] for each in VALUES])

    def test_awaited_broadcasts_all_arrive(self):
        for retention in {"retention_count": 20}, {"retention_count": 2}, {"retention_bytes": 600_000}:
            self.begin(**retention)
            for value in VALUES:
                accepted = self.job.node.broadcast(value)
                self.assertTrue(self.world.run_until(lambda accepted=accepted: accepted.called, 5))
            self.assert_stop_delivers_all()

    def test_one_call_that_exceeds_the_log_arrives(self):
        self.begin(retention_count=20)
        accepted = self.job.node.broadcast_all(VALUES)
        self.assertTrue(self.world.run_until(lambda: accepted.called, 5))
        self.assert_stop_delivers_all()

    def test_queue_that_exceeds_the_log_at_the_stop_arrives(self):
        self.begin(retention_count=20)
        for value in VALUES:
            self.job.node.broadcast(value)
        self.assert_stop_delivers_all()

    def test_call_that_fills_most_of_the_log_is_published_whole_and_arrives(self):
        self.begin(retention_bytes=1_600_000)
        self.job.node.broadcast_all(VALUES)
        self.assertTrue(self.world.run_until(lambda: self.job.node.said, 5))
        self.assertEqual(self.job.node.said, len(VALUES))
        self.assert_stop_delivers_all()

    def test_call_above_the_share_arrives_if_another_sender_fills_the_rest(self):
        self.begin(retention_bytes=1_600_000)
        self.receiver.node.broadcast_all(VALUES[:25])
        self.world.run(2)
        self.job.node.broadcast_all(VALUES)
        self.world.run(2)
        self.assert_stop_delivers_all()
