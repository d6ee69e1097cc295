"""Run broadcasts and file transfers under random conditions, and list each case that is worse than its reference.

broadcasts  The reference is the best of the pinned releases. A case is worse above 1.3 times its time plus 0.1 s, and
            far worse above twice its time plus 0.1 s. At most 1 % of the cases may be worse, and none far worse.
transfers   The reference is the bound of the lines. A case is worse above twice the bound plus 4 s and 20 round trips.
            At most 5 % of the cases may be worse.

Exits with 1 if a limit is exceeded, or if a case fails: its result is wrong, or it does not finish.
"""

from __future__ import annotations

import argparse
import gc
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from tests.released import RELEASES, version_of
from tests.sim.conditions import broadcasts, comparison, transfers
from tests.sim.conditions.environments import describe
from tests.sim.conditions.verdicts import Finding, Verdict, passes
from tests.sim.conditions.versions import CHECKOUT
from twisted_p2p.sim.world import GARBAGE_THRESHOLD

PROGRAM = "python -m tests.sim.conditions"
KINDS = ("broadcasts", "transfers")
REFERENCES = [release.name for release in RELEASES if version_of(release) >= (1, 5)]


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog=PROGRAM, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("kind", nargs="?", choices=KINDS, help="what to run (default: both)")
    parser.add_argument("--seeds", type=int, default=100, help="number of cases of each kind (default: 100)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--verbose", action="store_true", help="also list the cases that are level or better")
    group = parser.add_argument_group("broadcasts")
    group.add_argument(
        "--version", choices=REFERENCES, default=CHECKOUT, help="measure this release instead of the checkout"
    )
    group.add_argument(
        "--against", nargs="+", choices=REFERENCES, default=REFERENCES, help="the releases to beat (default: all)"
    )
    group.add_argument("--cache", type=Path, metavar="FOLDER", help="keep the times of releases here, for later runs")
    options = parser.parse_args(arguments)
    if options.seeds < 1:
        parser.error("--seeds must be at least 1.")
    if options.version != CHECKOUT and options.kind != "broadcasts":
        parser.error("--version needs the argument 'broadcasts', because transfers run only in the checkout.")
    return options


def run_cases(
    options: argparse.Namespace,
    kind: str,
    draw: Callable[[int], Any],
    compare: Callable[[Any, int], Finding],
    percent_worse: int,
) -> bool:
    """Print the findings for the seeds and a summary, and return whether they pass."""
    verdicts = []
    for seed in range(options.first, options.first + options.seeds):
        case = draw(seed)
        replay = f"  to replay: {replay_command(options, kind, seed)}"
        try:
            finding = compare(case, seed)
        except Exception:
            print(f"{kind} {seed} has raised an exception\n  {describe(case)}\n{replay}", flush=True)
            raise
        verdicts.append(finding.verdict)
        if finding.verdict.is_bad or options.verbose or options.seeds == 1:
            print(f"{kind} {seed} {finding.verdict.value}: {finding.detail}\n  {describe(case)}", flush=True)
        if finding.verdict.is_bad:
            print(replay, flush=True)
    has_passed = passes(verdicts, percent_worse)
    counts = ", ".join(f"{verdicts.count(each)} {each.value}" for each in Verdict if each in verdicts)
    print(f"{kind}, {options.seeds} seeds from {options.first}: {counts}. {'Passed' if has_passed else 'Not passed'}.")
    return has_passed


def replay_command(options: argparse.Namespace, kind: str, seed: int) -> str:
    """Return the command that repeats one case."""
    words = [PROGRAM, kind, f"--first {seed} --seeds 1"]
    if options.version != CHECKOUT:
        words += ["--version", options.version]
    if kind == "broadcasts" and options.against != REFERENCES:
        words += ["--against", *options.against]
    return " ".join(words)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line, and return the exit code."""
    options = parse(arguments)
    measure = comparison.with_cache(options.cache) if options.cache else broadcasts.measure
    compare = partial(comparison.compare, version=options.version, releases=options.against, measure=measure)
    kinds = {
        "broadcasts": (broadcasts.BroadcastCase.draw, compare, comparison.PERCENT_WORSE),
        "transfers": (transfers.TransferCase.draw, transfers.compare, transfers.PERCENT_WORSE),
    }
    results = [run_cases(options, kind, *kinds[kind]) for kind in KINDS if options.kind in (None, kind)]
    return int(not all(results))


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    sys.exit(main())
