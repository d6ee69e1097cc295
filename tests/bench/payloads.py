"""Measure messages of 64 KiB, as text and as bytes, against NATS with TLS and JetStream, in about three minutes.

    python -m tests.bench.payloads [--rounds 7] [--versions VERSION...] [--write docs]

Each load on loopback gets new networks, so that its cost does not depend on the earlier loads. They take turns in each
round. A ratio is the median of the rounds' ratios to NATS. An *awaiting* sender waits for the commit of each message. A
*pipelining* one waits for every 16th, much like `Network.broadcast` and the NATS client, which pipelines in all rows.
The rows for 100 Mbit/s have two peers, limit the sender's uplink, and need root. Linux only.
"""

import argparse
import json
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from tests.bench import network as networks_module
from tests.bench.broker import NOT_INSTALLED, is_nats_installed, nats_versions
from tests.bench.meters import enter_network_namespace, machine, revision
from tests.bench.network import Network
from tests.bench.overtaking import shape
from tests.bench.results.report import figure, ratio_with_range, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady
from tests.bench.scenarios import PUBLISHER, Load, warm
from tests.bench.systems import System
from tests.bench.versions import checkout
from tests.live import natlab
from tests.live.processes import Host

SIZE, WINDOW, MBITS = 65_536, 16, 100
LOADS = {
    "text, awaiting": {},
    "text, pipelining": {"window": WINDOW},
    "bytes, awaiting": {"is_binary": True},
    "bytes, pipelining": {"is_binary": True, "window": WINDOW},
}
DEFAULT_LOADS = [title for title in LOADS if title != "text, awaiting"]
"""`tests.bench.headline` publishes the remaining load."""
FIGURES = {"a_second": "deliveries per second", "cpu_us": "CPU per delivery, µs", "wire": "wire bytes per delivery"}


def alternate(networks: Sequence[Network], load: dict[str, Any], options: argparse.Namespace) -> list[list[Any]]:
    """Return each network's measurements for each round. An extra first round lets the buffers grow."""
    rounds: dict[Network, list[Any]] = {network: [] for network in networks}
    for number in range(options.rounds + 1):
        for network in networks[:: -1 if number % 2 else 1]:
            # On a virtual machine, the first touch of a free page can cost more than writing the log.
            touched = b"x" * (3 * SIZE * options.messages * len(network.workers))
            del touched
            row = network.publish({PUBLISHER: options.messages}, SIZE, 1, **load)
            print(json.dumps(row), file=sys.stderr, flush=True)
            if row["lost"] or row["wrong"]:
                raise SystemExit("Messages were lost or out of order.")
            rounds[network].append(row)
    measured = [rows[1:] for rows in rounds.values()]
    rates = {f"network {number}: rate": [row["a_second"] for row in rows] for number, rows in enumerate(measured)}
    require_steady(options, rates)
    return measured


def line(title: str, name: str, rounds: list[list[Any]]) -> str:
    """Return the table's line for one figure. The first network is NATS."""
    nats, *others = ([row[name] for row in rows] for rows in rounds)
    cells = [f"{title}: {FIGURES[name]}", figure(median(nats))]
    for values in others:
        cells += figure(median(values)), ratio_with_range(values, nats)
    return f"| {' | '.join(cells)} |"


def start(stack: ExitStack, system: System, peers: int, hosts: Sequence[Host] = ()) -> Network:
    """Start a network, and let its tree form."""
    network = stack.enter_context(Network(system, peers, hosts=hosts))
    network.join()
    warm(network, Load(steady=2), [PUBLISHER])
    return network


def lines(systems: Sequence[System], options: argparse.Namespace) -> Iterator[str]:
    """Run the loads, and yield the lines of the table."""
    for title in options.loads:
        with ExitStack() as stack:
            rounds = alternate([start(stack, system, options.peers) for system in systems], LOADS[title], options)
        yield from (line(title, name, rounds) for name in FIGURES if name != "wire" or "pipelining" in title)
    if options.loopback or (obstacle := natlab.available()):
        print(f"Skipping the slow link: {'not requested' if options.loopback else obstacle}.", file=sys.stderr)
        return
    with ExitStack() as stack:
        hosts = stack.enter_context(natlab.NatLab(3, [])).public
        shape(hosts[PUBLISHER].command, "eth0", MBITS)
        networks = [start(stack, system, 2, hosts) for system in systems]
        for title in (title for title in options.loads if "pipelining" in title):
            yield line(f"{title}, {MBITS} Mbit/s", "a_second", alternate(networks, LOADS[title], options))


def main() -> None:
    """Print the lines. `--write` publishes only the rates."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--versions", nargs="+", default=["."], help="releases, checkouts or commits")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=DEFAULT_LOADS, help="default: all but the first")
    parser.add_argument("--loopback", action="store_true", help="omit the rows for the slow link")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--peers", type=int, default=8)
    parser.add_argument("--messages", type=int, default=200, help="messages per round")
    parser.add_argument("--write", metavar="PATH", help="write the table between its markers in a page or folder")
    options = parse_with_spread_limit(parser, None)
    if not is_nats_installed():
        parser.error(NOT_INSTALLED)
    if not enter_network_namespace():
        print("Cannot create a network namespace; wire bytes include all loopback traffic.", file=sys.stderr)
    networks_module.POLL_INTERVAL = 0.1  # Each poll costs a peer CPU time.
    names = ["twisted_p2p" if version == "." else version for version in options.versions]
    head = ["measurement", "NATS", *(title for name in names for title in (name, "ratio (range)"))]
    heading = [f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
    rates = [*heading]
    print(*heading, sep="\n")
    with tempfile.TemporaryDirectory() as folder:
        trees = [checkout(version, Path(folder, str(number))) for number, version in enumerate(options.versions)]
        for row in lines([System("nats"), *(System("ours", tree) for tree in trees)], options):
            if FIGURES["a_second"] in row:
                rates.append(row)
            print(row, flush=True)
    if options.write:
        run = f"{options.peers} peers, {options.rounds} rounds, {revision()}, {machine()}. {nats_versions()}."
        write(f"{options.write}:payloads", "\n".join(rates), run)


if __name__ == "__main__":
    main()
