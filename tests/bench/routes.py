"""Measure what routes cost in duplicates, and how quickly they recover from silent failures, in the simulator.

    python -m tests.bench.routes [--tables duplicates unplugging] [--networks 2]

All links have a delay of 10 ms. The results depend only on the code, not on the machine or its load.
"""

import argparse
import gc
import sys
from collections.abc import Callable, Sequence
from statistics import mean

from tests.sim.hops import HOP, Delays, duplicates_per_delivery, form_tree
from twisted_p2p.sim.scenario_helpers import build
from twisted_p2p.sim.world import GARBAGE_THRESHOLD, World

SENDERS = {
    "first message": (1, 0.0),
    "first burst of 100": (100, 0.0),
    "first 100, 1 ms apart": (100, 0.001),
    "first 15, 1 ms apart": (15, 0.001),
    "130 messages, one per second": (130, 1.0),
    "rare: 5 messages, one in 2 minutes": (5, 120.0),
}
"""The number of bundles of a new sender, and the seconds between them."""


def network(peers: int, seed: int) -> World:
    """Return a network whose first peer has shaped the shared tree."""
    world = World(seed)
    form_tree(world, build(world, peers)[0])
    world.latency = (0.99 * HOP, 1.01 * HOP)
    return world


def duplicates(peers: int, networks: int) -> list[str]:
    """Return the duplicates per delivery for each of `SENDERS`."""
    found = []
    for seed in range(networks):
        world = network(peers, seed)
        senders = world.rng.sample(world.peers[1:], len(SENDERS))
        found.append(
            [
                duplicates_per_delivery(world, sender, *load)
                for sender, load in zip(senders, SENDERS.values(), strict=True)
            ]
        )
    return [f"{mean(column):.2f}" for column in zip(*found, strict=True)]


def unplugging(peers: int, networks: int) -> list[str]:
    """Unplug a tenth of the peers while six others broadcast twice per second. Return the delays to the last peer."""
    last = []
    for seed in range(networks):
        world = network(peers, seed)
        shuffled = world.rng.sample(world.peers, peers)
        senders, victims = shuffled[:6], shuffled[-max(1, peers // 10) :]
        Delays(world).talk(senders, 4)
        for victim in victims:
            world.unplug(victim)
        delays = Delays(world, [peer for peer in world.peers if peer not in victims])
        delays.talk(senders, 10)
        world.run(3)
        last += delays.to_last()
    return [f"{mean(last):.2f}", f"{max(last):.2f}"]


TABLES: dict[str, tuple[list[str], list[int], Callable[[int, int], list[str]]]] = {
    "duplicates": ([*SENDERS], [8, 32], duplicates),
    "unplugging": (["to the last peer: mean, s", "worst, s"], [100], unplugging),
}
"""The column titles, the default network sizes and the measurement of each table, by the name of its markers."""


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.routes", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--tables", nargs="+", choices=TABLES, default=[*TABLES], help="the tables to measure")
    parser.add_argument("--peers", type=int, nargs="+", help="network sizes [default: 8 32, and 100 for unplugging]")
    parser.add_argument("--networks", type=int, default=2, help="networks of each size")
    options = parser.parse_args(arguments)
    if options.networks < 1 or min(options.peers or [8]) < 8:
        parser.error("The benchmark needs at least one network and eight peers.")
    gc.set_threshold(GARBAGE_THRESHOLD)
    for name in options.tables:
        titles, sizes, measure = TABLES[name]
        rows = [["peers", *titles], ["---"] * (len(titles) + 1)]
        for peers in options.peers or sizes:
            rows.append([f"{peers:,}", *measure(peers, options.networks)])
            print(*rows[-1], file=sys.stderr, flush=True)
        table = "\n".join(f"| {' | '.join(row)} |" for row in rows)
        text = f"{table}\n\nSimulated networks of each size: {options.networks}."
        print(f"**{name}**\n\n{text}\n")


if __name__ == "__main__":
    main()
