"""Run the workload of Fly.io's broadcast challenge 3d in the simulator.

    python -m tests.bench.challenge [--networks 5] [--seconds 20] [--write docs:challenge]

25 peers, 100 ms apart, broadcast 50 messages per second between them, each from a random peer. The challenge
(https://fly.io/dist-sys/3d/) allows 30 messages per operation, and half of its operations are reads, which a peer
answers locally. That makes 60 per broadcast. The results depend only on the code, not on the machine or its load.
"""

import argparse
import gc
from collections.abc import Sequence
from statistics import mean, median

import attrs

from tests.bench.meters import revision
from tests.bench.results.report import write
from tests.sim.hops import Delays
from twisted_p2p.core.config import LAN, WAN, Config
from twisted_p2p.sim.scenario_helpers import build
from twisted_p2p.sim.world import GARBAGE_THRESHOLD, World

PEERS, LATENCY, RATE = 25, 0.1, 50
IDLE_SECONDS = 10
"""The time between the last join and the first broadcast."""
DRAIN_SECONDS = 2
"""The time after the last broadcast in which frames still count."""

HEAD = "| | frames per broadcast | delay to the last peer: median | maximum |\n" + "| --- " * 4 + "|"
LIMITS = "| the challenge's limits | 60 | 400 ms | 600 ms |"


@attrs.frozen
class Result:
    """The frames that all peers have sent, of any kind, and each broadcast's seconds until the last peer had it."""

    frames: int
    delays: list[float]


def measure(config: Config, seed: int, seconds: float) -> Result:
    """Run the workload on a new network."""
    world = World(seed, config)
    world.latency = LATENCY, LATENCY
    members = build(world, PEERS)
    world.run(IDLE_SECONDS)
    delays, before = Delays(world), sum(peer.traffic.lines_out for peer in members)
    for _ in range(round(seconds * RATE)):
        delays.say(world.rng.choice(members))
        world.run(1 / RATE)
    world.run(DRAIN_SECONDS)
    return Result(sum(peer.traffic.lines_out for peer in members) - before, delays.to_last())


def row(name: str, results: Sequence[Result]) -> str:
    """Return the table's row for the networks of one profile."""
    delays = [1000 * delay for result in results for delay in result.delays]
    frames = mean(result.frames / len(result.delays) for result in results)
    return f"| {name} | {frames:.0f} | {median(delays):,.0f} ms | {max(delays):,.0f} ms |"


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.challenge",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--networks", type=int, default=5, help="networks for each profile")
    parser.add_argument("--seconds", type=float, default=20, help="virtual seconds of broadcasts")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options = parser.parse_args(arguments)
    if options.networks < 1 or options.seconds * RATE < 1:
        parser.error("The benchmark needs at least one network and one broadcast.")
    gc.set_threshold(GARBAGE_THRESHOLD)
    rows = [
        row(name, [measure(config, seed, options.seconds) for seed in range(options.networks)])
        for name, config in (("the default profile", LAN), ("the WAN profile", WAN))
    ]
    text = "\n".join([HEAD, LIMITS, *rows])
    run = f"{options.networks} simulated networks for each profile, {revision()}."
    print(f"{text}\n\n{run}")
    if options.write:
        write(options.write, text, run)


if __name__ == "__main__":
    main()
