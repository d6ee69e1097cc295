"""Service calls under seeded random faults."""

import random
from collections import Counter
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p import Direct, Node, NoHandler, P2PError, PeerAway
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork


class FaultySchedule:
    """A caller and five workers, of which all but the first suffer faults while 150 jobs are submitted."""

    def __init__(self, seed: int, retry: bool | int) -> None:
        self.network, self.rng = MemoryNetwork(seed), random.Random(seed)
        self.caller, *self.workers = (self.network.node() for _ in range(6))
        self.runs, self.results = Counter[int](), dict[int, Any]()
        for node in self.workers:
            self.serve(node)
        self.network.settle()
        for job in range(150):
            self.caller.ask_any(job, "jobs", timeout=None, retry=retry).addBoth(self.record, job)
            self.network.advance(self.rng.choice([0, 0, 0.001, 0.3]))
            if job % 8 == 0:
                self.cause_fault(self.rng.randrange(1, 5))
        self.network.heal()
        self.network.world.run_until(lambda: len(self.results) == 150, 300)

    def record(self, result: Any, job: int) -> None:
        self.results[job] = result.value if isinstance(result, Failure) else result

    def serve(self, node: Node) -> None:
        def work(request: Direct) -> Deferred[int]:
            self.runs[request.value] += 1
            return pause(node.shell.clock, self.rng.random()).addCallback(lambda _: request.value)

        node.on_direct(work, "jobs", concurrency=self.rng.choice([None, 1, 3]))
        vars(node)["work"] = work

    def cause_fault(self, number: int) -> None:
        node, fault = self.workers[number], self.rng.choice(["restart", "stop", "partition", "heal", "remove"])
        if fault == "partition":
            self.network.partition([node], [self.caller, *(each for each in self.workers if each is not node)])
        elif fault == "heal":
            self.network.heal()
        elif fault == "remove":
            node.remove_callback(vars(node)["work"])
        else:
            self.network.kill(node) if fault == "restart" else self.network.result(node.stopService())
            self.workers[number] = self.network.restart(node)
            self.serve(self.workers[number])


class FaultTests(SynchronousTestCase):
    def test_no_job_runs_twice_without_retry(self) -> None:
        failed = 0
        for seed in range(sized(2, 12)):
            schedule = FaultySchedule(seed, retry=False)
            self.assertEqual((len(schedule.results), max(schedule.runs.values())), (150, 1), f"seed {seed}")
            for job, result in schedule.results.items():
                self.assertTrue(result == job or isinstance(result, P2PError), f"seed {seed}: {result!r}")
                self.assertFalse(isinstance(result, NoHandler | PeerAway), f"seed {seed}: {result!r}")
                failed += result != job
        self.assertGreater(failed, 0)

    def test_every_job_completes_if_it_may_run_once_more_than_there_are_faults(self) -> None:
        for seed in range(sized(2, 12)):
            self.assertEqual(FaultySchedule(seed, retry=20).results, {n: n for n in range(150)}, f"seed {seed}")
