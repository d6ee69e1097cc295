"""Measure broadcasts on limited lines, beside NATS with TLS and JetStream, in at most seven minutes.

    python -m tests.bench.lines [--parts load burst backlog] [--systems ours nats-limited nats-unlimited]
                                [--rounds 3 --write docs] [--plot docs/development/lines.svg]

load      8 peers at 2 Mbit/s all send, at a load that rises in steps to twice the capacity of the lines.
burst     6 peers at 1 Mbit/s all send at 40 % of the capacity, except for 15 seconds at 150 %.
backlog   One of 8 peers returns on a line of 1 Mbit/s, with three unsent messages of 200 kB.

Compression is off, and every process has an emulated host of its own. The lines are the bottleneck, so several
networks run side by side. If the reported CPU use is near 100 %, repeat the run with `--jobs 1`, which takes longer.
Exits with 1 if twisted_p2p delivers a message twice or out of order. Needs Linux and root.
"""

import argparse
import json
import math
import sys
import tempfile
import time
from bisect import bisect
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median

import attrs

from tests.bench.broker import NOT_INSTALLED, is_nats_installed, nats_versions
from tests.bench.meters import enter_network_namespace, machine, machine_seconds, revision
from tests.bench.network import Network
from tests.bench.peers.workers import due_times
from tests.bench.results.report import Row, figure, in_order, ratio_with_range, rounds_of, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of
from tests.bench.systems import System
from tests.bench.versions import checkout
from tests.live import netlab

ROOT = Path(__file__).resolve().parents[2]
OURS, NATS_LIMITED, NATS_UNLIMITED = "ours", "nats-limited", "nats-unlimited"
LABELS = {OURS: "twisted_p2p", NATS_LIMITED: "NATS, server on the same line", NATS_UNLIMITED: "NATS, server unlimited"}
MBIT = 125_000
"""1 Mbit/s in bytes per second."""
DELAY = 0.02
"""The one-way delay between any two hosts, in seconds."""
SIZE, ENVELOPE = 4_000, 500
"""The bytes of a payload, and the allowance for its id, signature and headers."""
POLL_INTERVAL = 0.5

LOADS = (0.0625, 0.125, 0.25, 0.5, 0.75, 1.0, 1.5, 2.0)
"""Fractions of the capacity. A limited server with 8 clients has a capacity of 0.125."""
STEP_SECONDS, SETTLING_SECONDS = 25.0, 5.0
"""The duration of a load, and of its first part, which is not measured."""

STEADY_LOAD, BURST_LOAD = 0.4, 1.5
BURST_SECONDS = 15.0
"""The duration of the burst, and of the measurements before it and after its backlog has cleared."""
CLEAR_TIMEOUT = 90.0

BACKLOG_MESSAGES, BACKLOG_SIZE = 3, 200_000
BACKLOG_TIMEOUT = 60.0
LINGER_SECONDS = 5.0
"""How long the uplink is still measured after the last delivery, because queued duplicates cost bytes too."""


@attrs.frozen
class Setup:
    """What all parts of a run share.

    Attributes:
        tree: The checkout from which the peers import `twisted_p2p`, or "" for this one.
        peers: The size of every network, or None for each part's own.
        scale: A factor for the durations of the loads, and for the size of the backlog.
        loads: The steps of the part `load`, as rising fractions of the capacity.
    """

    tree: str = ""
    peers: int | None = None
    scale: float = 1.0
    loads: Sequence[float] = LOADS


@attrs.frozen
class Sample:
    """The cumulative counters of a network at one moment."""

    at: float
    deliveries: int
    bundles: int
    duplicates: int
    wrong: int
    reconnects: int
    downlink_bytes: int

    def since(self, earlier: Sample) -> dict[str, float]:
        """Return the deliveries per second, the copies per delivery, and the downlink bytes per byte of payload."""
        deliveries = self.deliveries - earlier.deliveries
        return {
            "delivered": deliveries / (self.at - earlier.at),
            "copies": 1 + ratio(self.duplicates - earlier.duplicates, self.bundles - earlier.bundles),
            "wire": ratio(self.downlink_bytes - earlier.downlink_bytes, deliveries * SIZE),
        }


@attrs.frozen
class ShapedNetwork:
    """A network whose peers each have a line of `rate` bytes per second."""

    lab: netlab.Lab
    network: Network
    rate: float

    @property
    def capacity(self) -> float:
        """The deliveries per second at which one copy of each message fills every downlink."""
        return len(self.network.workers) * self.rate / (SIZE + ENVELOPE)

    def offer(self, start: float, steps: Sequence[tuple[float, float]]) -> Callable[[float], int]:
        """Make the peers take turns to send, at each step's fraction of the capacity and for its seconds.

        Returns:
            A function that gives the deliveries that were due up to a time. Backpressure does not reduce them.
        """
        peers, times = len(self.network.workers), list[float]()
        rates = [(load * self.capacity / peers / (peers - 1), seconds) for load, seconds in steps]
        for number, worker in enumerate(self.network.workers):
            worker.send(do="offer", size=SIZE, schedule={"start": start, "steps": rates, "phase": number / peers})
            times += due_times(start, rates, number / peers)
        times.sort()
        return lambda now: bisect(times, now) * (peers - 1)

    def sample(self, at: float = 0.0) -> Sample:
        """Wait until the monotonic time `at`, and read the counters."""
        time.sleep(max(0.0, at - time.monotonic()))
        workers = self.network.workers
        for worker in workers:
            worker.send(do="usage")
        reports = [worker.receive("usage") for worker in workers]
        totals = (sum(one[name] for one in reports) for name in ("got", "bundles", "duplicates", "wrong"))
        deliveries, bundles, duplicates, wrong = totals
        reconnects = sum(one.get("reconnects", 0) for one in reports)
        carried = sum(self.lab.downlinks[host].carried for host in self.lab.hosts[: len(workers)])
        return Sample(time.monotonic(), deliveries, bundles, duplicates, wrong, reconnects, carried)


def ratio(numerator: float, denominator: float) -> float:
    """Return the quotient, or NaN if the denominator is 0."""
    return numerator / denominator if denominator else math.nan


@contextmanager
def start_network(system: str, peers: int, rate: float, tree: str) -> Iterator[ShapedNetwork]:
    """Start a network on limited lines, and wait until all peers have joined."""
    with netlab.Lab(peers + (system != OURS), DELAY) as lab:
        for number, host in enumerate(lab.hosts):
            lab.shape(host, 0 if system == NATS_UNLIMITED and number == peers else rate)
        with Network(System(OURS, tree) if system == OURS else System("nats"), peers, hosts=lab.hosts) as network:
            network.join()
            yield ShapedNetwork(lab, network, rate)


def measure_load(setup: Setup, system: str) -> list[Row]:
    """Raise the load step by step, and return a row for each step."""
    peers, step = setup.peers or 8, STEP_SECONDS * setup.scale
    rows: list[Row] = []
    with start_network(system, peers, 2 * MBIT, setup.tree) as shaped:
        start = time.monotonic()
        shaped.offer(start, [(load, step) for load in setup.loads])
        for number, load in enumerate(setup.loads):
            wrong = shaped.sample(start + number * step + SETTLING_SECONDS * setup.scale).wrong
            for worker in shaped.network.workers:
                worker.ask(do="reset", timed=True)
            before, after = shaped.sample(), shaped.sample(start + (number + 1) * step)
            row = {"system": system, "peers": peers, "load": load, "offered": load * shaped.capacity}
            row.update(wrong=wrong or after.wrong, reconnects=after.reconnects)
            rows.append({**row, **after.since(before), **shaped.network.latency()})
    return rows


def measure_burst(setup: Setup) -> list[Row]:
    """Overload a network for a short time, and measure how it recovers."""
    peers, seconds = setup.peers or 6, BURST_SECONDS * setup.scale
    with start_network(OURS, peers, MBIT, setup.tree) as shaped:
        start, settling = time.monotonic(), SETTLING_SECONDS * setup.scale
        steps = [(STEADY_LOAD, settling + seconds), (BURST_LOAD, seconds), (STEADY_LOAD, CLEAR_TIMEOUT + 2 * seconds)]
        offered = shaped.offer(start, steps)
        settled, began, ended = [shaped.sample(start + settling + number * seconds) for number in range(3)]

        def overdue(sample: Sample) -> int:
            """Return the deliveries that are more than a second late. The others are in flight at any load."""
            return max(0, offered(sample.at) - sample.deliveries - round(STEADY_LOAD * shaped.capacity))

        last = shaped.sample(ended.at + POLL_INTERVAL)
        while overdue(last) and last.at < ended.at + CLEAR_TIMEOUT:
            last = shaped.sample(last.at + POLL_INTERVAL)
        final = shaped.sample(last.at + seconds)
        clear_seconds = math.inf if overdue(last) else last.at - ended.at
        ideal_seconds = overdue(ended) / ((1 - STEADY_LOAD) * shaped.capacity)
    row: Row = {"system": OURS, "peers": peers, "backlog": overdue(ended), "left": overdue(last), "wrong": final.wrong}
    row.update(clear_s=clear_seconds, ideal_s=ideal_seconds)
    phases = {"before": began.since(settled), "clearing": last.since(ended), "after": final.since(last)}
    row.update({f"{name}_{phase}": found[name] for phase, found in phases.items() for name in ("copies", "wire")})
    return [row]


def measure_backlog(setup: Setup, are_others_limited: bool) -> list[Row]:
    """Let a peer broadcast while it is offline, and measure its uplink when it returns."""
    peers, size = setup.peers or 8, round(BACKLOG_SIZE * setup.scale)
    with start_network(OURS, peers, MBIT, setup.tree) as shaped:
        lab, network, due = shaped.lab, shaped.network, BACKLOG_MESSAGES * (peers - 1)
        *others, host = lab.hosts
        for other in others:
            lab.shape(other, MBIT if are_others_limited else 0)
        time.sleep(SETTLING_SECONDS * setup.scale)
        lab.partition([host], others)
        sender = network.restart(peers - 1)
        sender.send(do="publish", count=BACKLOG_MESSAGES, size=size, burst=1, rate=0)
        last = returned = shaped.sample(time.monotonic() + POLL_INTERVAL)
        before = lab.uplinks[host].carried
        lab.heal()
        sender.send(do="join", ports=network.ports, genesis=others[0].address)
        while last.deliveries < due and last.at < returned.at + BACKLOG_TIMEOUT:
            last = shaped.sample(last.at + POLL_INTERVAL)
        final = shaped.sample(last.at + LINGER_SECONDS * setup.scale)
        uplink = (lab.uplinks[host].carried - before) / (BACKLOG_MESSAGES * size)
    seconds = last.at - returned.at if last.deliveries >= due else math.inf
    row = {"system": OURS, "peers": peers, "are_others_limited": are_others_limited}
    return [{**row, "uplink": uplink, "seconds": seconds, "wrong": final.wrong}]


def median_of(rows: Sequence[Row], name: str, **conditions: object) -> float:
    """Return the median of a measurement over the rows with the given values, or NaN if there are none."""
    values = [value for value in rounds_of(rows, name, **conditions) if not math.isnan(value)]
    return float(median(values)) if values else math.nan


def table(*lines: Sequence[str | float]) -> str:
    """Return a Markdown table, whose head is the first line. NaN means not measured, and infinity a timeout."""

    def cell(value: str | float) -> str:
        if isinstance(value, str):
            return value
        return "–" if math.isnan(value) else "timed out" if math.isinf(value) else figure(value)

    head, *body = lines
    return "\n".join(f"| {' | '.join(map(cell, line))} |" for line in (head, ["---"] * len(head), *body))


def load_tables(rows: Sequence[Row]) -> tuple[str, str]:
    """Return a table of the peak rates and the latencies, and two tables with the rate at each load and the costs."""
    systems, loads = in_order(rows, "system"), sorted({row["load"] for row in rows})
    titles = [LABELS[system] for system in systems]

    def at(name: str, load: float) -> list[float]:
        return [median_of(rows, name, system=system, load=load) for system in systems]

    curve = [[f"{load * 100:g} %", round(at("offered", load)[0]), *at("delivered", load)] for load in loads]
    peaks = [max(median_of(rows, "delivered", system=system, load=load) for load in loads) for system in systems]
    peak_rounds = {
        system: max((rounds_of(rows, "delivered", system=system, load=load) for load in loads), key=median)
        for system in systems
    }
    ours = peak_rounds.get(OURS, [])
    # A limited server sends every client's copy through one uplink.
    doubled = [2 / rows[0]["peers"] if system == NATS_LIMITED else 2 for system in systems]
    overloaded = [
        median_of(rows, "delivered", system=one, load=load) for one, load in zip(systems, doubled, strict=True)
    ]
    summary: list[Sequence[str | float]] = [
        ["peak deliveries per second", *peaks],
        ["ratio", *("–" if each == OURS else ratio_with_range(ours, peak_rounds[each]) for each in systems)],
        ["share of the peak at twice the system's capacity", *map(ratio, overloaded, peaks, strict=True)],
    ]
    costs: list[Sequence[str | float]] = []
    for load in (0.0625, 0.5):
        summary.append([f"median latency at {load * 100:g} %, ms", *at("p50_ms", load)])
    for load in (0.5, 2.0):
        costs.append([f"downlink bytes per payload byte at {load * 100:g} %", *at("wire", load)])
    reconnects = zip(systems, at("reconnects", loads[-1]), strict=True)
    costs.append(["reconnections to the server", *(math.nan if one == OURS else count for one, count in reconnects)])
    head, curve_head = ["measurement", *titles], ["load", "offered deliveries per second", *titles]
    return table(head, *summary), f"{table(curve_head, *curve)}\n\n{table(head, *costs)}"


def format_burst(rows: Sequence[Row]) -> str:
    """Return a table of the copies around the burst, and a table of the time to clear its backlog."""
    phases = ("before", "clearing", "after")
    costs = {"copies": "copies per delivery", "wire": "downlink bytes per payload byte"}
    cost_lines = [[title, *(median_of(rows, f"{name}_{one}") for one in phases)] for name, title in costs.items()]
    times = {
        "backlog": "backlog, deliveries",
        "clear_s": "time to clear it, s",
        "ideal_s": "time that the spare capacity allows, s",
    }
    figures = [median_of(rows, name) for name in times]
    clear_ratio = ratio_with_range(rounds_of(rows, "clear_s"), rounds_of(rows, "ideal_s"))
    head = ["measurement", "before the burst", "while the backlog clears", "afterwards"]
    return f"{table(head, *cost_lines)}\n\n{table([*times.values(), 'ratio'], [*figures, clear_ratio])}"


def format_backlog(rows: Sequence[Row]) -> str:
    """Return a table of the returning sender's uplink bytes."""
    lines = [
        [title, *(median_of(rows, name, are_others_limited=is_limited) for name in ("uplink", "seconds"))]
        for is_limited, title in ((False, "unlimited"), (True, "1 Mbit/s"))
    ]
    return table(["lines of the other peers", "uplink bytes per byte of backlog", "until all peers have it, s"], *lines)


PARTS = ("load", "burst", "backlog")


def reports(part: str, rows: Sequence[Row]) -> dict[str, str]:
    """Return a part's tables, by name. The manual has only the table `lines`."""
    if part == "load":
        return dict(zip(("lines", "lines-load"), load_tables(rows), strict=True))
    return {f"lines-{part}": {"burst": format_burst, "backlog": format_backlog}[part](rows)}


def plot(rows: Sequence[Row], path: Path) -> None:
    """Plot the delivered against the offered load."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    drawing, axis = pyplot.subplots(figsize=(7, 4.5))
    offered, capacity = sorted({row["offered"] for row in rows}), rows[0]["offered"] / rows[0]["load"]
    axis.plot([0, capacity, max(capacity, *offered)], [0, capacity, capacity], ":", color="grey", label="capacity")
    for system, marker in zip(in_order(rows, "system"), "os^", strict=False):
        delivered = [median_of(rows, "delivered", system=system, offered=each) for each in offered]
        axis.plot(offered, delivered, marker=marker, label=LABELS[system])
    axis.set(xlabel="offered, deliveries per second", ylabel="delivered, deliveries per second")
    axis.set(title=f"{rows[0]['peers']} senders on lines of 2 Mbit/s", xlim=(0, None), ylim=(0, None))
    drawing.legend(loc="lower center", ncols=2, frameon=False)
    drawing.tight_layout(rect=(0, 0.12, 1, 1))
    drawing.savefig(path)
    pyplot.close(drawing)


def measure(options: argparse.Namespace, setup: Setup) -> Iterator[Row]:
    """Run the selected parts, each network in a process of its own, and yield their rows."""
    # The load runs alone, because starting the peers of another part would take CPU time from it.
    stages: list[list[tuple[str, Callable[[], list[Row]]]]] = [
        [("load", partial(measure_load, setup, system)) for system in options.systems],
        [("burst", partial(measure_burst, setup))],
    ]
    stages[1] += [("backlog", partial(measure_backlog, setup, is_limited)) for is_limited in (False, True)]
    with ProcessPoolExecutor(options.jobs) as pool:
        for stage in stages * options.rounds:
            for part, future in [(part, pool.submit(job)) for part, job in stage if part in options.parts]:
                yield from ({"part": part, **row} for row in future.result())


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line, and check that the benchmark can run."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.lines", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=[*PARTS], help="default: all")
    parser.add_argument("--systems", nargs="+", choices=LABELS, default=[*LABELS], help="for `load` [default: all]")
    parser.add_argument("--loads", nargs="+", type=float, default=LOADS, help="fractions of the capacity, for `load`")
    parser.add_argument("--version", help="the release, checkout or commit to measure [default: this checkout]")
    parser.add_argument("--peers", type=int, help="the size of every network [default: 8, and 6 for `burst`]")
    parser.add_argument(
        "--scale", type=float, default=1.0, help="factor for the durations and the backlog [default: 1]"
    )
    parser.add_argument("--rounds", type=int, default=1, help="figures are medians of the rounds [default: 1]")
    parser.add_argument("--jobs", type=int, default=3, help="networks that run side by side [default: 3]")
    parser.add_argument("--write", metavar="PATH", help="write the summary of `load` into a page or folder")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="plot the delivered against the offered load")
    options = parse_with_spread_limit(parser, arguments)
    if min(options.rounds, options.jobs, options.scale, *options.loads) <= 0:
        parser.error("The rounds, jobs, scale and loads must be positive.")
    if options.peers is not None and options.peers < 2:
        parser.error("The benchmark needs at least two peers.")
    if (options.plot or options.write) and "load" not in options.parts:
        parser.error("--plot and --write need the part `load`.")
    if "load" in options.parts and set(options.systems) != {OURS} and not is_nats_installed():
        parser.error(NOT_INSTALLED)
    if obstacle := netlab.available():
        parser.error(f"Cannot emulate hosts: {obstacle}.")
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark and print the tables. Return 1 if twisted_p2p repeated or reordered a message."""
    options = parse(arguments)
    enter_network_namespace()
    measured = f"version {options.version}" if options.version else revision(ROOT)
    rows: list[Row] = []
    busy_before, total_before = machine_seconds()
    with tempfile.TemporaryDirectory() as folder:
        tree = checkout(options.version, Path(folder, "tree")) if options.version else ""
        for row in measure(options, Setup(tree, options.peers, options.scale, sorted(options.loads))):
            print(json.dumps(row), file=sys.stderr, flush=True)
            rows.append(row)
    if any(row["wrong"] for row in rows if row["system"] == OURS):
        print("Messages were repeated or out of order, so the figures are invalid.", file=sys.stderr)
        return 1
    busy, total = machine_seconds()
    rounds = f"{options.rounds} rounds" if options.rounds > 1 else "1 round"
    method = (
        f"{rounds}, {measured}, {machine()}. The cores were {(busy - busy_before) / (total - total_before):.0%} busy."
    )
    keys = ("part", "system", "load", "are_others_limited")
    require_steady(options, samples_of(rows, keys, ("delivered", "clear_s", "seconds")))
    for part in in_order(rows, "part"):
        mine = [row for row in rows if row["part"] == part]
        footer = f"{mine[0]['peers']} peers, {method.replace('%', ' %')}"
        footer += f" {nats_versions()}." if any(row["system"] != OURS for row in mine) else ""
        for mark, text in reports(part, mine).items():
            print(f"**{mark}**\n\n{text}\n\n{footer}\n")
            if options.write and mark == "lines":
                write(f"{options.write}:{mark}", text, footer)
        if options.plot and part == "load":
            plot(mine, options.plot)
    return 0


if __name__ == "__main__":
    sys.exit(main())
