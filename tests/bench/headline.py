"""Measure throughput, latency and large messages for twisted_p2p, the bare relay, NATS and Zenoh, in one run.

    python -m tests.bench.headline [--rounds 5] [--peers 8] [--tables nats delay relay] [--write docs]

In each round, every system starts one network and runs the scenarios of `python -m tests.bench` on it. A round takes
about 100 s on two cores. Exits with 1 if a message was lost or out of order, or if `--write` refuses the run because
its rounds differ too much.

Requires `nats-server` (Debian) and `nats-py` (in the dev extra). The table `delay` puts each peer on an emulated host,
and is skipped without root. Zenoh gets a column if `eclipse-zenoh` (PyPI) is installed; its results vary too much on
a shared machine to be published. The table `relay` is only printed. Linux only.
"""

import argparse
import json
import sys
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack
from importlib.metadata import version
from importlib.util import find_spec
from itertools import product
from pathlib import Path

import attrs

from tests.bench.broker import NOT_INSTALLED, is_nats_installed, nats_versions
from tests.bench.meters import enter_network_namespace, machine, revision
from tests.bench.network import Network
from tests.bench.results.report import Row, figure, medians_of, ratio_with_range, rounds_of, spread, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of
from tests.bench.scenarios import SCENARIOS, Load
from tests.bench.systems import System
from tests.live import netlab

ROOT = Path(__file__).resolve().parents[2]
OURS, BARE, CORE_NATS, JETSTREAM, ZENOH = "ours", "bare", "nats:plaintext,memory", "nats", "zenoh"
LABELS = {
    OURS: "twisted_p2p",
    BARE: "bare relay",
    CORE_NATS: "core NATS",
    JETSTREAM: "NATS with TLS and JetStream",
    ZENOH: "Zenoh with TLS",
}
DELAY = 0.01
"""The one-way delay between any two emulated hosts, in seconds."""


@attrs.frozen
class Table:
    """A table that compares twisted_p2p with other systems.

    Attributes:
        others: The other systems, each of which gets a column of figures and a column of ratios.
        lines: The scenario and the measurement for each line's title.
        has_delay: Whether the peers run on emulated hosts, `DELAY` apart.
        is_published: Whether the manual has the table. Any other table is only printed.
    """

    others: tuple[str, ...]
    lines: dict[str, tuple[str, str]]
    has_delay: bool = False
    is_published: bool = True

    def samples(self, rows: Sequence[Row]) -> dict[str, list[float]]:
        """Return the rounds' values of each figure in the table."""
        samples = {}
        for scenario, name in self.lines.values():
            shown = [row for row in rows if row["scenario"] == scenario and row["system"] in (OURS, *self.others)]
            samples |= samples_of(shown, ("system", "scenario"), (name,))
        return samples

    def format(self, rows: Sequence[Row]) -> str:
        """Return the table in Markdown. A figure is the median, plus or minus half the range of the rounds."""
        head = ["measurement", LABELS[OURS], *(title for other in self.others for title in (LABELS[other], "ratio"))]
        lines = [head, ["---"] * len(head)]
        for title, (scenario, name) in self.lines.items():
            cells = [title]
            ours = rounds_of(rows, name, scenario=scenario, system=OURS)
            for system in (OURS, *self.others):
                value = medians_of(rows, scenario, system)[name]
                cells.append(f"{figure(value)} ±{spread(rows, scenario, system, name) * 50:.0f} %")
                if system != OURS:
                    cells.append(ratio_with_range(ours, rounds_of(rows, name, scenario=scenario, system=system)))
            lines.append(cells)
        return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


# Over loopback, the 99th percentile of the latency varies too much between rounds to support a ratio. No table has it.
NATS_LINES = {
    "bulk: deliveries per second": ("one", "a_second"),
    "bulk: CPU per delivery, µs": ("one", "cpu_us"),
    "single message: median latency, ms": ("latency", "p50_ms"),
    "64 KiB: deliveries per second": ("big", "a_second"),
}
RELAY_LINES = {
    "bulk: deliveries per second": ("one", "a_second"),
    "bulk: CPU per delivery, µs": ("one", "cpu_us"),
    "bulk: wire bytes per delivery": ("one", "wire"),
    "all peers send: deliveries per second": ("all", "a_second"),
    "all peers send: CPU per delivery, µs": ("all", "cpu_us"),
    "single message: median latency, ms": ("latency", "p50_ms"),
    "single message: CPU per delivery, µs": ("latency", "cpu_us"),
    "single message: wire bytes per delivery": ("latency", "wire"),
    "64 KiB: deliveries per second": ("big", "a_second"),
    "64 KiB: CPU per delivery, µs": ("big", "cpu_us"),
}
TABLES = {
    "relay": Table((BARE,), RELAY_LINES, is_published=False),
    "nats": Table((JETSTREAM, CORE_NATS, ZENOH), NATS_LINES),
    "delay": Table((JETSTREAM,), {"median latency, ms": ("turns", "p50_ms")}, has_delay=True),
}
"""The tables, by the name of their markers in the documents."""


def scenarios_of(system: str, tables: Iterable[Table]) -> list[str]:
    """Return the scenarios that the tables need from a system, in the order in which they run."""
    tables = [table for table in tables if system in (OURS, *table.others)]
    needed = {scenario for table in tables for scenario, _ in table.lines.values()}
    return [scenario for scenario in SCENARIOS if scenario in needed]


def available_tables(names: Iterable[str]) -> dict[str, Table]:
    """Return the named tables without what this machine cannot measure, and report what is left out."""
    tables = {}
    for name in names:
        table = TABLES[name]
        if table.has_delay and (obstacle := netlab.available()):
            print(f"Skipping the table {name}: {obstacle}.", file=sys.stderr)
            continue
        if ZENOH in table.others and find_spec("zenoh") is None:
            print("Skipping Zenoh. Run `pip install eclipse-zenoh` to include it.", file=sys.stderr)
            table = attrs.evolve(table, others=tuple(other for other in table.others if other != ZENOH))
        tables[name] = table
    return tables


def measure_round(number: int, tables: Collection[Table], peers: int, load: Load, folder: str | None) -> Iterator[Row]:
    """Run each system once on loopback and once with delay, as needed, and yield the measurements of each scenario."""
    for has_delay, system in product((False, True), LABELS):
        scenarios = scenarios_of(system, [table for table in tables if table.has_delay == has_delay])
        if not scenarios:
            continue
        with ExitStack() as stack:
            hosts = stack.enter_context(netlab.Lab(peers + 1, DELAY)).hosts if has_delay else []
            network = stack.enter_context(Network(System(system), peers, folder, hosts))
            network.join()
            for scenario in scenarios:
                yield {"round": number, "scenario": scenario, "system": system, **SCENARIOS[scenario](network, load)}


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line, and check that the benchmark can run."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.headline", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    defaults = Load()
    parser.add_argument("--peers", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tables", nargs="+", choices=TABLES, default=[*TABLES], help="the tables to measure")
    parser.add_argument("--messages", type=int, default=defaults.messages, help="messages in a throughput run")
    parser.add_argument("--steady", type=float, default=defaults.steady, help="seconds of the latency measurement")
    parser.add_argument("--folder", help="directory for the logs, on the disk to be measured")
    parser.add_argument("--write", metavar="PATH", help="write the tables between their markers in a page or folder")
    options = parse_with_spread_limit(parser, arguments)
    if options.rounds < 1 or options.peers < 2:
        parser.error("The benchmark needs at least one round and two peers.")
    if not is_nats_installed():
        parser.error(NOT_INSTALLED)
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark and print the tables. Return 1 if a message was lost or out of order."""
    options = parse(arguments)
    if not enter_network_namespace():
        print("Cannot create a network namespace; wire bytes include all loopback traffic.", file=sys.stderr)
    load = Load(messages=options.messages, steady=options.steady)
    measured = revision(ROOT)
    tables = available_tables(options.tables)
    rows: list[Row] = []
    runs: dict[str, str] = {}
    for number in range(options.rounds):
        for row in measure_round(number, tables.values(), options.peers, load, options.folder):
            print(json.dumps(row), file=sys.stderr, flush=True)
            rows.append(row)
        if any(row["lost"] or row["wrong"] for row in rows):
            print(f"Round {number} lost or reordered messages, so its figures are invalid.", file=sys.stderr)
            return 1
    rounds = f"{options.rounds} rounds" if options.rounds > 1 else "1 round"
    for name, table in tables.items():
        versions = f" {nats_versions()}." if JETSTREAM in table.others else ""
        versions += f" eclipse-zenoh {version('eclipse-zenoh')}." if ZENOH in table.others else ""
        runs[name] = f"{options.peers} peers, {rounds}, {measured}, {machine()}.{versions}"
        print(f"**{name}**\n\n{table.format(rows)}\n\n{runs[name]}\n")
    tables = {name: table for name, table in tables.items() if table.is_published}
    require_steady(options, {title: each for table in tables.values() for title, each in table.samples(rows).items()})
    if options.write:
        for name, table in tables.items():
            write(f"{options.write}:{name}", table.format(rows), runs[name])
    return 0


if __name__ == "__main__":
    sys.exit(main())
