"""Fuzz service calls: several callers submit jobs while workers die, hang, fail, drain and restart.

Three plans in ten have no faults. One overloads the workers. The others submit jobs for which there is enough time, of
uneven durations or behind a slow warm-up, and all of these must complete; at a single worker, in order.
In every other ten plans, most replies are streamed, except under overload.

    python -m tests.sim.services_fuzz --seeds 2000
    python -m tests.sim.services_fuzz --first 7 --seeds 1 --shrink

The command exits with 1 if a plan violates the contract. Standard output depends only on the arguments.
"""

import gc
import random
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from math import inf
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

from tests.sim.seed_runner import compress_requests, request_padding, run_seeds
from twisted_p2p import LAN, AskError, Direct, Node, NoHandler, NotStarted, P2PError, PeerAway
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.fuzz import FuzzResult
from twisted_p2p.sim.world import GARBAGE_THRESHOLD
from twisted_p2p.testing import MemoryNetwork

TOPIC, PLAN_DURATION = "jobs", 25.0
TRAFFIC = ("burst", "burst", "trickle", "long job", "bad jobs", "poison job", "cancel")
FAULTS = ("kill", "kill all", "stop", "drain", "drain all", "break", "hang", "freeze")
IDLE_LIMIT = 7.0
"""Seconds for which a worker may be idle while a job waits: two lookups and a hand-back, with room for a slow link."""
EJECTION_LIMIT = 33.0
"""Seconds after a failure for which a worker may be idle because it is ejected."""
OVERLOAD_TIMEOUT, OVERLOAD_SECONDS, OVERLOAD_WARM_UP = 10.0, 125.0, 25.0
CHECK_INTERVAL = 0.5
FEASIBLE_LOADS = {2: "warm-up", 7: "uneven jobs"}
"""The step of a plan whose jobs must all complete, by the last digit of its seed."""


@attrs.define(eq=False)
class Job:
    """One call. `result` is its response or exception once `ended` is set.

    Attributes:
        items: how many items its reply streams: none, only the result, or also one at the start.
        runs_at_first_item: how often it had started when the caller got an item.
    """

    number: int
    kind: str
    seconds: float
    timeout: float | None
    allowed_runs: int
    began: float
    call: Deferred[Any] = attrs.field(factory=Deferred)
    starts: list[float] = attrs.field(factory=list)
    result: Any = None
    ended: float = inf
    items: int = 0
    runs_at_first_item: int = 0


@attrs.define(eq=False)
class Host:
    """A worker across restarts.

    Attributes:
        state: "up", or the fault from which it has not recovered yet.
        idle_since: since when it has been healthy, with a free slot.
        warm_at: when its warm-up ends. A job that starts earlier takes that much longer.
    """

    node: Node
    slots: int
    state: str = "up"
    handler: Any = None
    running: int = 0
    idle_since: float = 0.0
    failed_at: float = -inf
    warm_at: float = -inf
    thawed_at: float = -inf


class ServiceRun:
    """The network that runs one plan, and the violations so far."""

    def __init__(self, plan: FaultPlan) -> None:
        rng = random.Random(f"roles {plan.seed}")
        self.network = MemoryNetwork(plan.seed, plan.config, plan.latency)
        compress_requests(self.network.world)
        self.padding = request_padding(self.network.world)
        self.world, self.happened = self.network.world, Counter[str]()
        nodes = [self.network.node() for _ in range(plan.peers)]
        callers = rng.randint(1, min(3, max(plan.peers - 2, 1)))
        self.callers, self.clock = nodes[:callers], nodes[0].shell.clock
        self.hosts = [Host(node, rng.choice([1, 1, 2, 3])) for node in nodes[callers:]]
        self.jobs: list[Job] = []
        self.violations: dict[str, str] = {}
        self.thawed_at = -inf
        self.has_streams = plan.seed // 10 % 2 == 1 and plan.steps[:1] != (FaultStep(0.0, "overload", plan.seed),)
        self.network.settle()
        for host in self.hosts:
            self.serve(host)
        for caller in self.callers:
            self.network.result(self.submit(caller, "good", 0.0, 30.0, False).call)
        self.check_idle_workers()

    def violate(self, rule: str, details: str) -> None:
        self.violations.setdefault(rule, f"{rule}: {details}")

    # --- workers

    def serve(self, host: Host) -> None:
        """Register a host's handlers, including a catch-all handler that only logs."""
        node = host.node
        host.state, host.idle_since = "up", self.world.now if host.running < host.slots else inf
        if host.handler is None:
            host.handler = lambda request: self.work(host, node, request)
            node.on_direct(host.handler, TOPIC, concurrency=host.slots)
        node.on_direct(lambda request: self.violate("a catch-all handler took a job", f"job {int(request.value)}"))

    def work(self, host: Host, node: Node, request: Direct) -> Deferred[Any] | AsyncIterator[Any]:
        job = self.jobs[int(request.value)]
        job.starts.append(self.world.now)
        # A thawed worker starts an attempt that the caller had given up before it tried another worker.
        if job.runs_at_first_item and self.world.now == host.thawed_at:
            job.runs_at_first_item += 1
        if job.kind == "bad" or host.state == "break":
            host.failed_at = self.world.now
            raise AskError(f"Job {job.number} failed.")
        if job.kind == "poison":
            self.clock.callLater(0.05, self.crash, host, node)
        host.running += 1
        if host.running > host.slots:
            self.violate("concurrency was exceeded", f"{host.running} jobs in {host.slots} slots")
        if host.running >= host.slots:
            host.idle_since = inf

        def on_end(result: Any) -> Any:
            if host.node is node:
                host.running -= 1
                host.idle_since = min(host.idle_since, self.world.now)
                host.failed_at = self.world.now if isinstance(result, Failure) else host.failed_at
            return result

        is_stuck = job.kind == "poison" or (host.state == "hang" and job.timeout is not None)
        seconds = job.seconds + max(host.warm_at - self.world.now, 0.0)
        done = Deferred() if is_stuck else deferLater(node.shell.clock, seconds, lambda: ["done", job.number])
        done.addBoth(on_end)
        if not job.items:
            return done

        async def stream() -> AsyncIterator[Any]:
            if job.items > 1:
                yield "started"
            yield await done

        request.closed.add_callback(lambda: done.addErrback(lambda failure: failure.trap(CancelledError)).cancel())
        return stream()

    def crash(self, host: Host, node: Node) -> None:
        """Let a poison job kill its worker, as soon as that is not frozen."""
        if host.node is node and host.state == "freeze":
            self.clock.callLater(0.05, self.crash, host, node)
        elif host.node is node:
            self.take_down(host, "kill", 2.0)

    def take_down(self, host: Host, fault: str, seconds: float) -> None:
        """Inject a fault into a worker, and schedule its recovery."""
        if host.state in ("kill", "stop", "freeze") or (host.state != "up" and fault != "kill"):
            return
        host.state = fault
        if fault == "kill":
            self.network.kill(host.node)
        elif fault == "stop":
            host.node.stopService()
        elif fault == "freeze":
            self.network.freeze(host.node)
            self.thawed_at = max(self.thawed_at, self.world.now + seconds)
        elif fault == "drain":
            host.node.remove_callback(host.handler)
        self.clock.callLater(seconds, self.recover, host, fault)

    def recover(self, host: Host, fault: str) -> None:
        if host.state != fault:
            return
        if fault == "drain" and host.running:
            self.clock.callLater(0.5, self.recover, host, fault)
            return
        if fault in ("kill", "stop"):
            self.network.kill(host.node)
            host.node, host.running = self.network.restart(host.node), 0
        elif fault == "freeze":
            host.thawed_at = self.world.now
            self.network.thaw(host.node)
        if fault in ("kill", "stop", "drain"):
            host.handler = None
        self.serve(host)

    # --- callers

    def submit(self, caller: Node, kind: str, seconds: float, timeout: float | None, retry: bool | int) -> Job:
        job = Job(len(self.jobs), kind, seconds, timeout, 3 if retry is True else retry or 1, self.world.now)
        self.jobs.append(job)

        def on_end(result: Any) -> None:
            job.result, job.ended = result.value if isinstance(result, Failure) else result, self.world.now

        value = f"{job.number}{self.padding}" if self.padding else job.number

        async def read() -> Any:
            async for item in caller.ask_any_stream(value, TOPIC, timeout, retry=retry):
                job.runs_at_first_item = job.runs_at_first_item or len(job.starts)
                last = item
            return last

        job.items = job.number % 3 if self.has_streams else 0
        job.call = Deferred.fromCoroutine(read()) if job.items else caller.ask_any(value, TOPIC, timeout, retry=retry)
        job.call.addBoth(on_end)
        return job

    def inject(self, step: FaultStep) -> None:
        rng, what = random.Random(step.chance), step.what
        self.happened[what] += 1
        if what == "overload":
            self.overload(rng)
        elif what in FEASIBLE_LOADS.values():
            self.feasible_load(rng, what)
        elif what in FAULTS:
            for host in self.hosts if what.endswith("all") else [rng.choice(self.hosts)]:
                self.take_down(host, what.split()[0], rng.uniform(0.5, 8.0))
        elif what == "cancel":
            waiting = [job for job in self.jobs if job.ended == inf]
            for job in rng.sample(waiting, len(waiting) // 3):
                job.call.cancel()
        else:
            caller, retry = rng.choice(self.callers), rng.choice([False, True, True, 2, 5])
            timeout = rng.choice([3.0, 15.0, 30.0, 30.0, None])
            kind = what.split()[0] if what in ("bad jobs", "poison job") else "good"
            for number in range(1 if what.endswith("job") else rng.randint(3, 12)):
                seconds = rng.uniform(10, 20) if what == "long job" else rng.choice([0.0, 0.05, 0.5, 1.5])
                delay = 0.4 * number if what == "trickle" else 0.0
                self.clock.callLater(delay, self.submit, caller, kind, seconds, timeout, retry)

    def overload(self, rng: random.Random) -> None:
        """Submit more jobs than the workers can complete, for `OVERLOAD_SECONDS`."""
        slots = sum(host.slots for host in self.hosts)
        mean, spread = min(slots / 2, 2.0), rng.choice([0.0, 0.5, 1.0, None])
        rate = rng.choice([1.25, 1.5]) * slots / mean
        for number in range(int(rate * OVERLOAD_SECONDS)):
            # Without a spread, every fifth job takes six times as long as the others.
            factor = (0.5 if number % 5 else 3.0) if spread is None else rng.uniform(1 - spread, 1 + spread)
            seconds = mean * factor
            caller = rng.choice(self.callers)
            self.clock.callLater(number / rate, self.submit, caller, "good", seconds, OVERLOAD_TIMEOUT, False)
        self.clock.callLater(OVERLOAD_SECONDS + OVERLOAD_TIMEOUT, self.check_overload, self.world.now, slots)

    def feasible_load(self, rng: random.Random, what: str) -> None:
        """Submit jobs with a timeout that suffices if they start in order, but often not by much."""
        count, gap, warm_up = rng.randint(10, 40), rng.choice([0.0, 0.0, 0.1]), 0.0
        if what == "warm-up":
            warm_up, durations = rng.uniform(5, 25), [rng.choice([0.0, 0.05]) for _ in range(count)]
        else:
            durations = rng.choices([0.0, 0.1, 1.0, rng.uniform(4, 16)], [8, 8, 3, 1], k=count)
        for host in self.hosts:
            host.warm_at = self.world.now + warm_up
        busy = sum(durations) / sum(host.slots for host in self.hosts) + max(durations)
        timeout = warm_up + min(busy, sum(durations)) + 0.1 * count + rng.uniform(2, 6)  # with the round trips
        first = len(self.jobs)
        for number, seconds in enumerate(durations):
            self.clock.callLater(number * gap, self.submit, rng.choice(self.callers), "good", seconds, timeout, False)
        self.world.run(count * gap + 0.01)
        jobs = self.jobs[first:]
        self.world.run_until(lambda: all(job.ended < inf for job in jobs), timeout + 1)
        self.check_feasible_load(jobs)

    # --- checks

    def check_feasible_load(self, jobs: list[Job]) -> None:
        for job in jobs:
            if not isinstance(job.result, list):
                self.violate("a job failed although there was time", f"job {job.number}: {job.result!r}")
        if len(self.hosts) > 1:
            return  # while a job waits at a busy worker, any number of later ones may start at the others
        started = [job for job in jobs if job.starts]
        for index, job in enumerate(started):
            ahead = [later.number for later in started[index:] if later.starts[0] < job.starts[0]]
            # With several slots, requests can be in transit to the worker while it hands an earlier one back.
            if len(ahead) > 2 * (self.hosts[0].slots - 1):
                self.violate("jobs were reordered without overload", f"jobs {ahead} started before job {job.number}")

    def check_idle_workers(self) -> None:
        self.clock.callLater(CHECK_INTERVAL, self.check_idle_workers)
        since = self.world.now - IDLE_LIMIT
        # A job that was sent to a frozen worker may have started, so it must stay there.
        if self.thawed_at < since and any(
            host.state == "up" and max(host.idle_since, host.failed_at + EJECTION_LIMIT) < since for host in self.hosts
        ):
            for job in self.jobs:
                if job.began < since and job.ended == inf and not job.starts:
                    self.violate("a worker idled while a job waited", f"job {job.number} at {self.world.now:.2f} s")

    def check_overload(self, began: float, slots: int) -> None:
        first, last = began + OVERLOAD_WARM_UP, began + OVERLOAD_SECONDS
        done = [job for job in self.jobs if isinstance(job.result, list)]
        useful = sum(max(0.0, min(job.starts[0] + job.seconds, last) - max(job.starts[0], first)) for job in done)
        if useful < 0.9 * slots * (last - first):
            self.violate("overload wasted capacity", f"{useful / slots / (last - first):.0%} was useful")

    def broken_rules(self, job: Job) -> Iterator[str]:
        deadline = inf if job.timeout is None else job.began + job.timeout
        # After its first item, a stream has the timeout again for each further page.
        more_time = job.items * (deadline - job.began) if job.runs_at_first_item else 0.0
        if job.ended == inf or job.ended > deadline + more_time + 1e-6:
            yield "a call outlasted its timeout"
        elif not isinstance(job.result, P2PError | CancelledError):
            if job.result != ["done", job.number] or not job.starts:
                yield "a result does not belong to its request"
        elif str(job.result).startswith("Job ") and str(job.result) != f"Job {job.number} failed.":
            yield "an error does not belong to its request"
        if len(job.starts) > job.allowed_runs:
            yield "a job ran more often than allowed"
        if job.runs_at_first_item:
            if len(job.starts) > job.runs_at_first_item:
                yield "a stream moved after its first item"
            return
        if isinstance(job.result, NoHandler | NotStarted | PeerAway) and job.starts:
            yield "a job ran although its error denies that"
        if isinstance(job.result, NoHandler | PeerAway) and job.ended < deadline - 1e-6:
            yield "a call did not wait for a restart"
        if isinstance(job.result, NotStarted) and job.ended < deadline - 1e-6:
            yield "a call was refused before its timeout"

    def finish(self) -> list[str]:
        self.world.run_until(lambda: all(job.ended < inf for job in reversed(self.jobs)), 300)
        self.world.run(max(1.0, self.thawed_at + 1.0 - self.world.now))  # a refused job must not start afterwards
        for job in self.jobs:
            self.happened[f"result: {'response' if isinstance(job.result, list) else type(job.result).__name__}"] += 1
            self.happened["a job ran again"] += len(job.starts) > 1
            for rule in self.broken_rules(job):
                self.violate(
                    rule, f"job {job.number} began at {job.began:.2f} s, ran {len(job.starts)} times: {job.result!r}"
                )
        for caller in self.callers:
            if outstanding := internals_of(caller).services.balancer._services[TOPIC].table.outstanding:
                self.violate("an ended call still counts as load", str(outstanding))
        return [*self.violations.values()]


def generate_plan(seed: int) -> FaultPlan:
    """Return the plan for a seed."""
    rng = random.Random(seed)
    latency = rng.choice([(0.0005, 0.005), (0.01, 0.04)])
    if seed % 10 == 4:
        return FaultPlan(seed, rng.randint(3, 5), LAN, latency, inf, 0.0, (FaultStep(0.0, "overload", seed),))
    if what := FEASIBLE_LOADS.get(seed % 10):
        return FaultPlan(seed, rng.choice([2, 2, 3, 5]), LAN, latency, inf, 0.0, (FaultStep(0.0, what, seed),))
    kinds = [*rng.choices(TRAFFIC, k=rng.randint(5, 10)), *rng.choices(FAULTS, k=rng.randint(1, 5))]
    steps = [FaultStep(rng.uniform(0, PLAN_DURATION), what, rng.getrandbits(16)) for what in kinds]
    return FaultPlan(seed, rng.randint(3, 6), LAN, latency, inf, 0.0, tuple(sorted(steps, key=lambda each: each.at)))


def play(plan: FaultPlan) -> FuzzResult:
    """Run a plan, and check each call."""
    failures: list[str] = []

    def note_failure(event: LogEvent) -> None:
        if "log_failure" in event:
            failures.append(f"a failure was logged: {formatEvent(event)}: {event['log_failure']!r}")

    globalLogPublisher.addObserver(note_failure)
    try:
        run = ServiceRun(plan)
        begin = run.world.now
        for step in plan.steps:
            run.world.run(max(0.0, begin + step.at - run.world.now))
            run.inject(step)
        run.world.run(OVERLOAD_SECONDS + OVERLOAD_TIMEOUT + 1 if run.happened["overload"] else 5.0)
        violations = run.finish()
    finally:
        globalLogPublisher.removeObserver(note_failure)
    return FuzzResult(plan, [*failures, *violations], run.happened, run.world.events)


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    sys.exit(run_seeds("tests.sim.services_fuzz", __doc__, generate_plan, play))
