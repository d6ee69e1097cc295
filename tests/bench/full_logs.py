"""Measure the broadcast rate that ten peers with data directories sustain for ten minutes while their logs are full.

    python -m tests.bench.full_logs [--peers 10] [--rounds 10] [--seconds 60] [--bursts 100 1] [--rates 40 2]
                                    [--paced-seconds 20] [--write docs:full-logs]

Each peer is a process with a `Node` and the default settings, on loopback. All peers broadcast messages of 100 bytes as
fast as backpressure allows, and every receiver checks their sequence. They first do so in bulk until each log has
dropped its oldest entry. The rounds of each burst size then follow one another on the same network, so every write
also evicts. About every two seconds, the senders wait until all peers have received everything, so no backlog counts.

The *paced* rounds come last. One peer sends single messages at each of `--rates`, so that every peer wakes up for every
message. Their CPU time includes the idle traffic.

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
from tests.bench.scenarios import PUBLISHER
from tests.bench.systems import System

ROOT = Path(__file__).resolve().parents[2]
MESSAGE_BYTES, BULK = 100, 100
STEP_SECONDS = 2.0
HEAD = (
    "| load | messages per second | in the slowest round | CPU per delivery, µs | MiB per peer |\n"
    "| --- | --- | --- | --- | --- |"
)


def require_complete(found: Row) -> Row:
    """Return the measurements of `Network.publish`. Exits if a message was lost or out of sequence."""
    if found["lost"] or found["wrong"]:
        raise SystemExit(f"{found['lost']:,} deliveries are missing, and {found['wrong']:,} are out of sequence.")
    return found


class Senders:
    """Lets all peers broadcast in steps, whose size it adjusts to about `STEP_SECONDS`."""

    def __init__(self, network: Network, burst: int) -> None:
        self._network, self._burst, self._turns = network, burst, 5

    def step(self) -> Row:
        """Send one step, and return its measurements once it has arrived. Exits on a loss."""
        began, plan = time.monotonic(), dict.fromkeys(range(len(self._network.workers)), self._turns * self._burst)
        found = require_complete(self._network.publish(plan, MESSAGE_BYTES, self._burst))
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


def run_paced(network: Network, rate: float, seconds: float) -> Row:
    """Let one peer send `rate` single messages per second for `seconds`, and return the figures of that round."""
    count = max(1, round(rate * seconds))
    found = require_complete(network.publish({PUBLISHER: count}, MESSAGE_BYTES, 1, rate, quiet=count / rate))
    return {"rate": rate, "cpu_us": found["cpu_us"], "pss_mib": network.memory()}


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
        for rate in options.rates:
            # This round does not count. It absorbs the work that the previous load has left, and forms the routes.
            run_paced(network, rate, options.paced_seconds / 2)
            for _ in range(options.rounds):
                rows.append(run_paced(network, rate, options.paced_seconds))
                print(json.dumps(rows[-1]), file=sys.stderr, flush=True)
    return rows


def with_key(rows: list[Row], key: str) -> list[Row]:
    """Return the saturated rounds for "burst", and the paced ones for "rate"."""
    return [row for row in rows if key in row]


def table(rows: list[Row]) -> str:
    lines = [HEAD]
    for burst in in_order(with_key(rows, "burst"), "burst"):
        rates, cpu, memory = (rounds_of(rows, name, burst=burst) for name in ("messages_a_second", "cpu_us", "pss_mib"))
        rate = f"{figure(median(rates))} ±{spread_percent(rates):.0f} %"
        load = f"saturated, {burst} per turn"
        lines.append(f"| {load} | {rate} | {figure(min(rates))} | {figure(median(cpu))} | {max(memory):.0f} |")
    for pace in in_order(with_key(rows, "rate"), "rate"):
        cpu, memory = (rounds_of(rows, name, rate=pace) for name in ("cpu_us", "pss_mib"))
        cost = f"{figure(median(cpu))} ±{spread_percent(cpu):.0f} %"
        lines.append(f"| paced, one sender | {pace:g} | – | {cost} | {max(memory):.0f} |")
    return "\n".join(lines)


def main(arguments: list[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.full_logs",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--peers", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=10, help="rounds for each burst size and each rate")
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of a saturated round")
    parser.add_argument("--bursts", type=int, nargs="+", default=[BULK, 1], help="messages per sender's turn")
    parser.add_argument("--rates", type=float, nargs="*", default=[40.0, 2.0], help="paced messages per second")
    parser.add_argument("--paced-seconds", type=float, default=20.0, help="duration of a paced round")
    parser.add_argument("--retention", type=int, metavar="BYTES", help="a smaller log, for a quick run")
    parser.add_argument("--folder", help="directory for the logs, on the disk to be measured")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options = parse_with_spread_limit(parser, arguments)
    numbers = options.rounds, options.seconds, options.paced_seconds, *options.bursts, *options.rates
    if options.peers < 2 or min(numbers) <= 0:
        parser.error("The benchmark needs at least two peers, and positive rounds, seconds, bursts and rates.")
    enter_network_namespace()
    if options.retention:
        os.environ[RETENTION_VARIABLE] = str(options.retention)
    rows = measure(options)
    logs = f"logs of {options.retention:,} bytes" if options.retention else "default logs"
    run = f"{options.peers} peers, {logs}, {options.rounds} rounds of {options.seconds:g} s"
    run += f" ({options.paced_seconds:g} s if paced)" if options.rates else ""
    run += f", {revision(ROOT)}, {machine()}."
    print(f"{table(rows)}\n\n{run}")
    if options.write:
        paced = samples_of(with_key(rows, "rate"), ("rate",), ("cpu_us",))
        require_steady(options, samples_of(rows, ("burst",), ("messages_a_second",)) | paced)
        write(options.write, table(rows), run)


if __name__ == "__main__":
    main()
