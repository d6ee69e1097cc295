"""Measure what the compression of messages gains on real data: `--compression broadcasts` against `off`.

    python -m tests.bench.compressed [--rounds 3 --write docs]

A round takes about a minute. Exits with 1 if a delivery is missing or wrong. Needs Linux and root, and on the first run
pip and npm, which download 10 MB of data (see `datasets.py`).

The benchmark starts new networks in each round, with `--compression broadcasts` and with `off`. Every peer has a
data directory and an emulated host, and compares what it receives with the original. The bytes are the Ethernet frames
on all uplinks, divided by the receivers.

The downloads are kept in `~/.cache/twisted_p2p-bench`.
"""

import argparse
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import mean
from typing import Any

import attrs

from tests.bench.datasets import earthquakes, first_bytes, transactions, weather, webhooks
from tests.bench.lines import MBIT, median_of, table
from tests.bench.meters import enter_network_namespace, machine, revision
from tests.bench.peers.workers import Worker
from tests.bench.results.report import Row, in_order, ratio_with_range, rounds_of, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of
from tests.live import netlab

ROOT = Path(__file__).resolve().parents[2]
SCRIPT = str(ROOT / "tests/bench/peers/dataset_peer.py")
MODES = ("broadcasts", "off")
RATES = {2: 2 * MBIT, 8: 4 * MBIT}
"""The bytes per second of each line, by the number of peers."""
DELAY = 0.025
"""The one-way delay between any two hosts, in seconds."""
BULK_BYTES, BLOCK_BYTES = 500_000, 200_000
SETTLING_SECONDS, LINGER_SECONDS = 2.0, 0.3
"""The pause after the joins, and how long bytes still count after the last delivery."""


@attrs.frozen
class Case:
    """A row of the table. Its figures are the means of `senders` peers, which send the values one after another."""

    title: str
    values: list[Any]
    peers: int = 2
    senders: int = 1
    is_backlog: bool = False


def load_cases() -> list[Case]:
    """Return the cases with their data."""
    return [
        Case("random bytes", [os.urandom(BULK_BYTES // 10).hex() for _ in range(10)]),
        Case("webhook events", first_bytes(webhooks, BULK_BYTES)),
        Case("GeoJSON", first_bytes(earthquakes, BULK_BYTES)),
        Case("backlog of 2,000 sensor readings", weather()[:2_000], is_backlog=True),
        Case("Bitcoin block as JSON", [first_bytes(transactions, BLOCK_BYTES)], peers=8, senders=3),
    ]


def transfer(lab: netlab.Lab, workers: Sequence[Worker], sender: Worker, case: Case) -> tuple[float, float]:
    """Return the seconds until the last receiver has all values, and the kB on all uplinks per receiver."""
    receivers = [worker for worker in workers if worker is not sender]
    for worker in workers:
        worker.ask(do="load", values=case.values)
    if case.is_backlog:
        receivers[0].ask(do="stop")
        sender.ask(do="send_singly")
    began, before = time.monotonic(), sum(line.carried for line in lab.uplinks.values())
    if case.is_backlog:
        receivers[0].ask(do="start")
    else:
        sender.ask(do="send_all")
    arrivals = [worker.ask(do="collect")["collect"] for worker in receivers]
    if None in arrivals:
        raise SystemExit(f"A delivery is missing or wrong: {case.title}.")
    time.sleep(LINGER_SECONDS)
    carried = sum(line.carried for line in lab.uplinks.values()) - before
    return max(arrivals) - began, carried / len(receivers) / 1000


def measure(peers: int, mode: str, cases: Sequence[Case]) -> Iterator[Row]:
    """Start a network, and yield a row for each case of its size."""
    with tempfile.TemporaryDirectory() as folder, netlab.Lab(peers, DELAY) as lab, ExitStack() as stack:
        workers = []
        for host in lab.hosts:
            lab.shape(host, RATES[peers])
            words = host.address, lab.hosts[0].address, Path(folder, host.address), mode
            workers.append(Worker(SCRIPT, *words, prefix=host.command))
            stack.callback(workers[-1].kill)
        for worker in workers:
            worker.ask(do="start")
        time.sleep(SETTLING_SECONDS)
        for case in (case for case in cases if case.peers == peers):
            transfers = [transfer(lab, workers, sender, case) for sender in workers[: case.senders]]
            seconds, kilobytes = map(mean, zip(*transfers, strict=True))
            yield {"case": case.title, "mode": mode, "seconds": seconds, "kilobytes": kilobytes}


def report(rows: Sequence[Row]) -> str:
    """Return a table of the bytes and the times."""
    lines = []
    for case in in_order(rows, "case"):
        cells: list[str | float] = [case]
        for name in "kilobytes", "seconds":
            cells += [median_of(rows, name, case=case, mode=mode) for mode in MODES]
            cells.append(ratio_with_range(*(rounds_of(rows, name, case=case, mode=mode) for mode in MODES)))
        lines.append(cells)
    return table(["data", "broadcasts, kB", "off, kB", "ratio", "broadcasts, s", "off, s", "ratio"], *lines)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print or write the table."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.compressed",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rounds", type=int, default=1, help="figures are medians of the rounds [default: 1]")
    parser.add_argument("--write", metavar="PATH", help="write the table between its markers in a page or folder")
    options = parse_with_spread_limit(parser, arguments)
    if options.rounds < 1:
        parser.error("The rounds must be positive.")
    if obstacle := netlab.available():
        parser.error(f"Cannot emulate hosts: {obstacle}.")
    cases, rows = load_cases(), list[Row]()  # The download must precede the namespace, which has no route.
    enter_network_namespace()
    rounds = f"{options.rounds} rounds" if options.rounds > 1 else "1 round"
    run = f"{rounds}, {revision(ROOT)}, {machine()}."
    for _, peers, mode in product(range(options.rounds), RATES, MODES):
        for row in measure(peers, mode, cases):
            print(json.dumps(row), file=sys.stderr, flush=True)
            rows.append(row)
    print(f"{report(rows)}\n\n{run}")
    require_steady(options, samples_of(rows, ("case", "mode"), ("seconds",)))
    if options.write:
        write(f"{options.write}:compression", report(rows), run)


if __name__ == "__main__":
    main()
