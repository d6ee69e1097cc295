"""Benchmark delivery cost, throughput, latency and idle cost, with real processes and sockets.

    python -m tests.bench [--peers 8] [--rounds 3] [--scenarios one all ...] [--systems bare ours ours:plaintext ...]
    python -m tests.bench --parts                    measure the cost of TLS, the log and signatures
    python -m tests.bench --compare BEFORE AFTER     compare two commits, or two files written by --json

A delivery is one message passed to the application of one peer other than the publisher. CPU is the user and system
time of all processes. `bare` is the baseline: a relay built on the same libraries, without a protocol
(tests/bench/peers/relay.py). Ratios to the baseline are in brackets. RMR (relative message redundancy) is the number of
duplicates per bundle received. p50 and p99 are the latency to the last peer. Join time runs from when all processes are
up until every peer knows all others. `wrong` counts out-of-order and duplicate deliveries.

`--systems nats:plaintext,memory nats` measures core NATS, and NATS with TLS and JetStream.

Each round runs every scenario once on each system. Figures are medians, and the spread is the range of the CPU time or
of p50. Rely on the ratios, which come from one run on one machine. Linux only.

To profile a peer, run `python -m tests.bench --scenarios one --messages 1000000`, and attach
`py-spy record --pid PID --native` or `perf record -g -p PID` to a `peer.py` process.

The senders first broadcast 50 messages, so that the broadcast tree has formed. Every receiver checks sequence numbers,
at about 0.3 µs per delivery. The command exits with 1 if a message is lost, reordered or duplicated.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from tests.bench.meters import commit, enter_network_namespace, machine
from tests.bench.network import Network
from tests.bench.results.report import Row, comparison, plot, tables
from tests.bench.scenarios import SCENARIOS, Load
from tests.bench.systems import System

BARE = "bare"
PARTS = (BARE, "bare:plaintext", "bare:memory", "bare:unsigned", "bare:plaintext,memory,unsigned")
PARTS += ("ours", "ours:plaintext", "ours:memory", "ours:plaintext,memory")
ROOT = Path(__file__).resolve().parents[2]


def measure(options: argparse.Namespace, systems: list[System]) -> list[Row]:
    """Run every scenario on every system, for all rounds. The order alternates, so that no system is always last."""
    load = Load(options.messages, options.size, options.burst, options.idle, options.steady)
    rows: list[Row] = []
    for number in range(options.rounds):
        for scenario in options.scenarios:
            for system in reversed(systems) if number % 2 else systems:
                if scenario == "late" and system.kind != "ours":
                    continue
                with Network(system, options.peers, options.folder) as network:
                    join = network.join()
                    found = SCENARIOS[scenario](network, load)
                rows.append({"round": number, "scenario": scenario, "system": system.name, **found, "join_s": join})
                print(json.dumps(rows[-1]), file=sys.stderr, flush=True)
    return rows


def compare(options: argparse.Namespace) -> list[Row]:
    """Compare two commits, each in its own worktree, or two result files, and print the ratios."""
    first, second = options.compare
    if Path(first).is_file() and Path(second).is_file():
        rows = [
            {**row, "system": name}
            for name in (first, second)
            for row in json.loads(Path(name).read_text(encoding="utf-8"))["rows"]
            if row["system"] == "ours"
        ]
    else:
        with tempfile.TemporaryDirectory() as folder:
            systems = []
            for number, revision in enumerate((first, second)):
                tree = f"{folder}/{number}"
                subprocess.run(["git", "worktree", "add", "--quiet", "--detach", tree, revision], cwd=ROOT, check=True)
                systems.append(System(f"ours@{revision}", tree))
            try:
                rows = measure(options, systems)
            finally:
                for system in systems:
                    subprocess.run(["git", "worktree", "remove", "--force", system.tree], cwd=ROOT, check=True)
            first, second = (system.name for system in systems)
    print(comparison(rows, first, second))
    return rows


def parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    defaults = Load()
    parser.add_argument("--peers", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=[*SCENARIOS])
    parser.add_argument("--systems", nargs="+", type=System, default=[System(BARE), System("ours")])
    parser.add_argument(
        "--parts", action="store_true", help="run each system with and without TLS, the log and signatures"
    )
    parser.add_argument(
        "--messages", type=int, default=defaults.messages, help="total messages from all publishers in a throughput run"
    )
    parser.add_argument("--size", type=int, default=defaults.size, help="message size in bytes")
    parser.add_argument("--burst", type=int, default=defaults.burst, help="messages broadcast per turn")
    parser.add_argument(
        "--idle", type=float, default=defaults.idle, help="duration of the idle measurement, in seconds"
    )
    parser.add_argument(
        "--steady", type=float, default=defaults.steady, help="duration of the latency measurement, in seconds"
    )
    parser.add_argument("--folder", help="directory for the logs, on the disk to be measured")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write all measurements to FILE")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="write a chart to FILE")
    parser.add_argument("--compare", nargs=2, metavar="COMMIT|FILE", help="report the second relative to the first")
    return parser.parse_args(arguments)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark and print the results. Return 1 if a message was lost or out of order."""
    options = parse(arguments)
    if not enter_network_namespace():
        print("Cannot create a network namespace; wire bytes include all loopback traffic.", file=sys.stderr)
    if options.compare:
        rows = compare(options)
    else:
        systems = [System(name) for name in PARTS] if options.parts else options.systems
        rows = measure(options, systems)
        print(f"{tables(rows, BARE)}\n\n{options.peers} peers, commit {commit(ROOT)}, {machine()}.")
    if options.json:
        found: dict[str, Any] = {"machine": machine(), "commit": commit(ROOT), "rows": rows}
        found["options"] = {name: value for name, value in vars(options).items() if isinstance(value, int | float)}
        options.json.write_text(json.dumps(found), encoding="utf-8")
    if options.plot:
        plot(rows, options.plot)
    return 1 if any(row.get("lost") or row.get("wrong") for row in rows) else 0


if __name__ == "__main__":
    sys.exit(main())
