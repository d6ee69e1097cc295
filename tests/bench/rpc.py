"""Measure requests (RPC) through all three APIs, against nats-py with TLS, in about seven minutes.

    python -m tests.bench.rpc [--rounds 5] [--rows Node.ask:50 'AsyncNetwork.*' sustained] [--versions 1.4.0 .]
                              [--write docs:requests]

A caller and a responder are two processes with the default settings and data directories. The responder echoes a JSON
value of about 100 bytes. A row is API.METHOD:CONCURRENCY, and the concurrent requests come from Deferreds, tasks or
threads. The row `sustained` compares a long run of `AsyncNetwork.ask_any` from 50 tasks with a short one.
`NetworkSlots` is a `Network` whose handler has `concurrency=32`.

Each round starts new processes, whose short runs stay within the burst allowance of the rate limits. NATS, with a queue
group, and all versions take turns for each row. A ratio is the median of the rounds' ratios, with their range. CPU time
is that of both processes, and of the NATS server. Linux only.

A short run has 1,500 requests in a loop or 6,000 concurrent ones. The NATS clients also encode and decode the value.
"""

import argparse
import json
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.bench.broker import NOT_INSTALLED, Broker, is_nats_installed, nats_versions
from tests.bench.meters import enter_network_namespace, machine, process_seconds, revision
from tests.bench.peers.workers import Worker
from tests.bench.results.report import figure, ratio_with_range, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady
from tests.bench.versions import ROOT, checkout

NATS, SUSTAINED, SLOTS = "NATS", "sustained", "NetworkSlots"
CONCURRENT = 50
WARM_UP_REQUESTS = 200


class Case(NamedTuple):
    """One workload: `requests` calls of a method, of which `concurrency` are outstanding at a time."""

    api: str
    method: str
    concurrency: int
    requests: int


class Sample(NamedTuple):
    """The result of one run."""

    per_second: float
    cpu_us: float


ROWS = {
    f"{api}.{method}:{concurrency}": Case(api, method, concurrency, requests)
    for api in ("Node", "AsyncNetwork", "Network")
    for method in ("ask", "ask_any")
    for concurrency, requests in ((1, 1_500), (CONCURRENT, 6_000))
}
ROWS |= {f"{SLOTS}.ask_any:{each}": ROWS[f"Network.ask_any:{each}"]._replace(api=SLOTS) for each in (1, CONCURRENT)}
SHORT_RUN = ROWS[f"AsyncNetwork.ask_any:{CONCURRENT}"]
LONG_RUN = SHORT_RUN._replace(requests=60_000)

Samples = dict[tuple[Case, str], list[Sample]]
"""Each round's sample, by case and by version or NATS."""


class Pair:
    """A caller and a responder that are connected. `stack` stops them.

    Args:
        tree: The checkout from which the processes import twisted_p2p.
    """

    def __init__(self, stack: ExitStack, api: str, tree: str = "") -> None:
        self.api, self.pids = api, []
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        paths, address = [Path(folder, "responder"), Path(folder, "caller")], {"port": 0, "peer": ""}
        if api == NATS:
            broker = stack.enter_context(Broker(tls=True))
            paths, address["port"] = [broker.certificate] * 2, broker.port
            self.pids.append(broker.process.pid)
        prefix = ["env", f"PYTHONPATH={tree}", f"XDG_STATE_HOME={folder}"]
        for path in paths:
            self.caller = Worker(str(ROOT / "tests/bench/peers/rpc_peer.py"), api, path, prefix=prefix)
            stack.callback(self.caller.kill)
            self.pids.append(self.caller.process.pid)
            self.caller.send(**address)
            address = self.caller.receive("port")

    def measure(self, case: Case, scale: float) -> Sample:
        """Warm up, and then run the fraction `scale` of a case's requests."""
        method = "request" if self.api == NATS else case.method
        for requests in (WARM_UP_REQUESTS, case.requests):
            count = max(case.concurrency, round(requests * scale))
            before = sum(map(process_seconds, self.pids))
            self.caller.send(method=method, concurrency=case.concurrency, count=count)
            seconds = self.caller.receive("seconds")["seconds"]
        return Sample(count / seconds, (sum(map(process_seconds, self.pids)) - before) / count * 1e6)


def measure(cases: Sequence[Case], trees: dict[str, str], options: argparse.Namespace) -> Samples:
    """Run the cases on NATS and on each version, whose order is reversed in every other round."""
    samples: Samples = defaultdict(list)
    for number in range(options.rounds):
        with ExitStack() as stack:
            nats = Pair(stack, NATS)
            apis = dict.fromkeys(case.api for case in cases)
            pairs = {(api, version): Pair(stack, api, tree) for api in apis for version, tree in trees.items()}
            for case in cases:
                for system in [NATS, *trees][:: -1 if number % 2 else 1]:
                    sample = (nats if system == NATS else pairs[case.api, system]).measure(case, options.scale)
                    samples[case, system].append(sample)
                    row = {"round": number, "system": system, **case._asdict(), **sample._asdict()}
                    print(json.dumps(row), file=sys.stderr, flush=True)
    rates = {f"{system} {case}": [each.per_second for each in found] for (case, system), found in samples.items()}
    require_steady(options, rates)
    return samples


def ratio(samples: Sequence[Sample], baseline: Sequence[Sample]) -> str:
    """Return the median and the range of the rounds' ratios of two rates."""
    return ratio_with_range([each.per_second for each in samples], [each.per_second for each in baseline])


def cells(samples: Sequence[Sample], baseline: Sequence[Sample] = ()) -> list[str]:
    """Return the median rate, its ratio to the baseline, and the median CPU time."""
    if not samples:
        return ["–"] * 3
    rate, cpu = (figure(median(values)) for values in zip(*samples, strict=True))
    return [rate, ratio(samples, baseline) if baseline else "1", cpu]


def label(case: Case, version: str) -> str:
    """Return the title of a table's line."""
    call = f"`Network.{case.method}`, `concurrency=32`" if case.api == SLOTS else f"`{case.api}.{case.method}`"
    return call + ("" if version == "." else f", {version}")


def short_table(samples: Samples, versions: Sequence[str]) -> Iterator[list[str]]:
    """Yield the heading, a line for all runs of NATS, and a line for each method and version."""
    yield ["call", "in a loop: per second", "ratio", "CPU µs", f"{CONCURRENT} at once: per second", "ratio", "CPU µs"]
    nats: dict[int, list[Sample]] = {1: [], CONCURRENT: []}
    lines: dict[str, list[str]] = defaultdict(list)
    for case in ROWS.values():
        baseline = samples.get((case, NATS), [])
        nats[case.concurrency] += baseline
        for version in versions:
            lines[label(case, version)] += cells(samples.get((case, version), []), baseline)
    yield ["nats-py", *cells(nats[1]), *cells(nats[CONCURRENT])]
    yield from ([title, *line] for title, line in lines.items() if set(line) != {"–"})


def sustained_table(samples: Samples, versions: Sequence[str], scale: float) -> Iterator[list[str]]:
    """Yield the heading, and each system's long run."""
    calls = f"{round(LONG_RUN.requests * scale):,} calls, {CONCURRENT} at once"
    yield [calls, "per second", "ratio", "CPU µs", "relative to its short run"]
    for system in (NATS, *versions):
        long = samples[LONG_RUN, system]
        title, baseline = ("nats-py", []) if system == NATS else (label(LONG_RUN, system), samples[LONG_RUN, NATS])
        yield [title, *cells(long, baseline), ratio(long, samples[SHORT_RUN, system])]


def markdown(table: Iterable[list[str]]) -> str:
    """Format a heading and its lines."""
    head, *lines = (f"| {' | '.join(line)} |" for line in table)
    return "\n".join([head, "|---" * (head.count("|") - 1) + "|", *lines])


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line, expand the patterns in `rows`, and check that the benchmark can run."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.rpc", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", nargs="+", default=["*"], help="names or shell patterns (default: all)")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--versions", nargs="+", default=["."], help="releases, checkouts or commits")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the number of requests in each run")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the tables between the markers in a page or folder")
    options = parse_with_spread_limit(parser, arguments)
    names = [*ROWS, SUSTAINED]
    for pattern in options.rows:
        if not any(fnmatchcase(name, pattern) for name in names):
            parser.error(f"No row matches {pattern}. The rows are: {', '.join(names)}.")
    options.rows = [name for name in names if any(fnmatchcase(name, pattern) for pattern in options.rows)]
    if options.rounds < 1:
        parser.error("The benchmark needs at least one round.")
    if not is_nats_installed():
        parser.error(NOT_INSTALLED)
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print or write the tables."""
    options = parse(arguments)
    enter_network_namespace()
    parts = []
    measured = revision(ROOT)
    with tempfile.TemporaryDirectory() as folder:
        trees = {version: checkout(version, Path(folder, str(n))) for n, version in enumerate(options.versions)}
        if cases := [ROWS[name] for name in options.rows if name != SUSTAINED]:
            parts.append(markdown(short_table(measure(cases, trees, options), [*trees])))
        if SUSTAINED in options.rows:
            samples = measure([SHORT_RUN, LONG_RUN], trees, options)
            parts.append(markdown(sustained_table(samples, [*trees], options.scale)))
    rounds = f"{options.rounds} rounds" if options.rounds > 1 else "1 round"
    text, run = "\n\n".join(parts), f"{rounds}, {measured}, {machine()}. {nats_versions()}."
    print(f"{text}\n\n{run}")
    if options.write:
        write(options.write, text, run)


if __name__ == "__main__":
    main()
