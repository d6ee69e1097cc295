"""The command line of the fuzzers in this folder, which run one fault plan per seed."""

import argparse
import sys
from collections import Counter
from collections.abc import Callable, Sequence

import attrs

from tests import withheld
from twisted_p2p.core.links.compression import MIN_BYTES
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.fault_plan import FaultPlan, describe
from twisted_p2p.sim.scenario_runner import MAX_VIOLATIONS_SHOWN
from twisted_p2p.sim.world import World


def compress_requests(world: World) -> None:
    """Draw whether the peers of a new world compress, including their requests and direct messages."""
    world.compresses = fuzz.draw_compression(world.seed)
    if world.compresses:
        world.config = attrs.evolve(world.config, compression=2)


def request_padding(world: World) -> str:
    """Return the spaces that make a request long enough to be compressed, or "" if peers do not compress."""
    return " " * MIN_BYTES if world.compresses else ""


def run_seeds(
    module: str,
    description: str,
    generate_plan: Callable[[int], FaultPlan],
    play: Callable[[FaultPlan], fuzz.FuzzResult],
    argv: Sequence[str] | None = None,
) -> int:
    """Run the command line, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog=f"python -m {module}", description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=200, help="number of plans to run (default: 200)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--shrink", action="store_true", help="remove the steps that a violation does not need")
    options = parser.parse_args(argv)
    occurred, bad = Counter[str](), 0
    for seed in range(options.first, options.first + options.seeds):
        try:
            with withheld.forbidden():
                result = play(generate_plan(seed))
        except Exception:
            print(f"seed {seed} has raised an exception", flush=True)
            raise
        occurred.update({what: int(times > 0) for what, times in result.happened.items()})
        if result.violations:
            bad += 1
            if options.shrink:
                print(f"shrinking seed {seed}: {result.violations[0]}", flush=True)
                result = play(fuzz.shrink(result.plan, play))
            lines = [f"  VIOLATED {violation}" for violation in result.violations[:MAX_VIOLATIONS_SHOWN]]
            lines.append(f"  to reproduce: {parser.prog} --first {seed} --seeds 1 --shrink")
            print(f"seed {seed}", describe(result.plan), *lines, sep="\n", flush=True)
        if (seed - options.first) % 50 == 49:
            print(f"  seeds {options.first} to {seed}: {bad} violate the contract", file=sys.stderr)
    print(
        f"{options.seeds} seeds starting at {options.first}: {bad} violate the contract. Seeds per fault and outcome:"
    )
    for what, number in sorted(occurred.items()):
        print(f"  {number:6} {what}")
    return int(bool(bad))
