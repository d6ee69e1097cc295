"""Random faults around a dictionary that some peers never open, some close, and some write once before they leave.

A plan runs crashes, partitions and outages that outlast the logs. At the end, the dictionary's users keep it open,
close it or leave. Once the network is quiet, every copy must be equal, whether opened or not, and must advertise the
root of its entries. After an outage of all peers, one that finds no member to rejoin through need only keep the entries
that it has confirmed.

The invariants of `tests.nodes.dictionary.schedules` apply too.

A quarter of the seeds have a second plan, in which a feed of writes keeps the logs full. Before it stops, each copy
must follow it, and `when_complete` must succeed for a new dictionary beside a peer that keeps crashing.
"""

import gc
import logging
import random
import sys
from collections import Counter

import attrs

from tests.nodes.dictionary.schedules import CONFIG, Schedule, entries_of, lacking
from tests.sim.seed_runner import run_seeds
from twisted_p2p import NotCaughtUp
from twisted_p2p.nodes.dictionary.lww_map import Entry, LwwMap
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.sim.core_checks import members_known
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.feeds import Feed, catch_up_limit, count_hops, wait_until_live
from twisted_p2p.sim.fuzz import FuzzResult, draw_compression
from twisted_p2p.sim.world import GARBAGE_THRESHOLD

STEPS = ["write"] * 6 + ["complete", "close", "visit", "stop", "kill", "freeze", "split", "heal", "join", "outage"]
ENDINGS = ("stay open", "close", "leave", "mixed")
"""What the peers that have opened the dictionary do when the faults end."""
QUIET_LIMIT = 1_500
FEED_KEY, FEED_STEPS, FEED_PAUSE = "feed", 10, 8
"""The key that a feed writes; the most steps that its plan keeps, and their longest pause."""


def copy_of(node):
    """Return the entries of a peer's copy without opening it, or None if it has no copy."""
    if node.dictionaries.list_open():
        return entries_of(node)
    store = node.shell.dictionaries
    if "d" not in store.names_with_entries():
        return None
    return {key: Entry(*entry) for rows in store.read("d") for _, key, *entry in rows}


class KeeperSchedule(Schedule):
    """A schedule in which only some peers open the dictionary, and a restart does not open it."""

    def __init__(self, seed):
        super().__init__(seed, draw_compression(seed))
        self.openers = {self.random.randrange(len(self.nodes))}
        self.has_had_outage = False

    def step(self, what):
        is_application = what in ("write", "complete", "close")
        number = self.random.choice(sorted(self.openers if is_application else range(len(self.nodes))))
        self.start(number)
        getattr(self, what)(number)

    def start(self, number):
        if number in self.down:
            self.down.remove(number)
            self.nodes[number] = self.network.restart(self.nodes[number])
            if keys := lacking(self.confirmed[number], copy_of(self.nodes[number]) or {}):
                self.violations.append(f"durability: peer {number} has lost {keys} at a restart")

    def join(self, number):
        super().join(number)
        if self.random.random() < 0.3:
            self.openers.add(len(self.nodes) - 1)

    def outage(self, number):
        super().outage(number)
        self.has_had_outage |= not self.running()

    def visit(self, number):
        """Let a script join through a peer, write without reading, and leave for good."""
        script = self.network.node(join=[self.nodes[number]])
        script.dictionary("d")[f"k{self.random.randrange(16)}"] = self.random.random()
        self.network.advance(self.random.choice([0.5, 3]))
        self.network.result(script.stopService(), 600)

    def end_faults(self, ending):
        self.network.heal()
        for number in sorted(self.down):
            self.start(number)
        for number in sorted(self.openers):
            fate = self.random.choice(ENDINGS[:3]) if ending == "mixed" else ending
            self.nodes[number].dictionary("d")
            self.network.advance(self.random.choice([0, 2, 30]))
            if fate == "close":
                self.close(number)
            elif fate == "leave":
                self.stop(number)

    def copies(self):
        found = {self.nodes.index(node): copy_of(node) for node in self.running()}
        return {number: copy for number, copy in found.items() if copy is not None}

    def find_lacking(self, number, copies):
        """Return the keys of which another copy has a higher entry, or its peer has confirmed one.

        After an outage of days, all peers join again. That needs a member, and the last one may have left.
        """
        joined = [each for each in copies if self.nodes[each].shell.core.baseline.is_ready or not self.has_had_outage]
        others = joined if number in joined else [number]
        expected = [entries for other in others for entries in (copies[other], self.confirmed[other])]
        return sorted({key for entries in expected for key in lacking(entries, copies[number])})

    def check_convergence(self):
        """Wait until all copies are equal. Return how many there are."""
        for _ in range(QUIET_LIMIT // 20):
            self.network.advance(20)
            copies = self.copies()
            missing = {number: keys for number in copies if (keys := self.find_lacking(number, copies))}
            if not missing:
                self.check_roots(copies)
                return len(copies)
        self.violations.append(f"convergence: by peer, the copies lack {missing}")
        return len(copies)

    def check_roots(self, copies):
        for number, copy in copies.items():
            node, expected = self.nodes[number], LwwMap()
            for key, entry in copy.items():
                expected.merge(key, entry)
            request = Direct(["sums", expected.root()], "f" * 64, "p2p.dictionary.d", 0.0, True)
            if self.network.result(node.dictionaries.answer(request))[1] and copy_of(node) == copy:
                self.violations.append(f"hashes: peer {number} advertises another root than that of its entries")


class FeedSchedule(KeeperSchedule):
    """A schedule with a further peer, which writes the time at a steady rate, and has no faults but partitions."""

    def __init__(self, plan):
        super().__init__(plan.seed)
        self.network.world.config, self.network.world.latency = plan.config, plan.latency
        for peer in self.network.world.peers:
            peer.config = peer.log.config = plan.config
        for number in range(len(self.nodes)):  # The restart applies the settings.
            self.kill(number)
            self.start(number)
        self.feed, self.writer = plan.feed, self.network.node()
        self.network.settle()
        copy, world = self.writer.dictionary("d"), self.network.world
        self.stop_feed = self.feed.start(world, lambda: copy.set(FEED_KEY, world.now))

    def split(self, _):
        left = self.random.sample(self.nodes, len(self.nodes) // 2)
        self.network.partition(left, [self.writer, *(node for node in self.nodes if node not in left)])

    def join(self, number):
        if len(self.nodes) < 4:  # A feed is slow to simulate.
            super().join(number)

    def outage(self, number):
        """Take one peer away until the feed has replaced the content of the logs."""
        self.random.choice([self.kill, self.stop, self.split])(number)
        self.network.advance(self.feed.cover + self.random.uniform(2, 10))

    def end_faults(self, ending):
        self.network.heal()
        for number in sorted(self.down):
            self.start(number)
        world = self.network.world
        for _ in range(QUIET_LIMIT):
            if members_known(world, world.running):
                world.run(1)
        self.violations += wait_until_live(
            world, count_hops(world, self.newest()) * catch_up_limit(CONFIG), self.newest
        )
        self.check_completion_beside_crashes()
        self.stop_feed()
        self.nodes.append(self.writer)
        self.confirmed.append({FEED_KEY: entries_of(self.writer)[FEED_KEY]})
        super().end_faults(ending)

    def newest(self):
        """Return the time in each copy. This opens them, because only an open copy applies each write at once."""
        return {f"peer {number}": node.dictionary("d").get(FEED_KEY, 0.0) for number, node in enumerate(self.nodes)}

    def check_completion_beside_crashes(self):
        """Open a dictionary that has no complete copy, while a peer without a data directory keeps crashing."""
        network, crashing = self.network, []

        def crash():
            if crashing:
                network.kill(crashing.pop())
            network.world.callLater(1, lambda: crashing.append(network.node(join=[self.writer])))

        stop_crashes = attrs.evolve(self.feed, rate=1 / self.random.choice([3, 5])).start(network.world, crash)
        network.advance(self.random.uniform(4, 10))
        writer, reader = self.random.sample(self.nodes, 2)
        network.result(writer.dictionary("new").set("key", 1))
        copy, limit = reader.dictionary("new"), catch_up_limit(CONFIG)
        try:
            network.result(copy.when_complete(limit), limit + 1)
        except NotCaughtUp as error:
            self.violations.append(f"completion: beside a crashing peer, when_complete raises {error}")
        else:
            if "key" not in copy:
                self.violations.append("completeness: beside a crashing peer, the copy lacks a member's key")
        stop_crashes()
        network.advance(1)
        network.kill(crashing.pop())


def add_feed(plan: FaultPlan, feed: Feed) -> FaultPlan:
    """Return a short variant of a plan with a feed. One of its steps is an outage."""
    *faults, ending = (step for step in plan.steps if step.what != "outage")
    faults = faults[:FEED_STEPS]
    faults.insert(ending.chance % len(faults) + 1, FaultStep(0.0, "outage", ending.chance))
    at, previous, steps = 0.0, 0.0, []
    for step in (*faults, ending):
        at += min(max(0.0, step.at - previous), FEED_PAUSE)
        steps.append(attrs.evolve(step, at=at))
        previous = max(previous, step.at)
    config = attrs.evolve(plan.config, retention_count=feed.retention_count)
    return attrs.evolve(plan, config=config, latency=feed.latency, steps=tuple(steps), feed=feed)


def generate_plan(seed: int) -> FaultPlan:
    rng, at, steps = random.Random(f"dictionary plan {seed}"), 0.0, []
    for _ in range(rng.randint(10, 24)):
        steps.append(FaultStep(at, rng.choice(STEPS), rng.getrandbits(32)))
        at += rng.choice([0, 0.05, 0.05, 1, 1, 1, 8, 8, 110])  # the longest pause outlasts the logs
    steps.append(FaultStep(at, rng.choice(ENDINGS).replace("close", "all close"), rng.getrandbits(32)))
    return FaultPlan(seed, 3, CONFIG, (0.002, 0.06), float("inf"), 0.0, tuple(steps))


def play(plan: FaultPlan) -> FuzzResult:
    schedule, previous, ending = FeedSchedule(plan) if plan.feed else KeeperSchedule(plan.seed), 0.0, "stay open"
    for step in plan.steps:
        schedule.network.advance(step.at - previous)
        previous = step.at
        schedule.random.seed(step.chance)
        if step.what in STEPS:
            schedule.step(step.what)
        else:
            ending = step.what.removeprefix("all ")
    schedule.end_faults(ending)
    outcomes = ["several copies"] * (schedule.check_convergence() > 1) + ["feed"] * (plan.feed is not None)
    happened = Counter([*(step.what for step in plan.steps), *outcomes])
    return FuzzResult(plan, schedule.violations, happened, schedule.network.world.events)


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    logging.disable(logging.CRITICAL)
    sys.exit(run_seeds("tests.sim.dictionary_fuzz", __doc__, generate_plan, play, add_feed=add_feed))
