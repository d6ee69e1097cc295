"""Measure one peer's memory, idle CPU and start-up time, and the run time of CLI commands.

    python -m tests.bench.footprint [--rounds 3] [--peers 8] [--messages 100000] [--seconds 20]
                                    [--write docs:footprint]

The baselines are a Twisted program with one TLS connection, and a NATS client if `nats-server` (Debian) and `nats-py`
(PyPI) are installed. The systems run in turn, and figures are medians of the rounds. Each is followed by its ratio to
the bare Twisted program, or to an empty Python program. Memory is the proportional set size (PSS). Linux only.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from tests.bench.broker import NOT_INSTALLED, Broker, is_nats_installed
from tests.bench.meters import enter_network_namespace, machine, memory, revision, thread_seconds
from tests.bench.peers.workers import Worker
from tests.bench.results.report import figure, ratio_with_range, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady
from tests.bench.scenarios import JOIN_SETTLING

FOLDER = Path(__file__).parent / "peers"
P2P = str(Path(sys.executable).with_name("p2p"))
BARE, NATS = "bare Twisted, TLS", "NATS client"
MEMBERS = {"`p2p run`, log on disk": "", "`Network`, log in memory": "network", BARE: "tls", NATS: "nats"}
"""The label of each measured program, and its name in `member.py`."""
COLUMNS = ("MiB, idle", "MiB after {count:,} messages", "idle: % of a core", "time to join, s", "CPU to join, s")
COMMANDS = {"`python -c pass`": [sys.executable, "-c", "pass"], "`p2p --help`": [P2P, "--help"]}
COMMANDS["`p2p status`"] = [P2P, "status"]
CALLS = 10
"""The number of runs of each command per round."""
SETTLING = 5.0
"""Seconds to wait for the activity after the messages to settle."""


@contextmanager
def hosts(member: str, peers: int) -> Iterator[Worker]:
    """Run the peers or the server that the measured program connects to."""
    with ExitStack() as stack:
        words: list[object] = ["tls"] if member == "tls" else ["ours", peers - 1]
        if member == "nats":
            words = ["nats", stack.enter_context(Broker()).port]
        worker = Worker(str(FOLDER / "hosts.py"), *words)
        stack.callback(worker.kill)
        yield worker


def command(member: str, port: int, count: int, folder: str) -> list[str]:
    """Return the command line of a measured program."""
    if member:
        return [sys.executable, str(FOLDER / "member.py"), member, str(port), str(count)]
    return [P2P, "run", "--no-console", "--join", f"127.0.0.1:{port}", "--data-dir", folder]


def measure(member: str, options: argparse.Namespace) -> tuple[list[float], dict[str, list[float]]]:
    """Return one program's figures in the order of `COLUMNS`, and for `p2p run` also the timings of the commands."""
    with hosts(member, options.peers) as others, tempfile.TemporaryDirectory() as folder:
        port = others.receive("port")["port"]
        began = time.monotonic()
        words = command(member, port, options.messages, folder)
        one = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        try:
            wait(one, "joined")
            joined, used = time.monotonic() - began, thread_seconds(one.pid)
            time.sleep(JOIN_SETTLING)
            before, began = thread_seconds(one.pid), time.monotonic()
            time.sleep(options.seconds)
            share = (thread_seconds(one.pid) - before) / (time.monotonic() - began) * 100
            idle = memory(one.pid)
            commands = {} if member else {name: seconds(words) for name, words in COMMANDS.items()}
            others.ask(do="talk", count=options.messages)
            if member:
                wait(one, "heard")
            time.sleep(SETTLING)
            return [idle, memory(one.pid), share, joined, used], commands
        finally:
            one.kill()
            one.wait()


def wait(process: subprocess.Popen[str], word: str) -> None:
    """Wait until the process prints `word`."""
    assert process.stdout is not None
    output = []
    for line in process.stdout:
        output.append(line)
        if word in line.lower():
            return
    raise EOFError(f"{process.args!r} exited: {''.join(output)}")


def seconds(words: list[str]) -> list[float]:
    """Return the median wall-clock and CPU seconds of a command."""
    found = []
    for _ in range(CALLS):
        used, began = os.times(), time.monotonic()
        subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
        now = os.times()
        cpu = now.children_user + now.children_system - used.children_user - used.children_system
        found.append((time.monotonic() - began, cpu))
    return [median(column) for column in zip(*found, strict=True)]


def table(head: list[str], rounds: dict[str, list[list[float]]], baseline: str) -> str:
    """Return a Markdown table with the medians, and below them their ratios to `baseline` unless that is nearly 0."""
    columns = {name: [*zip(*found, strict=True)] for name, found in rounds.items()}
    lines = ["| | " + " | ".join(head) + " |", "|---" * (len(head) + 1) + "|"]
    for name, row in columns.items():
        lines.append(f"| {name} | " + " | ".join(figure(median(values)) for values in row) + " |")
        if name != baseline:
            pairs = zip(row, columns[baseline], strict=True)
            ratios = [ratio_with_range(values, base) if median(base) >= 0.01 else "–" for values, base in pairs]
            lines.append("| *ratio* | " + " | ".join(ratios) + " |")
    return "\n".join(lines)


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.footprint",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--peers", type=int, default=8, help="network size, including the measured peer")
    parser.add_argument("--messages", type=int, default=100_000)
    parser.add_argument("--seconds", type=float, default=20.0, help="duration of the idle CPU measurement, in seconds")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the tables between the markers in a page or folder")
    options = parse_with_spread_limit(parser, None)
    enter_network_namespace()
    members = dict(MEMBERS)
    if not is_nats_installed():
        print(f"Skipping NATS. {NOT_INSTALLED}", file=sys.stderr)
        del members[NATS]
    rows: dict[str, list[list[float]]] = {name: [] for name in members}
    calls: dict[str, list[list[float]]] = {name: [] for name in COMMANDS}
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = folder
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # installed packages have bytecode
        for _ in range(options.rounds):
            for name, member in members.items():
                figures, commands = measure(member, options)
                print(name, figures, commands, file=sys.stderr, flush=True)
                rows[name].append(figures)
                for called, found in commands.items():
                    calls[called].append(found)
    head = [column.format(count=options.messages) for column in COLUMNS]
    text = f"{table(head, rows, BARE)}\n\n{table(['s', 's of CPU'], calls, next(iter(COMMANDS)))}"
    run = f"{options.peers} peers, {options.rounds} rounds, {revision()}, {machine()}."
    print(f"{text}\n\n{run}")
    # The idle CPU time is too close to zero for a relative limit.
    samples = {
        f"{name}: {title}": [figures[index] for figures in found]
        for name, found in rows.items()
        for index, title in enumerate(head)
        if "%" not in title
    }
    require_steady(options, samples | {name: [seconds for seconds, _ in found] for name, found in calls.items()})
    if options.write:
        write(options.write, text, run)


if __name__ == "__main__":
    main()
