"""Web workers that share one configuration, through simultaneous starts, a partition and hours of recycling."""

from tests.nodes.test_seed_search import WorkersCase
from tests.test_testing import received_by


class WorkerScenarioTests(WorkersCase):
    def test_workers_that_fill_both_ranges_at_once_merge(self) -> None:
        self.assert_merged([self.worker(host, port) for host in (0, 1) for port in range(5051, 5067)], 10)

    def test_hosts_that_start_during_a_partition_merge_afterwards(self) -> None:
        left, right = ([self.worker(host, port) for port in (5051, 5052)] for host in (0, 1))
        self.world.partition(*([self.peers[node] for node in side] for side in (left, right)))
        self.world.run(600)
        self.assertEqual({len(node.peers) for node in left + right}, {1})
        self.world.heal()
        self.assert_merged(left + right, 20)

    def test_recycled_workers_lose_nothing_and_are_forgotten(self) -> None:
        steady = self.worker(0, 5051)
        received, core, sizes = received_by(steady), self.peers[steady].core, []
        for number in range(300):
            worker = self.worker(number % 2, 5052)
            joined = worker.join_network()
            self.assertTrue(self.world.run_until(lambda joined=joined: joined.called, 1))
            worker.broadcast(number)
            worker.stopService()
            self.world.run(10)
            sizes.append(len(core.membership.entries) + len(core.positions))
        self.assertEqual(received, [*range(300)])
        self.assertLessEqual(max(sizes[200:]), max(sizes[:100]) + 2)
