"""Count the hops from a sender to the last peer, averaged over all senders, in the simulator.

    python -m tests.bench.hops [--peers 8 10 32 100] [--networks 2] [--write docs:hops]

The tree of each network forms under random delays. Every peer then broadcasts one message, with the same delay on all
links. The results depend only on the code, not on the machine or its load.
"""

import argparse
import gc
import sys
from collections.abc import Sequence
from statistics import mean

from tests.bench.meters import revision
from tests.bench.results.report import write
from tests.sim.hops import count_hops, form_tree
from twisted_p2p.sim.scenario_helpers import build
from twisted_p2p.sim.world import GARBAGE_THRESHOLD, World

HEAD = "| peers | to the last peer: mean | best sender | worst sender | to any peer: mean |\n" + "| --- " * 5 + "|"


def measure(peers: int, networks: int) -> str:
    """Return the table's row for networks of this size."""
    last, every = list[int](), list[int]()
    for seed in range(networks):
        world = World(seed)
        members = build(world, peers)
        form_tree(world, world.rng.choice(members))
        for sender in members:
            hops = count_hops(world, sender).values()
            last.append(max(hops))
            every += hops
    return f"| {peers:,} | {mean(last):.1f} | {min(last)} | {max(last)} | {mean(every):.1f} |"


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.hops", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--peers", type=int, nargs="+", default=[8, 10, 32, 100])
    parser.add_argument("--networks", type=int, default=2, help="networks of each size")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options = parser.parse_args(arguments)
    if options.networks < 1 or min(options.peers) < 2:
        parser.error("The benchmark needs at least one network and two peers.")
    gc.set_threshold(GARBAGE_THRESHOLD)
    rows = []
    for peers in options.peers:
        rows.append(measure(peers, options.networks))
        print(rows[-1], file=sys.stderr, flush=True)
    text = "\n".join([HEAD, *rows])
    run = f"{options.networks} simulated networks of each size, {revision()}."
    print(f"{text}\n\n{run}")
    if options.write:
        write(options.write, text, run)


if __name__ == "__main__":
    main()
