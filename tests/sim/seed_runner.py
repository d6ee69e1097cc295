"""The command line of the fuzzers in this folder, which run one fault plan per seed."""

import argparse
import os
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

import attrs

from tests import withheld
from tests.released import HERE, MINOR_RELEASES, SUPPORTED
from tests.sim import known_failures
from twisted_p2p.core.links.compression import MIN_BYTES
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.fault_plan import FaultPlan, describe
from twisted_p2p.sim.feeds import FEEDS_HELP, Feed, select_runs
from twisted_p2p.sim.scenario_runner import MAX_VIOLATIONS_SHOWN
from twisted_p2p.sim.world import World

RELEASES_VARIABLE, PEERS_VARIABLE = "P2P_FUZZ_RELEASES", "P2P_FUZZ_PEERS"


def recent_releases() -> list[Path]:
    """Return the releases from which a seed draws: the last two minor versions that are supported.

    Each release shifts that list, and with it the meaning of a seed. The command that reproduces a failure therefore
    replaces the list through the environment.
    """
    named = [HERE / name for name in os.environ.get(RELEASES_VARIABLE, "").split(",") if name]
    return named or [release for release in MINOR_RELEASES[-2:] if release in SUPPORTED]


def command_for(module: str, seed: int, releases: Sequence[str] = (), feed: Feed | None = None) -> str:
    """Return the command that plays one seed again, with the same releases."""
    variables = {RELEASES_VARIABLE: ",".join(releases), PEERS_VARIABLE: os.environ.get(PEERS_VARIABLE)}
    prefix = "".join(f"{name}={value} " for name, value in variables.items() if value)
    return f"{prefix}python -m {module} --first {seed} --seeds 1{' --feeds' if feed else ''}"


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
    *,
    add_feed: Callable[[FaultPlan, Feed], FaultPlan] | None = None,
    releases_of: Callable[[FaultPlan], Sequence[str]] = lambda plan: (),
) -> int:
    """Run the command line, and return the exit code.

    Args:
        add_feed: Returns the variant of a plan that has a feed.
        releases_of: Returns the value of `recent_releases` that a plan needs, if it draws from them.
    """
    parser = argparse.ArgumentParser(
        prog=f"python -m {module}", description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=200, help="number of plans to run (default: 200)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--shrink", action="store_true", help="remove the steps that a violation does not need")
    if add_feed is not None:
        parser.add_argument("--feeds", action="store_true", help=FEEDS_HELP)
    options = parser.parse_args(argv)
    occurred, bad = Counter[str](), 0
    runs = select_runs(options.first, options.seeds, vars(options).get("feeds", False))
    for number, (seed, feed) in enumerate((run for run in runs if add_feed or not run[1]), 1):
        plan = add_feed(generate_plan(seed), feed) if add_feed and feed else generate_plan(seed)
        command = command_for(module, seed, releases_of(plan), feed)
        try:
            with withheld.forbidden():
                result = play(plan)
        except Exception:
            print(f"seed {seed} has raised an exception. To reproduce: {command}", flush=True)
            raise
        occurred.update({what: int(times > 0) for what, times in result.happened.items()})
        if result.violations and not known_failures.report(module, result.violations, command, plan, play):
            bad += 1
            if options.shrink:
                print(f"shrinking seed {seed}: {result.violations[0]}", flush=True)
                result = play(fuzz.shrink(result.plan, play))
            lines = [f"  VIOLATED {violation}" for violation in result.violations[:MAX_VIOLATIONS_SHOWN]]
            lines.append(f"  to reproduce: {command} --shrink")
            print(f"seed {seed}", describe(result.plan), *lines, sep="\n", flush=True)
        if number % 50 == 0:
            print(
                f"  {number} plans of the seeds {options.first} to {seed}: {bad} violate the contract", file=sys.stderr
            )
    print(
        f"{options.seeds} seeds starting at {options.first}: {bad} violate the contract. Seeds per fault and outcome:"
    )
    for what, number in sorted(occurred.items()):
        print(f"  {number:6} {what}")
    return int(bool(bad))
