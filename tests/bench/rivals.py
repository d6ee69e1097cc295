"""Compare twisted_p2p with other peer-to-peer systems and a broker on the same workload.

    python -m tests.bench.rivals --drivers DIR --home DIR [--rounds 3] [--peers 8] [--write FILE:MARK]
    python -m tests.bench.rivals --results DIR [--write docs/reference/performance.md:rivals]

`--drivers` is the folder with `run.py` and a driver for each system, and `--home` is where their `setup.sh` installed
the systems. Each round runs all systems in turn, and figures are medians of the rounds. `--results` alone only rebuilds
the table. Requires root, for a private network namespace. Linux only.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Any

from tests.bench.meters import machine
from tests.bench.report import figure, write

ROOT = Path(__file__).resolve().parents[2]
OURS = "ours"
SYSTEMS = (
    OURS,
    "nats",
    "nats-safe",
    "nats3",
    "p2pnetwork",
    "pyre",
    "iroh",
    "js-libp2p",
    "ipv8",
    "py-libp2p",
    "serf",
    "bare",
)
SCENARIOS = "single,many,latency,big"
ON = {OURS: "yes, yes, yes", "nats-safe": "no, yes, yes", "ipv8": "yes, no, no", "iroh": "no, yes, no"}
ON |= dict.fromkeys(("js-libp2p", "py-libp2p"), "yes, yes, no")
"""Whether messages are signed, encrypted and logged. Unlisted systems do none of these."""
HEAD = (
    "system",
    "signed, encrypted, logged",
    "one publisher: deliveries/s · µs · spread · relative to ours",
    "all publish: deliveries/s · µs · spread · relative to ours",
    "p50 · p99 ms",
    "wire bytes",
    "MB per peer",
    "idle % per peer",
    "64 KiB deliveries/s",
    "join s",
)

Metrics = dict[str, list[dict[str, Any]]]


def run(options: argparse.Namespace) -> None:
    """Run all systems, and write each round's results to its own folder."""
    driver = shlex.join([sys.executable, str(ROOT / "tests/bench/driver.py")])
    env = {**os.environ, "BENCH_HOME": str(options.home), "PYTHONPATH": str(options.drivers)}
    for number in range(options.rounds):
        subprocess.run(
            [
                *(sys.executable, str(options.drivers / "run.py"), "--n", str(options.peers), "--ours", driver),
                *("--out", str(options.results / str(number)), "--timeout", "300"),
                *("--args", f"--scenarios {SCENARIOS} --reps 1 {options.args}", *options.systems),
            ],
            env=env,
            check=True,
        )


def read(results: Path) -> dict[str, Metrics]:
    """Return each system's results from all rounds, by metric."""
    found: dict[str, Metrics] = {}
    for file in sorted(results.glob("*/*.jsonl")):
        metrics = found.setdefault(file.name.rpartition("-n")[0], defaultdict(list))
        for line in file.read_text().splitlines():
            result = json.loads(line)
            metrics[result["metric"]].append(result)
    return found


def median_of(metrics: Metrics, kind: str, name: str) -> float | None:
    """Return the median over all rounds."""
    values = [result[name] for result in metrics.get(kind, ()) if result.get(name) is not None]
    return median(values) if values else None


def _pair(metrics: Metrics, kind: str, *names: str) -> str:
    values = [median_of(metrics, kind, name) for name in names]
    return " · ".join(figure(value) for value in values if value is not None) or "–"


def _load(metrics: Metrics, kind: str, ours: float | None) -> str:
    """Format the throughput at full speed, or at the highest rate without loss."""
    costs = [result["cpu_per_m"] for result in metrics.get(kind, ())]
    if not costs:
        return "loses"
    text = _pair(metrics, kind, "per_s", "cpu_per_m") + f" · {(max(costs) - min(costs)) / median(costs) * 100:.0f} %"
    if ours:
        text += f" · {figure(median(costs) / ours)}"
    flood = [result for result in metrics.get(kind + "_lossy", ()) if not result["rate"]]
    if flood:
        text += f"; at full speed {median(f['lost'] / (f['got'] + f['lost']) for f in flood) * 100:.0f} % is lost"
    return text


def row(name: str, metrics: Metrics, ours: Metrics) -> list[str]:
    """Return the table cells of one system."""
    peers = metrics["system"][0]["n"]
    idle = median_of(metrics, "idle", "cpu_pct")
    big = median_of(metrics, "big", "per_s")
    lost = sum(result["lost"] for result in metrics.get("big", ()))
    latency = metrics.get("latency", [])
    late = "" if all(result.get("complete") == result["messages"] for result in latency) else " of delivered messages"
    return [
        f"{metrics['system'][0]['name']}, {metrics['system'][0]['version']}",
        ON.get(name, "no, no, no"),
        *(_load(metrics, kind, median_of(ours, kind, "cpu_per_m")) for kind in ("single", "many")),
        _pair(metrics, "latency", "p50", "p99") + late,
        _pair(metrics, "single", "wire_per"),
        _pair(metrics, "mem", "pss"),
        "–" if idle is None else f"{idle / peers:.2f}",
        "–" if not big else figure(big) + (", loses" if lost else ""),
        _pair(metrics, "join", "seconds"),
    ]


def table(found: dict[str, Metrics]) -> str:
    """Return a Markdown table of all systems, with the versions that their drivers report."""
    lines = ["| " + " | ".join(HEAD) + " |", "|---" * len(HEAD) + "|"]
    for name in sorted(found, key=lambda name: SYSTEMS.index(name) if name in SYSTEMS else len(SYSTEMS)):
        if found[name].get("system"):
            lines.append("| " + " | ".join(row(name, found[name], found.get(OURS, {}))) + " |")
    return "\n".join(lines) + "\n"


def main() -> None:
    """Run the benchmark unless earlier results are given, and print or write the table."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.rivals", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--drivers", type=Path, help="directory that contains run.py")
    parser.add_argument("--home", type=Path, help="directory in which the other systems are installed")
    parser.add_argument(
        "--results", type=Path, help="directory for the results; without --drivers, read an earlier run from it"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--peers", type=int, default=8)
    parser.add_argument("--systems", nargs="+", default=SYSTEMS)
    parser.add_argument("--args", default="", help="extra arguments for every driver")
    parser.add_argument("--write", metavar="FILE:MARK", help="write the table between the named markers in a document")
    options = parser.parse_args()
    if options.drivers:
        options.results = options.results or options.home / "results"
        run(options)
    found = read(options.results)
    peers = found[OURS]["system"][0]["n"]
    text = f"{table(found)}\n{peers} peers, {machine()}."
    print(text)
    if options.write:
        write(options.write, text)


if __name__ == "__main__":
    main()
