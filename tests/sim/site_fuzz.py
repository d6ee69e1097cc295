"""Plays random web sites: workers, task workers, pools, jobs and readers, through pauses, deploys and quiet hours.

It runs the channel layer in virtual time, and replaces only the blocking `Network`, the event loop and the sockets. It
draws one or two hosts, `advertise`, wrong clocks, web workers of the checkout or of an earlier release, task
workers, pools, jobs that also receive, readers of a named channel, rolling and full restarts, and deploys after which
workers send for up to two hours before their first client. Three plans in five also have pauses of up to 10 s, and
kills.

`site_model` lists each difference between a run and what Redis would do, which includes any warning and any call that
takes over a second. A difference fails the run unless it cites a row of the tables in docs/reference/web-workers.md,
and that row's case has occurred. A loss also needs its warning: the sender's notice of an unreachable receiver, between
its last new link and the send's return; the receiver's gap for that bundle; or a notice of discarded messages from a
process that had the message, unless all of those were killed during one stall of the receiver. The summary counts the
seeds for each row. No peer may dial a process without a port.

With `--release 1.11.1`, all processes run that release, and many seeds fail.
"""

import argparse
import random
import sys
from collections import Counter
from functools import partial

from tests import withheld
from tests.released import PREVIOUS
from tests.sim import known_failures, site_model
from tests.sim.conditions.versions import CHECKOUT
from tests.sim.sites import PORTLESS_RELEASE, Call, Site
from twisted_p2p import WORKERS
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.fuzz import FuzzResult, shrink
from twisted_p2p.sim.world import START_TIME

STEPS = {
    "pool": 4,
    "job": 3,
    "receiving_jobs": 2,
    "task_worker": 2,
    "chat": 2,
    "pause": 2,
    "pause_workers": 1,
    "rolling_restart": 1.5,
    "full_restart": 1.5,
    "quiet_deploy": 3,
    "tasks": 3,
    "restart_reader": 2,
    "admin": 1.5,
}
"""The methods of `Player`, and their weights."""
ENDS = "close", "exit", "abrupt"
JOB_CALLS = Call.GROUP_SEND, Call.GROUP_SEND, Call.GROUP_SEND, Call.TASK
PAUSES = 0.4, 0.7, 1.5, 2.5, 6.0, 10.0
CLOCK_ERRORS = 0, 0, 0, -10, 10, -90, 90
SETTLE_LIMIT = 70.0
"""The seconds after the last step within which every message must arrive. They exceed the retention."""
QUIET_SPELLS = {1.0: 25, 4.0: 25, 20.0: 25, 80.0: 18, 400.0: 6, 7200.0: 1}
"""The seconds from a deploy to the first client, and their weights. Peers forget a departed one after 300 s."""


def generate_plan(seed: int) -> FaultPlan:
    """Draw the number of web workers, and the steps. Some plans outlast the retention."""
    rng, at, steps = random.Random(f"site {seed}"), 0.0, []
    for _ in range(rng.randint(3, 7)):
        at += rng.choices((0.02, 0.3, 2.0, 6.0, 70.0), (30, 30, 25, 12, 3))[0] * rng.uniform(0.5, 1.5)
        steps.append(FaultStep(at, rng.choices([*STEPS], [*STEPS.values()])[0], rng.getrandbits(32)))
    latency = rng.choice([(0.0002, 0.002), (0.001, 0.02)])
    return FaultPlan(seed, rng.choice((0, 1, 1, 2, 2, 3, 4)), WORKERS, latency, 0, 0, tuple(steps))


class Player:
    """Plays the steps of a plan on a site."""

    def __init__(self, plan: FaultPlan, version: str) -> None:
        rng = random.Random(f"hosts {plan.seed}")
        has_seeds = rng.random() < 0.65
        advertises, errors = has_seeds and rng.random() < 0.3, (0, rng.choice(CLOCK_ERRORS))
        self.site = Site(plan.seed, version, has_seeds, advertises, errors, latency=plan.latency)
        self.old_version = rng.choice((PREVIOUS.name, PORTLESS_RELEASE)) if rng.random() < 0.3 else None
        self.has_faults = rng.random() < 0.6
        """Whether processes stall and are killed."""
        self.web_hosts = rng.choice([(0,), (0, 1)])
        self.workers, self.readers, self.busy_until = [], [], 0.0

    def later(self, seconds, function):
        self.busy_until = max(self.busy_until, self.site.now + seconds)
        self.site.callLater(seconds, function)

    def start_worker(self, rng, is_old=False):
        self.workers.append(self.site.worker(rng.choice(self.web_hosts), self.old_version if is_old else None))

    def choose_end(self, rng):
        return rng.choice(ENDS if self.has_faults else ENDS[:2])

    def pool(self, rng):
        host, end = rng.randrange(2), self.choose_end(rng)
        for _ in range(rng.randint(2, 4)):
            self.later(rng.uniform(0, 0.02), partial(self.site.job, host, rng.randint(1, 3), end))

    def job(self, rng):
        self.site.job(rng.randrange(2), rng.randint(1, 3), self.choose_end(rng), call=rng.choice(JOB_CALLS))

    def receiving_jobs(self, rng):
        host = rng.randrange(2)
        for _ in range(rng.randint(1, 2)):
            self.site.job(host, 3, rng.choice(ENDS) if self.has_faults else "exit", receives_after=rng.randrange(3))

    def task_worker(self, rng):
        process = self.site.process("task worker", rng.randrange(2))
        self.keep_sending(process, rng)

    def chat(self, rng):
        if self.workers:
            self.keep_sending(rng.choice(self.workers), rng)

    def keep_sending(self, process, rng):
        interval = rng.choice((0.1, 0.5, 2.0, 2.0, 15.0))
        for number in range(6):
            self.call_later(number * interval, process)

    def call_later(self, seconds, process, call=Call.GROUP_SEND):
        self.later(seconds, partial(self.run_if_up, process, partial(process.send, call)))

    def run_if_up(self, process, program):
        async def run():
            if not process.is_exiting:
                await program()

        process.run(run)

    def pause(self, rng):
        if running := [each for each in self.site.processes if each.ended_at is None]:
            self.stall(rng.choice(running), rng.choice(PAUSES))

    def pause_workers(self, rng):
        seconds = rng.choice(PAUSES)
        for worker in self.workers:
            self.stall(worker, seconds)

    def stall(self, process, seconds):
        if self.has_faults:
            process.pause(seconds)
            self.busy_until = max(self.busy_until, self.site.now + seconds)

    def rolling_restart(self, rng):
        interval, overlap = rng.choice((0.1, 1.0)), rng.choice((-0.5, 0.0, 0.5))
        old, self.workers = self.workers, []
        for number, worker in enumerate(old):
            self.later(number * interval + max(0, overlap), worker.exit)
            self.later(number * interval + max(0, -overlap), partial(self.start_worker, rng))

    def full_restart(self, rng):
        downtime, is_killed = rng.choice((0.0, 0.5, 3.0)), self.has_faults and rng.random() < 0.3
        old, self.workers = self.workers, []
        for worker in old:
            (worker.kill if is_killed else worker.exit)()
            self.later(downtime + rng.uniform(0, 0.02), partial(self.start_worker, rng))

    def quiet_deploy(self, rng):
        """Replace the web workers with ones that get their first client late. Meanwhile, views and tasks send."""
        seconds = rng.choices([*QUIET_SPELLS], [*QUIET_SPELLS.values()])[0] * rng.uniform(0.8, 1.2)
        count, old, self.workers = max(1, len(self.workers)), [*self.workers, *self.readers], []
        tasks = [self.site.process("task worker", rng.randrange(2)) for _ in range(rng.randint(1, 2))]
        downtime, self.readers = rng.choice((0.0, 1.0)), []
        for process in old:
            self.later(downtime, process.exit)
        for task in tasks:
            for at in 0.0, *(rng.uniform(0, seconds) for _ in range(3)), *(seconds + each for each in (-0.8, 0.7, 3)):
                self.call_later(max(0.0, at), task)
        for _ in range(count):
            self.workers.append(worker := self.site.process("worker", rng.choice(self.web_hosts)))
            if rng.random() < 0.7:
                self.call_later(rng.uniform(0, seconds), worker)
            self.later(seconds + rng.choice((0.0, 0.0, 0.02, 2.0)), partial(self.run_if_up, worker, worker.receive))

    def tasks(self, rng):
        """Let a process send to the named channel, across a restart of its reader."""
        process, interval = self.site.process("task worker", rng.randrange(2)), rng.choice((0.3, 1.0, 4.0))
        if not self.readers:
            self.restart_reader(rng)
        for number in range(8):
            self.call_later(number * interval, process, Call.TASK)
        self.later(rng.uniform(1, 6) * interval, partial(self.restart_reader, rng))

    def restart_reader(self, rng):
        def start():
            self.readers.append(self.site.reader(rng.randrange(2)))

        old, self.readers = self.readers, []
        for reader in old:
            (reader.kill if self.has_faults and rng.random() < 0.3 else reader.exit)()
        for _ in range(rng.choice((1, 1, 2))):
            self.later(rng.choice((0.0, 0.5, 3.0, 3.0, 12.0)), start)

    def admin(self, rng):
        """Let a process send to single consumers, and make calls that the receivers confirm."""

        async def call():
            if consumers := [each for each in self.workers if each.ready_at and rng.random() < 0.5]:
                await process.send(Call.SEND, rng.choice(consumers))
            else:
                await process.send(Call.DISCARD)

        process, interval = self.site.process("task worker", rng.randrange(2)), rng.choice((0.5, 2.0, 8.0))
        for number in range(5):
            self.later(number * interval, partial(self.run_if_up, process, call))

    def take(self, step: FaultStep) -> None:
        """Take a step. Most losses need a web worker that is busy at that very moment."""
        rng = random.Random(step.chance)
        if not step.what.startswith("pause") and rng.random() < 0.5:
            seconds = rng.choice(PAUSES[:4])
            for worker in self.workers[rng.randrange(2) :]:
                self.stall(worker, seconds)
        getattr(self, step.what)(rng)

    def play(self, plan: FaultPlan) -> None:
        site, rng = self.site, random.Random(f"workers {plan.seed}")
        for _ in range(plan.peers):
            self.start_worker(rng, is_old=rng.random() < 0.7)
        site.run(rng.choice((0.3, 2.0, 6.0)))
        for step in plan.steps:
            self.later(step.at, partial(self.take, step))
        while site.now < self.busy_until + SETTLE_LIMIT and (site.now <= self.busy_until or self.is_unsettled()):
            site.run(0.5)
        site.run(1.0)  # for what must not arrive

    def is_unsettled(self) -> bool:
        jobs = (each for each in self.site.processes if each.name.startswith("job") or each.is_exiting)
        is_waiting = self.is_sending() or self.is_holding() or bool(self.site.missing())
        return any(each.ended_at is None for each in jobs) or is_waiting

    def is_holding(self) -> bool:
        held = (each for each in self.site.sends if site_model.was_held(each) and not each.holders[-1][1].is_exiting)
        return any(not each.arrivals and self.site.now < each.returned_at + SETTLE_LIMIT for each in held)

    def is_sending(self) -> bool:
        return any(not (each.returned_at or each.sender.is_exiting) for each in self.site.sends)


def play(plan: FaultPlan, version: str = CHECKOUT) -> FuzzResult:
    """Run a plan with the checkout or a release, and check it."""
    player = Player(plan, version)
    with player.site as site:
        player.play(plan)
        differences = [*site_model.compare(site)]
        violations = [*site.errors, *site_model.violations(differences)]
        happened = Counter(step.what for step in plan.steps)
        happened.update(f"the guide's row '{each.row.value}'" for each in differences if each.row)
        happened["no faults"], happened["hours"] = not player.has_faults, player.busy_until - START_TIME > 3600
        happened["two hosts"], happened["advertise"] = site.has_seeds, site.advertises
        happened["a keeper"] = any(each.keepers for each in site.sends)
        happened["a wrong clock"] = site.has_seeds and any(site.clock_errors)
        happened.update(f"processes of {each.version}" for each in site.processes if each.version != CHECKOUT)
    return FuzzResult(plan, violations, happened, site.events)


def main() -> int:
    """Run the command line, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.site_fuzz", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=200, help="number of plans to run (default: 200)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument(
        "--release", choices=(PREVIOUS.name, PORTLESS_RELEASE), help="run all processes with this release"
    )
    parser.add_argument("--shrink", action="store_true", help="print only the steps that a violation needs")
    options = parser.parse_args()
    run, occurred, bad = partial(play, version=options.release or CHECKOUT), Counter(), 0
    for seed in range(options.first, options.first + options.seeds):
        try:
            with withheld.forbidden():
                result = run(generate_plan(seed))
        except Exception as error:  # noqa: BLE001  # the other seeds still run
            result = FuzzResult(generate_plan(seed), [f"raised {error!r}"], Counter(), 0)
        occurred.update(what for what, times in result.happened.items() if times)
        command = f"{parser.prog} --first {seed} --seeds 1{f' --release {options.release}' if options.release else ''}"
        if result.violations and not known_failures.report("site_fuzz", result.violations, command):
            bad += 1
            print(f"seed {seed}: {result.violations[0]} ({len(result.violations)} in all)")
            print(f"  to reproduce: {command} --shrink", flush=True)
            if options.shrink:
                print(*shrink(result.plan, run).steps, sep="\n")
    print(f"{options.seeds} seeds starting at {options.first}: {bad} fail. Seeds per step and outcome:")
    for what, number in sorted(occurred.items()):
        print(f"  {number:6} {what}")
    return int(bool(bad))


if __name__ == "__main__":
    sys.exit(main())
