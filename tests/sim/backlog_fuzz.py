"""Run fault plans in which a laptop on a slow line returns to the messages of hundreds of departed senders.

One to three servers keep running. While the laptop is off, for two to 20 days, batches of short programs each send one
message and leave. The laptop's line then carries 8 to 64 kB per second, and may be cut during the download.

When `when_caught_up` returns without skipping a peer, the laptop must have every message, once and without a gap. The
call may time out, but must succeed in the end. Requests time out on such a line, so each server may send a copy.
"""

import random
import sys
from collections import Counter

from tests.sim.seed_runner import run_seeds
from tests.sim.time_lapse import DAY, Inbox, add_senders, pass_time
from twisted_p2p import LAN, NotCaughtUp
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.fuzz import FuzzResult
from twisted_p2p.testing import MemoryNetwork

RATES = 8_000, 16_000, 64_000
PADDINGS = 0, 500, 2_000
OVERHEAD = 600
"""A generous estimate of the bytes that a sender costs beside its message: the list entry, request and signature."""
CUT_SECONDS, ALLOWANCE = 30, 90
"""The length of a cut, and the time that a return or a reconnection may take beside the download."""


def generate_plan(seed):
    """Return the plan for `seed`."""
    rng = random.Random(f"backlog {seed}")
    names = ["senders"] * rng.randint(1, 3) + ["cut"] * rng.choice((0, 0, 1))
    steps = tuple(FaultStep(number, name, rng.getrandbits(32)) for number, name in enumerate(names))
    return FaultPlan(seed, rng.randint(2, 4), LAN, (0.01, 0.1), 0.0, 0.0, steps)


def play(plan):
    """Run a plan, and check what the laptop has once it counts as caught up."""
    rng, network, inbox = random.Random(plan.seed), MemoryNetwork(seed=plan.seed), Inbox()
    servers = [network.node() for _ in range(plan.peers - 1)]
    laptop = inbox.start(network.node(start=False))
    network.settle()
    network.advance(30)
    network.result(laptop.stopService())
    count = size = 0
    for step in (step for step in plan.steps if step.what == "senders"):
        chance = random.Random(step.chance)
        batch, padding = chance.randint(100, 250), chance.choice(PADDINGS)
        for server in servers:
            add_senders(server, batch, count, padding)
        count, size = count + batch, size + batch * (padding + OVERHEAD)
        network.advance(61)
        pass_time(network, servers, chance.uniform(2, 6.5) * DAY)
    network.advance(61)
    rate = rng.choice(RATES)
    network.world.shape(network.world.peers[-1], rate)
    laptop, limit = inbox.start(network.restart(laptop, start=False)), ALLOWANCE + (len(servers) + 1) * size / rate
    for step in (step for step in plan.steps if step.what == "cut"):
        at = random.Random(step.chance).uniform(1, 1 + size / rate)
        network.world.callLater(at, network.partition, [laptop], servers)
        network.world.callLater(at + CUT_SECONDS, network.heal)
        limit += CUT_SECONDS + ALLOWANCE
    violations = [] if _catches_up(network, laptop, limit) else [f"backlog: not caught up after {limit:.0f} s"]
    if sorted(inbox.values) != [*range(count)] or inbox.gaps:
        violations.append(f"backlog: {len(inbox.values)} of {count} messages, and {len(inbox.gaps)} gaps")
    happened = Counter([f"{rate} bytes per second", *(step.what for step in plan.steps)])
    return FuzzResult(plan, violations, happened, network.world.events)


def _catches_up(network, node, limit):
    """Return whether `when_caught_up` succeeds within `limit` seconds, with a neighbour and without a skipped peer."""
    end = network.world.now + limit
    while (left := end - network.world.now) > 0:
        try:
            network.result(node.when_caught_up(timeout=left), left + 1)
        except NotCaughtUp:
            continue
        if node.peers and not node.catch_up_skipped:
            return True
        network.advance(1)
    return False


if __name__ == "__main__":
    sys.exit(run_seeds("tests.sim.backlog_fuzz", __doc__, generate_plan, play))
