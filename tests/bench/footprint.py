"""What one peer takes: memory, CPU while nothing happens, and the time until it is there; and what commands take.

    python -m tests.bench.footprint [--rounds 3] [--peers 8] [--messages 100000] [--seconds 20]
                                    [--write docs/reference/performance.md:footprint]

Beside ours stand a program that holds one TLS connection by Twisted, and a client of NATS where `nats-server` (a
package of Debian) and `nats-py` (of PyPI) are installed. All take turns; the figures are medians of the rounds. In
brackets stands how many times as much it is as of the bare Twisted program, or of a Python that does nothing. Memory is
the proportional set size: what a process shares with others counts in parts. Linux only.
"""

from __future__ import annotations

import argparse
import importlib.util
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from tests.bench.meters import be_alone, machine, memory, thread_seconds
from tests.bench.report import figure, write
from tests.bench.workers import Worker

FOLDER = Path(__file__).parent
P2P = str(Path(sys.executable).with_name("p2p"))
BARE, NATS = "bare Twisted, TLS", "a client of NATS"
MEMBERS = {"`p2p run`, log on disk": "", "`Network`, log in memory": "network", BARE: "tls", NATS: "nats"}
"""What is measured, and its name in `member.py`."""
COLUMNS = ("MiB, idle", "MiB after {count:,} messages", "idle: % of a core", "s until joined", "s of CPU until then")
COMMANDS = {"`python -c pass`": [sys.executable, "-c", "pass"], "`p2p --help`": [P2P, "--help"]}
COMMANDS["`p2p status`"] = [P2P, "status"]
CALLS = 10
"""How often each command is called in a round."""
SETTLING = 5.0
"""Seconds after which a join has left nothing to do."""


@contextmanager
def hosts(member: str, peers: int) -> Iterator[Worker]:
    """Those whom a member connects to."""
    server, port = None, 0
    if member == "nats":
        server = subprocess.Popen(["nats-server", "-a", "127.0.0.1", "-p", "-1"], stderr=subprocess.PIPE, text=True)
        assert server.stderr is not None
        port = next(
            int(found[1]) for line in server.stderr if (found := re.search(r"client connections.*:(\d+)", line))
        )
    words = {"nats": ["nats", port], "tls": ["tls"]}.get(member, ["ours", peers - 1])
    worker = Worker(str(FOLDER / "hosts.py"), *words)
    try:
        yield worker
    finally:
        worker.kill()
        if server is not None:
            server.kill()
            server.wait()


def command(member: str, port: int, count: int, folder: str) -> list[str]:
    """How a member is started."""
    if member:
        return [sys.executable, str(FOLDER / "member.py"), member, str(port), str(count)]
    return [P2P, "run", "--no-console", "--join", f"127.0.0.1:{port}", "--data-dir", folder]


def measure(member: str, options: argparse.Namespace) -> tuple[list[float], dict[str, list[float]]]:
    """The figures of one member, in the order of `COLUMNS`; and of commands, if it is a peer that these find."""
    with hosts(member, options.peers) as others, tempfile.TemporaryDirectory() as folder:
        port = others.hear("port")["port"]
        began = time.monotonic()
        words = command(member, port, options.messages, folder)
        one = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        try:
            wait(one, "joined")
            joined, used = time.monotonic() - began, thread_seconds(one.pid)
            time.sleep(SETTLING)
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
    """Until it has said this."""
    assert process.stdout is not None
    said = []
    for line in process.stdout:
        said.append(line)
        if word in line.lower():
            return
    raise EOFError(f"{process.args!r} has ended: {''.join(said)}")


def seconds(words: list[str]) -> list[float]:
    """What a command takes until it has ended, and of CPU; medians of some calls."""
    found = []
    for _ in range(CALLS):
        used, began = os.times(), time.monotonic()
        subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
        now = os.times()
        cpu = now.children_user + now.children_system - used.children_user - used.children_system
        found.append((time.monotonic() - began, cpu))
    return [median(column) for column in zip(*found, strict=True)]


def table(head: list[str], rows: dict[str, list[float]], beside: str) -> str:
    """In Markdown, each figure with how many times as much it is as that of the row `beside`."""
    lines = ["| | " + " | ".join(head) + " |", "|---" * (len(head) + 1) + "|"]
    for name, row in rows.items():
        cells = [
            f"{figure(value)} ({value / base:.2f})" if name != beside and base else figure(value)
            for value, base in zip(row, rows[beside], strict=True)
        ]
        lines.append(f"| {name} | " + " | ".join(cells) + " |")
    return "\n".join(lines)


def main() -> None:
    """Measure, and print."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.footprint",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--peers", type=int, default=8, help="of the network, the measured one included")
    parser.add_argument("--messages", type=int, default=100_000)
    parser.add_argument("--seconds", type=float, default=20.0, help="over which idle CPU is measured")
    parser.add_argument("--write", metavar="FILE:MARK", help="put the tables between these marks of a document")
    options = parser.parse_args()
    be_alone()
    members = dict(MEMBERS)
    if shutil.which("nats-server") is None or importlib.util.find_spec("nats") is None:
        print("nats-server or nats-py is not installed: without NATS", file=sys.stderr)
        del members[NATS]
    rows: dict[str, list[list[float]]] = {name: [] for name in members}
    calls: dict[str, list[list[float]]] = {name: [] for name in COMMANDS}
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = folder
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # what is installed has been compiled
        for _ in range(options.rounds):
            for name, member in members.items():
                figures, commands = measure(member, options)
                print(name, figures, commands, file=sys.stderr, flush=True)
                rows[name].append(figures)
                for called, found in commands.items():
                    calls[called].append(found)
    middles, called = (
        {name: [median(column) for column in zip(*found, strict=True)] for name, found in each.items()}
        for each in (rows, calls)
    )
    head = [column.format(count=options.messages) for column in COLUMNS]
    text = f"{table(head, middles, BARE)}\n\n{table(['s', 's of CPU'], called, next(iter(COMMANDS)))}\n\n"
    text += f"{options.peers} peers, {machine()}."
    print(text)
    if options.write:
        write(options.write, text)


if __name__ == "__main__":
    main()
