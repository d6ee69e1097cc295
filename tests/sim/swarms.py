"""Distributes files and folders between real nodes on simulated lines, and prints the medians for each case.

Times are virtual seconds. `copies` is what the publisher has uploaded, and `surplus` is what the receivers have
downloaded beyond one copy each. Both count all traffic, without packet headers.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs
from twisted.python.failure import Failure

from tests.sim.piece_hosts import PieceHost, PieceWorld
from tests.sim.swarm_cases import (
    CASES,
    KBIT,
    LATE_HOLDER_DELAY,
    Case,
    Line,
    differing_files,
    have_every_block,
    random_contents,
    write_files,
)

JOIN_TIME = 5.0
"""Seconds for which the network runs before the holders share, and again before the receivers fetch."""
POLL_INTERVAL = 0.25
SIMULATED = [name for name, case in CASES.items() if not case.loss]
"""The simulator does not model how packet loss shrinks the window of TCP."""


@attrs.frozen
class Outcome:
    """The result of one run. `times` has the seconds that each receiver took, if it succeeded."""

    times: list[float]
    copies: float
    surplus: float
    errors: list[str]


def make_world(seed: int, rtt: float) -> PieceWorld:
    """Return a world with little jitter around a round-trip time."""
    return PieceWorld(seed, latency=(0.49 * rtt, 0.51 * rtt))


def shape(world: Any, host: PieceHost, line: Line) -> None:
    """Give a host an access line."""
    world.shape(host, line.up * KBIT, line.down * KBIT)
    world.lines[host].up.queue = world.lines[host].down.queue = line.queue


def wait_for(world: PieceWorld, deferred: Any) -> Any:
    """Run until a Deferred has fired, and return its result."""
    results: list[Any] = []
    deferred.addBoth(results.append)
    assert world.run_until(lambda: results, 60), "no result"
    if isinstance(results[0], Failure):
        results[0].raiseException()
    return results[0]


def stop_all(world: Any) -> None:
    """Stop the nodes, so that they close their files."""
    for host in world.running:
        host.node.stopService()
    world.run_until(lambda: not world.running, 30)


def play(case: Case, seed: int = 0) -> Outcome:
    """Run a case until all fetches have ended, or far too much time has passed."""
    with tempfile.TemporaryDirectory(prefix="p2p-swarm-") as root:
        world = make_world(seed, case.rtt)
        try:
            return _distribute(case, world, Path(root))
        finally:
            stop_all(world)


def _distribute(case: Case, world: Any, root: Path) -> Outcome:
    hosts, contents = [world.launch() for _ in case.holders + case.receivers], random_contents(case.files)
    holders, receivers = hosts[: len(case.holders)], hosts[len(case.holders) :]
    paths = {host: root / host.name / "share" / case.single_file for host in hosts}
    for host, line in zip(hosts, case.holders + case.receivers, strict=True):
        shape(world, host, line)
        write_files(root / host.name / "share", contents if host in holders else {})
    if case.is_last_isolated:
        world.partition(hosts[-1:], hosts[1:-1])
    world.run(JOIN_TIME)
    descriptors = [wait_for(world, host.node.share(paths[host])) for host in holders]
    world.run(JOIN_TIME)

    for line in world.lines.values():
        line.up.payload = line.down.payload = 0
    if case.is_last_holder_late:
        world.unplug(holders[-1])
        world.callLater(LATE_HOLDER_DELAY, world.plug, holders[-1])
    began, ends = world.now, dict[PieceHost, tuple[float, Any]]()
    for host in receivers:
        fetch = host.node.fetch(descriptors[0], paths[host])
        fetch.addBoth(lambda result, host=host: ends.update({host: (world.now - began, result)}))
    while len(ends) < len(receivers) and world.now < began + 120 + 8 * case.bound:
        world.run(POLL_INTERVAL)
        if case.publisher_leaves and have_every_block(contents[case.single_file], map(paths.get, receivers)):
            world.unplug(holders[0])

    times, errors = [], []
    for host in receivers:
        took, result = ends.get(host, (world.now - began, Failure(TimeoutError("unfinished"))))
        if isinstance(result, Failure):
            errors.append(f"{host.name} after {took:.0f} s: {result.value!r}")
        elif wrong := differing_files(root / host.name / "share", contents):
            errors.append(f"{host.name} has wrong or missing files: {wrong[:3]}")
        else:
            times.append(took)
    downloaded = statistics.mean(world.lines[host].down.payload for host in receivers)
    return Outcome(times, world.lines[holders[0]].up.payload / case.size, downloaded / case.size - 1, errors)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim.swarms", description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"{', '.join(SIMULATED)} (default: all)")
    parser.add_argument("--seeds", type=int, default=1, help="number of runs per case (default: 1)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the size of each file (default: 1)")
    options = parser.parse_args(argv)
    if unknown := [name for name in options.cases if name not in SIMULATED]:
        parser.error(f"unknown cases: {', '.join(unknown)}")
    print(f"{'case':18}  bound  first   last   (range)    /bound copies surplus  CPU s")
    has_failed = False
    for name in options.cases or SIMULATED:
        case, began = CASES[name].scaled(options.scale), time.process_time()
        outcomes = {seed: play(case, seed) for seed in range(options.first, options.first + options.seeds)}
        print(f"{name:18} {_summary(case, [*outcomes.values()])} {time.process_time() - began:6.1f}", flush=True)
        for seed, outcome in outcomes.items():
            for error in outcome.errors:
                has_failed = True
                print(f"  seed {seed}: {error}", flush=True)
    return int(has_failed)


def _summary(case: Case, outcomes: list[Outcome]) -> str:
    never = float("inf")
    first = statistics.median(min(each.times, default=never) for each in outcomes)
    lasts = [never if each.errors else max(each.times) for each in outcomes]
    last, spread = statistics.median(lasts), f"({min(lasts):.0f}-{max(lasts):.0f})"
    copies, surplus = (statistics.median(getattr(each, name) for each in outcomes) for name in ("copies", "surplus"))
    times = f"{case.bound:6.1f} {first:6.1f} {last:6.1f}   {spread:10}"
    return f"{times} {last / case.bound:6.2f} {copies:6.2f} {surplus:7.1%}"


if __name__ == "__main__":
    sys.exit(main())
