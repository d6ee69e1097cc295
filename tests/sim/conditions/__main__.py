"""Run broadcasts, catch-ups and file transfers under random conditions, with the checkout and the last pinned release.

Prints the geometric mean of the ratios of their times. Exits with 1 if the checkout is significantly slower, on average
or in one case, or if a case fails only with the checkout. See docs/development/conditions.md.
"""

import argparse
import gc
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from statistics import geometric_mean
from typing import Any

import attrs

from tests.released import SUPPORTED
from tests.sim.conditions import broadcasts, transfers
from tests.sim.conditions.comparison import compare
from tests.sim.conditions.environments import describe
from tests.sim.conditions.verdicts import MAX_SCORE, Finding, Verdict, objection, rank_score, ratios_of
from tests.sim.conditions.versions import CHECKOUT
from twisted_p2p.sim.world import GARBAGE_THRESHOLD

PROGRAM = "python -m tests.sim.conditions"
REFERENCES = [release.name for release in SUPPORTED]


@attrs.frozen
class CaseKind:
    """How the cases of one kind are drawn and played.

    Attributes:
        stride: The first network of a case has this multiple of its seed.
        share: The fraction of `--seeds` that it gets if all kinds run. Transfers cost more CPU time, and vary less.
    """

    draw: Callable[[int], Any]
    measure: Callable[[Any, int, str], float]
    stride: int = 1
    share: float = 1.0


KINDS = {
    "broadcasts": CaseKind(broadcasts.BroadcastCase.draw, broadcasts.measure, stride=5),
    "compressed": CaseKind(broadcasts.BroadcastCase.draw_compressed, broadcasts.measure, stride=5, share=0.2),
    "catch-ups": CaseKind(broadcasts.BroadcastCase.draw_catch_up, broadcasts.measure, stride=5, share=0.2),
    "transfers": CaseKind(transfers.TransferCase.draw, transfers.measure, share=0.4),
}


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog=PROGRAM, description=__doc__)
    add = parser.add_argument
    add(
        "kind",
        nargs="?",
        choices=KINDS,
        help="what to run (default: all, with fewer cases of the other kinds than broadcasts)",
    )
    add("--seeds", type=int, default=100, help="number of cases (default: 100)")
    add("--first", type=int, default=0, help="first seed (default: 0)")
    add("--networks", type=int, default=1, help="least number of networks for each case (default: 1)")
    add("--version", choices=REFERENCES, default=CHECKOUT, help="measure this release instead of the checkout")
    add("--against", choices=REFERENCES, default=REFERENCES[-1], help="the reference (default: %(default)s)")
    add("--verbose", action="store_true", help="also list the cases that are not worse")
    options = parser.parse_args(arguments)
    if min(options.seeds, options.networks) < 1:
        parser.error("--seeds and --networks must be at least 1.")
    return options


def run_case(options: argparse.Namespace, name: str, kind: CaseKind, seed: int) -> Finding:
    """Compare the versions in the case of a seed, and print the finding if it is of interest."""
    case = kind.draw(seed)
    context = f"  {describe(case)}\n  to replay: {replay_command(options, name, seed)}"
    measure = partial(kind.measure, case)
    try:
        finding = compare(measure, seed * kind.stride, options.version, options.against, options.networks)
    except Exception:
        print(f"{name} {seed} has raised an exception\n{context}", flush=True)
        raise
    if finding.verdict is not Verdict.NOT_WORSE or options.verbose or options.seeds == 1:
        print(f"{name} {seed} {finding.verdict.value}: {finding.detail}\n{context}", flush=True)
    return finding


def run_cases(options: argparse.Namespace, name: str, kind: CaseKind) -> bool:
    """Print the findings for the seeds and a summary, and return whether they pass."""
    count = options.seeds if options.kind else max(1, round(kind.share * options.seeds))
    findings = [run_case(options, name, kind, options.first + number) for number in range(count)]
    verdicts = [finding.verdict for finding in findings]
    counts = ", ".join(f"{verdicts.count(each)} {each.value}" for each in Verdict if each in verdicts)
    print(f"{name} against {options.against}, {count} seeds from {options.first}: {counts}.")
    if ratios := ratios_of(findings):
        print(
            f"  Geometric mean of the ratios: {geometric_mean(ratios):.3f} ({min(ratios):.2f} to {max(ratios):.2f}, "
            f"{ratios.count(1)} exactly 1). Rank score: {rank_score(ratios):.1f}, significant above {MAX_SCORE}."
        )
    reason = objection(findings)
    print(f"  Not passed: {reason}." if reason else "  Passed.", flush=True)
    return not reason


def replay_command(options: argparse.Namespace, name: str, seed: int) -> str:
    """Return the command that repeats one case."""
    words = [PROGRAM, name, f"--first {seed} --seeds 1"]
    if options.networks > 1:
        words.append(f"--networks {options.networks}")
    if options.version != CHECKOUT:
        words.append(f"--version {options.version}")
    return " ".join([*words, f"--against {options.against}"])


def main(arguments: Sequence[str] | None = None, kinds: Mapping[str, CaseKind] = KINDS) -> int:
    """Run the command line, and return the exit code."""
    options = parse(arguments)
    results = [run_cases(options, name, kind) for name, kind in kinds.items() if options.kind in (None, name)]
    return int(not all(results))


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    sys.exit(main())
