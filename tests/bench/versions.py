"""Compare two versions in one run: catch-up, start-up, bulk rate, single and large messages, idle CPU and consumers.

    python -m tests.bench.versions --before VERSION [--after .] [--rounds 5] [--cases catch-up start bulk ...]

A version is a release in tests/released, a checkout or a commit. Each round runs both versions, in alternating order.
Figures are medians, and ratios are the median and the range of the measurements' ratios.

catch-up: a peer returns and lacks `--behind` single messages, while another peer broadcasts 20 messages per second.
Times start when the peer is ready. start: the CPU time of a `Network` until it has joined, also as a multiple of that
of a Twisted program with one TLS connection. twistd: the CPU time of `twistd -n p2p --genesis` until it is idle, in
`--repeats` pairs per round. bulk, single, turns, idle and big: the scenarios `one`, `latency`, `turns`, `idle` and
`big` of `python -m tests.bench`. For these, a round starts a network of each version, and the two take `--repeats`
turns, because a shared machine can change its speed within seconds. consumers: the CPU time of a peer with a data
directory that receives `--messages` records, for each API and each kind of consumer. Linux only.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import median

from tests.bench import footprint, scenarios
from tests.bench.meters import enter_network_namespace, machine, process_seconds, thread_seconds
from tests.bench.network import Network
from tests.bench.results.report import figure
from tests.bench.scenarios import Load
from tests.bench.systems import System
from tests.live import netlab
from tests.live.processes import free_port
from tests.released import HERE as RELEASES
from tests.released import unpack
from twisted_p2p import Network as Peer

ROOT = Path(__file__).resolve().parents[2]
MISSED_SIZE, FRESH_SIZE, FRESH_RATE = 100, 50, 20.0
STARTS = 3
"""The starts of each program per round, of which the median counts."""
SETTLE_SECONDS = 0.3
"""The time after twistd has begun to listen in which its work still counts as part of the start."""
CONSUMERS = [
    *product(("Network", "AsyncNetwork", "Node"), ("loop", "subscribe", "on_message", "on_messages")),
    *product(("AsyncNetwork", "Node"), ("async-on_message",)),
]

Figures = dict[str, float]
Case = Callable[[Sequence[str], argparse.Namespace], Iterator[list[Figures]]]
"""One round, which yields pairs of measurements in the order of the given versions."""


def checkout(version: str, folder: Path) -> str:
    """Return the directory with the code of a version, which is unpacked into `folder` if necessary."""
    if (RELEASES / version / "code.tar.xz").is_file():
        unpack(RELEASES / version / "code.tar.xz", folder)
    elif Path(version, "twisted_p2p").is_dir():
        folder = Path(version).resolve()
    else:
        archive = subprocess.check_output(["git", "archive", version, "twisted_p2p"], cwd=ROOT)
        folder.mkdir()
        subprocess.run(["tar", "-x", "-C", str(folder)], input=archive, check=True)
    # Installed packages have bytecode.
    subprocess.run([sys.executable, "-m", "compileall", "-q", str(folder / "twisted_p2p")], check=True)
    return str(folder)


def catch_up(tree: str, options: argparse.Namespace) -> Figures:
    """Measure a peer that returns to two others."""
    with Network(System("ours", tree), 2) as network, tempfile.TemporaryDirectory() as folder:
        network.join()
        command = [sys.executable, str(ROOT / "tests/bench/peers/returning.py"), tree, folder, str(network.ports[1])]
        subprocess.run([*command, "0", "0"], check=True)
        network.publish({0: options.behind}, MISSED_SIZE, 1)
        network.workers[1].send(do="publish", count=10**6, size=FRESH_SIZE, burst=1, rate=FRESH_RATE)
        found = json.loads(subprocess.check_output([*command, str(options.behind), str(MISSED_SIZE)]))
    return {
        "wait for the first missed message, ms": found["first_ms"],
        "missed messages per second": found["a_second"],
        "longest delay of a fresh message, ms": found["fresh_ms"],
    }


def cpu_to_join(member: str, tree: str, peers: int) -> float:
    """Return the CPU seconds that a program of `member.py` needs to connect."""
    found = []
    with footprint.hosts(member, peers) as others:
        command = footprint.command(member, others.receive("port")["port"], 0, "")
        environment = {**os.environ, "PYTHONPATH": tree}
        for _ in range(STARTS):
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
                try:
                    footprint.wait(process, "joined")
                    found.append(thread_seconds(process.pid))
                finally:
                    process.kill()
    return median(found)


def start(tree: str, options: argparse.Namespace) -> Figures:
    """Measure the start of a `Network`, and of the bare Twisted program."""
    ours, bare = (cpu_to_join(member, tree, options.peers) for member in ("network", "tls"))
    return {"start-up CPU, s": ours, "start-up CPU, times bare Twisted with TLS": ours / bare}


def start_twistd(tree: str) -> Figures:
    """Measure the first start of the README's genesis."""
    with tempfile.TemporaryDirectory() as folder:
        command = [str(Path(sys.executable).with_name("twistd")), "-n", "p2p", "--genesis", "--port", str(free_port())]
        environment = {**os.environ, "PYTHONPATH": tree, "XDG_STATE_HOME": folder}
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, cwd=folder, env=environment
        ) as process:
            try:
                footprint.wait(process, "listening")
                time.sleep(SETTLE_SECONDS)
                return {"twistd: start-up CPU, s": process_seconds(process.pid)}
            finally:
                process.kill()


def twistd(trees: Sequence[str], options: argparse.Namespace) -> Iterator[list[Figures]]:
    """Start twistd with each version in turn."""
    for _ in range(options.repeats):
        yield [start_twistd(tree) for tree in trees]


def consumer_cpu(tree: str, api: str, consumer: str, count: int) -> Figures:
    """Measure a peer that passes `count` records to one consumer."""
    records = [{"number": number, "room": "kitchen", "celsius": 21.5, "tags": ["a", "b"]} for number in range(count)]
    with Peer(genesis=True) as sender, tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, str(ROOT / "tests/bench/peers/consuming.py"), tree, folder, str(sender.port)]
        with subprocess.Popen([*command, api, consumer], stdout=subprocess.PIPE, text=True) as process:
            try:
                footprint.wait(process, "joined")
                sender.broadcast_all([*records, None], "readings")
                seconds = float(process.stdout.readline())
                sender.stop()
            finally:
                process.kill()
    return {f"{api}, {consumer}: CPU µs per message": seconds / count * 1e6}


def consumers(trees: Sequence[str], options: argparse.Namespace) -> Iterator[list[Figures]]:
    """Measure each kind of consumer with each version in turn."""
    for api, consumer in CONSUMERS:
        yield [consumer_cpu(tree, api, consumer, options.messages) for tree in trees]


def in_turn(measure: Callable[[str, argparse.Namespace], Figures]) -> Case:
    """Return a case that measures one version after the other."""
    return lambda trees, options: iter([[measure(tree, options) for tree in trees]])


def scenario(name: str, labels: dict[str, str]) -> Case:
    """Return a case that runs a scenario on new networks, and reports the measurements that have a label."""

    def measure(network: Network, options: argparse.Namespace) -> Figures:
        found = scenarios.SCENARIOS[name](network, Load(options.messages, idle=options.idle))
        if found.get("lost") or found.get("wrong"):
            sys.exit(f"The scenario {name} lost or reordered messages with {network.system.tree}: {found}")
        return {label: found[key] for key, label in labels.items()}

    def play(trees: Sequence[str], options: argparse.Namespace) -> Iterator[list[Figures]]:
        peers, networks = options.peers, []
        with ExitStack() as stack:
            hosts = stack.enter_context(netlab.Lab(2 * peers, options.delay / 1000)).hosts if options.delay else []
            for side, tree in enumerate(trees):
                networks.append(stack.enter_context(Network(System("ours", tree), peers, hosts=hosts[side::2])))
                networks[-1].join()
            for _ in range(1 if name == "idle" else options.repeats):
                yield [measure(network, options) for network in networks]

    return play


CASES = {
    "catch-up": in_turn(catch_up),
    "start": in_turn(start),
    "twistd": twistd,
    "bulk": scenario("one", {"a_second": "bulk: deliveries per second", "cpu_us": "bulk: CPU µs per delivery"}),
    "single": scenario("latency", {"cpu_us": "single messages: CPU µs per delivery"}),
    "turns": scenario("turns", {"cpu_us": "single messages from all peers: CPU µs per delivery"}),
    "idle": scenario("idle", {"core_percent": "idle: % of a core"}),
    "big": scenario("big", {"a_second": "64 KiB: deliveries per second", "cpu_us": "64 KiB: CPU µs per delivery"}),
    "consumers": consumers,
}


def table(names: list[str], rounds: dict[str, tuple[list[float], list[float]]]) -> str:
    """Return a Markdown table with both versions' medians, and the ratio of the second to the first."""
    lines = [f"| | {names[0]} | {names[1]} | ratio | range |", "|---" * 5 + "|"]
    for label, (before, after) in rounds.items():
        ratios = [new / old if old else float("inf") for old, new in zip(before, after, strict=True)]
        cells = [label, figure(median(before)), figure(median(after)), f"{median(ratios):.2f}"]
        lines.append(f"| {' | '.join(cells)} | {min(ratios):.2f} to {max(ratios):.2f} |")
    return "\n".join(lines)


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.versions", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--before", required=True, metavar="VERSION")
    parser.add_argument("--after", default=".", metavar="VERSION")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--repeats", type=int, default=5, help="measurements on each network of a round")
    parser.add_argument("--delay", type=float, default=0, help="one-way delay between its hosts, in ms; needs root")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=[*CASES])
    parser.add_argument("--peers", type=int, default=8, help="network size, except for catch-up")
    parser.add_argument("--behind", type=int, default=10_000, help="messages that the returning peer has missed")
    parser.add_argument(
        "--messages", type=int, default=60_000, help="messages for bulk and consumers; big sends one in 300"
    )
    parser.add_argument("--idle", type=float, default=10.0, help="duration of the idle measurement, in seconds")
    options = parser.parse_args()
    enter_network_namespace()
    rounds: dict[str, tuple[list[float], list[float]]] = {}
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = folder
        trees = [checkout(getattr(options, name), Path(folder, name)) for name in ("before", "after")]
        for case in options.cases:
            for number in range(options.rounds):
                sides = (1, 0) if number % 2 else (0, 1)
                for pair in CASES[case]([trees[side] for side in sides], options):
                    for side, found in zip(sides, pair, strict=True):
                        print(("before", "after")[side], json.dumps(found, ensure_ascii=False), file=sys.stderr)
                        for label, value in found.items():
                            rounds.setdefault(label, ([], []))[side].append(value)
    names = ["this version" if name == "." else name for name in (options.before, options.after)]
    print(f"{table(names, rounds)}\n\n{options.peers} peers, {options.rounds} rounds, {machine()}.")


if __name__ == "__main__":
    main()
