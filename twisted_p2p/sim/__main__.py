"""Simulate network faults and check the delivery contract.

    python -m twisted_p2p.sim list
    python -m twisted_p2p.sim run halves-partitioned --peers 50 --seed 7
    python -m twisted_p2p.sim run attacks --peers 10
    python -m twisted_p2p.sim fuzz --seeds 2000
    python -m twisted_p2p.sim paper --peers 10000 --json figures.json
    python -m twisted_p2p.sim eclipse --peers 50 --keys 1000

`run` runs a scenario. `fuzz` injects random faults, with one plan per seed, and shrinks and prints any plan that
violates the contract. `paper` reproduces the experiments of the papers on which the protocol is based. `eclipse` runs
an eclipse attack with many keys in a few address ranges. Standard output depends only on the arguments.

The commands exit with 1 if the contract is violated. `fuzz` also exits with 1 if a fault or an expected outcome never
occurred, `paper` if a result misses its target, and `eclipse` if an honest peer was isolated.
"""

import argparse
import gc
import importlib
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import attrs

from twisted_p2p.core.config import LAN
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.attacks import ATTACKS
from twisted_p2p.sim.eclipse import eclipse
from twisted_p2p.sim.fault_plan import describe
from twisted_p2p.sim.faults import FAULTS
from twisted_p2p.sim.feeds import FEEDS_HELP, select_runs
from twisted_p2p.sim.paper import runner as papers
from twisted_p2p.sim.paper.plots import NoMatplotlib, draw
from twisted_p2p.sim.scenario_runner import MAX_VIOLATIONS_SHOWN, play, report
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.world import GARBAGE_THRESHOLD

importlib.import_module("twisted_p2p.sim.nat_scenarios")  # registers its scenarios, which a lazy import would not do


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m twisted_p2p.sim", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("list", help="print the names of the scenarios")
    run = commands.add_parser("run", help="run one scenario, all attacks (`attacks`), or all other scenarios (`all`)")
    run.add_argument(
        "name", choices=[*SCENARIOS, "all", "attacks"], metavar="NAME", help="a name from `list`, `all` or `attacks`"
    )
    run.add_argument("--peers", type=int, default=20, help="initial number of peers (at least 4; default: 20)")
    run.add_argument("--seed", type=int, default=0, help="random seed (default: 0)")
    run.add_argument("--seeds", type=int, default=1, help="number of seeds to run, starting at --seed (default: 1)")
    run.add_argument("--at-home", type=float, default=0.0, help="fraction of peers behind NAT, 0 to 1 (default: 0)")
    fuzzing = commands.add_parser("fuzz", help="inject random faults")
    fuzzing.add_argument("--seeds", type=int, default=200, help="number of plans to run (default: 200)")
    fuzzing.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    fuzzing.add_argument(
        "--peers", type=int, default=fuzz.PEERS, help="initial number of peers (at least 4; default: %(default)s)"
    )
    fuzzing.add_argument("--feeds", action="store_true", help=FEEDS_HELP)
    paper = commands.add_parser("paper", help="reproduce the experiments of the papers")
    paper.add_argument(
        "--peers",
        type=int,
        default=1_000,
        help=f"number of peers (at least {papers.MIN_PEERS}; default: 1000; the papers use 10000)",
    )
    paper.add_argument("--seed", type=int, default=0, help="random seed (default: 0)")
    paper.add_argument("--cycles", type=int, default=50, help="stabilisation cycles (default: 50, as in the papers)")
    paper.add_argument("--only", choices=papers.PARTS, action="append", help="run only this part; may be repeated")
    paper.add_argument("--json", type=Path, metavar="FILE", help="also write the tables to this file as JSON")
    paper.add_argument("--plots", type=Path, metavar="FOLDER", help="write plots to this folder (needs matplotlib)")
    attack = commands.add_parser("eclipse", help="run an eclipse attack with many keys")
    attack.add_argument(
        "--peers", type=int, default=50, help="number of honest peers, each in its own address range (default: 50)"
    )
    attack.add_argument("--keys", type=int, default=1_000, help="number of attacker keys (default: 1000)")
    attack.add_argument(
        "--ranges", type=int, default=1, help="number of attacker /24 ranges, all in one /16 (default: 1)"
    )
    attack.add_argument(
        "--seconds", type=int, default=60, help="duration in virtual seconds (at least 25; default: 60)"
    )
    attack.add_argument(
        "--max-peers", type=int, default=LAN.max_peers, help="maximum directory entries per peer (default: %(default)s)"
    )
    attack.add_argument("--seed", type=int, default=0, help="random seed (default: 0)")
    options = parser.parse_args(argv)
    if options.command == "list":
        print("\n".join(SCENARIOS))
        return 0
    if options.command == "paper":
        if options.peers < papers.MIN_PEERS or options.cycles < 1:
            parser.error(f"--peers must be at least {papers.MIN_PEERS}, and --cycles at least 1")
        return _paper(options)
    if options.peers < 4:
        parser.error("--peers must be at least 4, so that the network can be partitioned")
    if options.command == "eclipse":
        return _eclipse(options)
    if options.command == "fuzz":
        return _fuzz(options.first, options.seeds, options.peers, options.feeds)
    kinds = {"all": [name for name in SCENARIOS if name not in ATTACKS], "attacks": ATTACKS}
    names = kinds.get(options.name, [options.name])
    return max(_run(name, options.peers, options.seed, options.seeds, options.at_home) for name in names)


def _run(name: str, peers: int, first: int, seeds: int, at_home: float) -> int:
    code = 0
    for seed in range(first, first + seeds):
        begin = time.perf_counter()
        outcome = play(name, peers, seed, at_home)
        took = time.perf_counter() - begin
        print(report(name, peers, seed, outcome), flush=True)
        print(f"  {took:.1f} s of real time, {outcome.world.events / took:,.0f} events a second", file=sys.stderr)
        code = max(code, bool(outcome.violations))
    return code


def _fuzz(first: int, seeds: int, peers: int, only_feeds: bool) -> int:
    occurred: Counter[str] = Counter(dict.fromkeys(() if only_feeds else (*FAULTS, *fuzz.OUTCOMES), 0))
    bad, events, begin = 0, 0, time.perf_counter()
    for number, (seed, feed) in enumerate(select_runs(first, seeds, only_feeds), 1):
        plan = fuzz.generate_plan(seed, peers)
        result = fuzz.play(plan if feed is None else fuzz.add_feed(plan, feed))
        occurred.update({what: 1 for what, times in result.happened.items() if times})
        events += result.events
        if result.violations:
            bad += 1
            print(f"seed {seed}", *_format_violations(result), "  shrinking the plan...", sep="\n", flush=True)
            print(_format_failure(seed, peers, result), flush=True)
        if number % 50 == 0:
            took = time.perf_counter() - begin
            print(f"  {number} plans up to seed {seed}, {events / took:,.0f} events a second", file=sys.stderr)
    print(f"{seeds} seeds starting at {first}, {peers} peers: {bad} violate the contract. Seeds per fault and outcome:")
    for what, number in occurred.items():
        print(f"  {number:6} {what}")
    missing = [what for what, number in occurred.items() if not number]
    if missing:
        print(f"  did not occur: {', '.join(missing)}")
    return int(bool(bad or missing))


def _eclipse(options: argparse.Namespace) -> int:
    begin, config = time.perf_counter(), attrs.evolve(LAN, max_peers=options.max_peers)
    result = eclipse(options.peers, options.keys, options.ranges, options.seed, options.seconds, config)
    print(result.text())
    print(f"  {time.perf_counter() - begin:.1f} s of real time", file=sys.stderr)
    return int(not result.is_withstood)


def _paper(options: argparse.Namespace) -> int:
    begin = time.perf_counter()

    def progress(what: str) -> None:
        print(f"  {time.perf_counter() - begin:6.0f} s  {what}", file=sys.stderr, flush=True)

    tables = papers.run(options.peers, options.seed, options.cycles, progress, options.only or papers.PARTS)
    print("\n\n".join(table.text() for table in tables))
    found = papers.verdicts(tables)
    print("\n" + ("\n".join(f"NOT REACHED {what}" for what in found) or "All results meet their targets."))
    try:
        if options.json is not None:
            options.json.write_text(papers.as_json(tables) + "\n", encoding="utf-8")
        if options.plots is not None:
            for path in draw(tables, options.plots):
                progress(f"wrote {path}")
    except NoMatplotlib as error:
        print(error.__doc__, file=sys.stderr)
        return 1
    except OSError as error:
        print(f"Cannot write {error.filename}: {error.strerror}.", file=sys.stderr)
        return 1
    return int(bool(found))


def _format_violations(result: fuzz.FuzzResult) -> list[str]:
    return [f"  VIOLATED {violation}" for violation in result.violations[:MAX_VIOLATIONS_SHOWN]]


def _format_failure(seed: int, peers: int, result: fuzz.FuzzResult) -> str:
    short = fuzz.play(fuzz.shrink(result.plan))
    lines = ["  minimal plan:", describe(short.plan), *_format_violations(short)]
    options = f"--first {seed} --seeds 1 --peers {peers}{' --feeds' if result.plan.feed else ''}"
    lines += [f"  to reproduce: python -m twisted_p2p.sim fuzz {options}"]
    return "\n".join(lines)


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    try:
        sys.exit(main())
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(141)
