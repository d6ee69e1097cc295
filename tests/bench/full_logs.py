"""Measure the broadcast rate that ten peers with data directories sustain for ten minutes while their logs are full.

    python -m tests.bench.full_logs [--peers 10] [--rounds 10] [--seconds 60] [--bursts 100 1] [--write docs:full-logs]

Each peer is a process with a `Node` and the default settings, on loopback. All peers broadcast messages of 100 bytes as
fast as backpressure allows, and every receiver checks their sequence. They first do so in bulk until each log has
dropped its oldest entry. The rounds of each burst size then follow one another on the same network, so every write
also evicts. About every two seconds, the senders wait until all peers have received everything, so no backlog counts.

The logs need about 3 GB of disk space. The command exits with 1 if a message is lost, reordered or duplicated. Linux
only.
"""

import argparse
import json
import os
import sys
import time
from pathlib import Path
from statistics import median

from tests.bench.meters import enter_network_namespace, machine, revision
from tests.bench.network import Network
from tests.bench.peers.workers import RETENTION_VARIABLE
from tests.bench.results.report import Row, figure, in_order, rounds_of, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of, spread_percent
from tests.bench.systems import System

ROOT = Path(__file__).resolve().parents[2]
MESSAGE_BYTES, BULK = 100, 100
STEP_SECONDS = 2.0
HEAD = (
    "| messages per turn | messages per second | in the slowest round | CPU per delivery, µs | MiB per peer |\n"
    "| --- | --- | --- | --- | --- |"
)


class Senders:
    """Lets all peers broadcast in steps, whose size it adjusts to about `STEP_SECONDS`."""

    def __init__(self, network: Network, burst: int) -> None:
        self._network, self._burst, self._turns = network, burst, 5

    def step(self) -> Row:
        """Send one step, and return its measurements once it has arrived. Exits on a loss."""
        began, plan = time.monotonic(), dict.fromkeys(range(len(self._network.workers)), self._turns * self._burst)
        found = self._network.publish(plan, MESSAGE_BYTES, self._burst)
        if found["lost"] or found["wrong"]:
            raise SystemExit(f"{found['lost']:,} deliveries are missing, and {found['wrong']:,} are out of sequence.")
        self._turns = max(1, round(self._turns * min(4, STEP_SECONDS / (time.monotonic() - began))))
        return found

    def run(self, seconds: float) -> Row:
        """Send for at least `seconds`, and return the figures of that round."""
        began, steps = time.monotonic(), list[Row]()
        while time.monotonic() < began + seconds:
            steps.append(self.step())
        messages = sum(each["messages"] for each in steps)
        return {
            "burst": self._burst,
            "messages_a_second": messages / (time.monotonic() - began),
            "cpu_us": sum(each["cpu_us"] * each["messages"] for each in steps) / messages,
            "pss_mib": self._network.memory(),
        }


def measure(options: argparse.Namespace) -> list[Row]:
    rows = []
    with Network(System("ours"), options.peers, options.folder) as network:
        network.join()
        filling = Senders(network, BULK)
        while not all(worker.ask(do="has_evicted")["has_evicted"] for worker in network.workers):
            filling.step()
        for burst in options.bursts:
            senders = Senders(network, burst)
            for _ in range(options.rounds):
                rows.append(senders.run(options.seconds))
                print(json.dumps(rows[-1]), file=sys.stderr, flush=True)
    return rows


def table(rows: list[Row]) -> str:
    lines = [HEAD]
    for burst in in_order(rows, "burst"):
        rates, cpu, memory = (rounds_of(rows, name, burst=burst) for name in ("messages_a_second", "cpu_us", "pss_mib"))
        rate = f"{figure(median(rates))} ±{spread_percent(rates):.0f} %"
        lines.append(f"| {burst} | {rate} | {figure(min(rates))} | {figure(median(cpu))} | {max(memory):.0f} |")
    return "\n".join(lines)


def main(arguments: list[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.full_logs",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--peers", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=10, help="rounds for each burst size")
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of a round")
    parser.add_argument("--bursts", type=int, nargs="+", default=[BULK, 1], help="messages per sender's turn")
    parser.add_argument("--retention", type=int, metavar="BYTES", help="a smaller log, for a quick run")
    parser.add_argument("--folder", help="directory for the logs, on the disk to be measured")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options = parse_with_spread_limit(parser, arguments)
    if options.peers < 2 or min(options.rounds, options.seconds, *options.bursts) <= 0:
        parser.error("The benchmark needs at least two peers, and positive rounds, seconds and bursts.")
    enter_network_namespace()
    if options.retention:
        os.environ[RETENTION_VARIABLE] = str(options.retention)
    rows = measure(options)
    logs = f"logs of {options.retention:,} bytes" if options.retention else "default logs"
    run = f"{options.peers} peers, {logs}, {options.rounds} rounds of {options.seconds:g} s"
    run += f", {revision(ROOT)}, {machine()}."
    print(f"{table(rows)}\n\n{run}")
    if options.write:
        require_steady(options, samples_of(rows, ("burst",), ("messages_a_second",)))
        write(options.write, table(rows), run)


if __name__ == "__main__":
    main()
