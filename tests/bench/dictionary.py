"""Benchmark a shared dictionary against plain broadcasts of the same values.

    python tests/bench/dictionary.py [--rounds 3] [--keys 100000] [--write docs:dictionary]

One process writes the values. A second process then joins and receives them all, by dictionary synchronisation or as
broadcast history. Each round uses new processes and data directories. Linux only.
"""

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench.meters import cpu_seconds, machine, revision
from tests.bench.peers.workers import Worker, respond
from tests.bench.results.report import write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of

VALUE = "x" * 23
"""25 bytes as JSON."""
ROWS = {
    "write": "write all keys, s",
    "newcomer": "synchronise a new peer, s",
    "cpu": "CPU of the serving peer, s",
    "memory": "memory growth of the serving peer, MiB",
    "open": "open after a restart, s",
    "copy": "`dict(…)`, s",
}
Measurements = dict[str, float]


def work(kind: str, folder: str, port: int) -> None:
    """Run a worker process, which executes commands and reports their durations."""
    from twisted_p2p import History, Network

    is_shared = kind == "dictionary"
    with Network(data_dir=folder, history=None if is_shared else History()) as peer:

        def fill(count: int) -> None:
            if is_shared:
                scores = peer.dictionary("scores")
                scores.update({f"key {number}": VALUE for number in range(count)})
                scores.who_has(f"key {count - 1}", None)
            else:
                for number in range(count):
                    last = peer.broadcast([f"key {number}", VALUE])
                peer.who_has(last, None)

        def join(count: int) -> None:
            peer.join_network("127.0.0.1", port)
            if is_shared:
                scores = peer.dictionary("scores")
                scores.when_complete(None)
                assert len(scores) == count, len(scores)
            else:
                peer.when_caught_up(None)

        handlers: dict[str, Callable[[int], object]] = {
            "write": fill,
            "newcomer": join,
            "open": lambda _: peer.dictionary("scores"),
            "copy": lambda _: dict(peer.dictionary("scores")),
        }
        respond(port=peer.port)
        for line in sys.stdin:
            command = json.loads(line)
            began = time.perf_counter()
            handlers[command["do"]](command["count"])
            respond(**{command["do"]: time.perf_counter() - began})


def play(kind: str, count: int) -> Measurements:
    """Run one round."""
    found: Measurements = {}

    def ask(worker: Worker, what: str) -> None:
        found[what] = worker.ask(do=what, count=count)[what]

    with tempfile.TemporaryDirectory() as folder:
        server = Worker(__file__, "--work", kind, f"{folder}/giver", 0)
        port = server.receive("port")["port"]
        before = server.memory()["pss_mib"]
        ask(server, "write")
        time.sleep(1)  # let the pending writes finish
        found["memory"] = server.memory()["pss_mib"] - before
        newcomer = Worker(__file__, "--work", kind, f"{folder}/newcomer", port)
        newcomer.receive("port")
        cpu = cpu_seconds(server.process.pid)
        ask(newcomer, "newcomer")
        found["cpu"] = cpu_seconds(server.process.pid) - cpu
        newcomer.end()
        server.end()
        if kind == "dictionary":
            again = Worker(__file__, "--work", kind, f"{folder}/giver", 0)
            again.receive("port")
            ask(again, "open")
            ask(again, "copy")
            again.end()
    return found


def table(rounds: dict[str, list[Measurements]]) -> str:
    """Return a Markdown table of the medians."""
    lines = ["| | dictionary | broadcasts |", "|---|---|---|"]
    for name, text in ROWS.items():
        cells = [
            f"{median(found[name] for found in rounds[kind]):.2g}" if name in rounds[kind][0] else ""
            for kind in ("dictionary", "broadcasts")
        ]
        lines.append(f"| {text} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print or write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options: Any = parse_with_spread_limit(parser, arguments)
    rounds: dict[str, list[Measurements]] = {"dictionary": [], "broadcasts": []}
    for _ in range(options.rounds):
        for kind, found in rounds.items():
            found.append(play(kind, options.keys))
    text = table(rounds)
    run = f"{options.keys:,} keys with values of 25 bytes, {options.rounds} rounds, {revision()}, {machine()}."
    print(f"{text}\n{run}")
    rows = [{"kind": kind, **measured} for kind, found in rounds.items() for measured in found]
    require_steady(options, samples_of(rows, ("kind",), ("write", "newcomer", "open")))
    if options.write:
        write(options.write, text, run)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--work"]:
        work(sys.argv[2], sys.argv[3], int(sys.argv[4]))
    else:
        main()
