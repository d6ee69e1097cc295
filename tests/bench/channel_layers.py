"""Compare the Django Channels layer with the two layers of channels_redis, on four workers and a private Redis server.

    python -m tests.bench.channel_layers [--rounds 3] [--write docs:layers]
    python -m tests.bench.channel_layers --workers 4 8 16 [--write docs:layer-cpu]

Each worker has one channel in one group. The rate is that of one worker's awaited `group_send` calls, until all workers
have received them. The delay is measured at 100 messages per second. Memory is the largest resident size after
`--megabytes` of messages, which only this layer is sent, because only it retains any. The last row is for a process
that imports the layer, sends once and exits.

With `--workers`, it measures the CPU time per message instead, over all processes including Redis, less their idle
load. The workers take turns to send 40 messages per second in total, each to a group with one member.
"""

import argparse
import contextlib
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from tests.bench.broker import redis_server
from tests.bench.meters import enter_network_namespace, machine, revision
from tests.bench.results.report import write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of

ROOT = Path(__file__).resolve().parents[2]
OURS, BUFFERED = "twisted_p2p", "with `buffered`"
BACKENDS = {
    "channels_redis": "channels_redis.core.RedisChannelLayer",
    "its pub/sub layer": "channels_redis.pubsub.RedisPubSubChannelLayer",
    OURS: "twisted_p2p.contrib.channels.ChannelLayer",
    BUFFERED: "twisted_p2p.contrib.channels.ChannelLayer",
}
FIGURES = {
    "rate": ("`group_send` calls per second, in a loop", ",.0f"),
    "together": ("the same from 100 concurrent tasks", ",.0f"),
    "delay": ("median delay, ms", ".1f"),
    "memory": ("MiB per worker", ".0f"),
    "once": ("CPU seconds to send once", ".2f"),
}


@contextlib.contextmanager
def running(command: list[str], **options: Any) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def ask(worker: subprocess.Popen[str], *request: object) -> Any:
    print(json.dumps(request), file=worker.stdin, flush=True)
    return json.loads(worker.stdout.readline())


def exchange(
    workers: list[subprocess.Popen[str]], count: int, *arguments: float, verb: str = "send"
) -> list[list[float]]:
    """Let the first worker send, and return the times of sending and of arrival at the others."""
    ask(workers[0], verb, count, *arguments)
    return [times for arrivals in [ask(worker, "collect", count) for worker in workers][1:] for times in arrivals]


def rate_of(times: list[list[float]]) -> float:
    return len(times) / 3 / (max(arrived for _, arrived in times) - min(sent for sent, _ in times))


def prepare(stack: contextlib.ExitStack, name: str) -> tuple[list[str], dict[str, str]]:
    """Start Redis if a layer needs it, and return the command and the environment of a worker."""
    folder, config = stack.enter_context(tempfile.TemporaryDirectory()), {"buffered": True} if name == BUFFERED else {}
    if name not in (OURS, BUFFERED):
        port = stack.enter_context(redis_server(folder))
        host = {"address": f"redis://127.0.0.1:{port}", "socket_timeout": 60, "max_connections": 1_000}
        config = {"hosts": [host], "capacity": 10_000}
    command = [sys.executable, str(ROOT / "tests/bench/peers/layer_worker.py"), BACKENDS[name], json.dumps(config)]
    return command, os.environ | {"XDG_STATE_HOME": folder, "PYTHONPATH": str(ROOT)}


def start_worker(stack: contextlib.ExitStack, command: list[str], environment: dict[str, str]) -> subprocess.Popen[str]:
    worker = stack.enter_context(running(command, env=environment))
    worker.stdout.readline()
    return worker


def cpu_seconds() -> float:
    """Return the CPU time of all child processes. psutil's has steps of 10 ms, which is too coarse."""
    threads = [each for child in psutil.Process().children() for each in Path(f"/proc/{child.pid}/task").iterdir()]
    return sum(int((each / "schedstat").read_bytes().split()[0]) for each in threads) / 1e9


def cpu_per_message(workers: list[subprocess.Popen[str]], messages: int) -> float:
    """Return the milliseconds of CPU time for a message to one user."""
    for worker in workers:  # the first messages open connections, and choose the routes
        ask(worker, "send", 3, 0.02, 200, "empty")
    before, count = cpu_seconds(), max(1, messages // len(workers))
    time.sleep(2)
    idle, before, began = (cpu_seconds() - before) / 2, cpu_seconds(), time.monotonic()
    for number, worker in enumerate(workers):
        request = "send", count, len(workers) / 40, 200, f"user{workers[number - 1].pid}"
        print(json.dumps(request), file=worker.stdin, flush=True)
        time.sleep(1 / 40)
    for worker in workers:
        worker.stdout.readline()
        ask(worker, "collect", count)
    return 1000 * (cpu_seconds() - before - idle * (time.monotonic() - began)) / count / len(workers)


def measure_cpu(name: str, options: argparse.Namespace) -> dict[str, Any]:
    """Run one round with one layer and a growing number of workers."""
    with contextlib.ExitStack() as stack:
        program, workers, row = prepare(stack, name), [], {"system": name}
        for size in sorted(options.workers):
            workers += [start_worker(stack, *program) for _ in range(size - len(workers))]
            row[str(size)] = cpu_per_message(workers, options.messages // 20)
    return row


def measure(name: str, options: argparse.Namespace) -> dict[str, Any]:
    """Run one round with one layer."""
    with contextlib.ExitStack() as stack:
        command, environment = prepare(stack, name)
        workers = [start_worker(stack, command, environment) for _ in range(4)]
        exchange(workers, 50, 0.01)
        delay = median(arrived - sent for sent, arrived in exchange(workers, options.messages // 10, 0.01))
        count = options.messages // 5 if name == "channels_redis" else options.messages
        rate, together = rate_of(exchange(workers, count)), rate_of(exchange(workers, count, 100, verb="together"))
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        subprocess.run([*command, "once"], env=environment, check=True)
        once = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before
        for worker in workers:
            ask(worker, "collect", 1)
        for _ in range(options.megabytes // 10 if name in (OURS, BUFFERED) else 0):
            exchange(workers, 50, 0, 200_000)
        memory = max(psutil.Process(worker.pid).memory_info().rss for worker in workers) / 2**20
    return {"system": name, "rate": rate, "together": together, "delay": delay * 1000, "memory": memory, "once": once}


def main() -> None:
    """Run the benchmark, and print or write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--messages", type=int, default=3_000, help="for the rate [default: %(default)s]")
    parser.add_argument("--megabytes", type=int, default=300, help="sent before memory is read [default: %(default)s]")
    parser.add_argument("--workers", type=int, nargs="+", help="measure the CPU per message at these sizes instead")
    parser.add_argument("--write", metavar="PATH:NAME", help="replace the marked table")
    options = parse_with_spread_limit(parser, None)
    if options.rounds < 1 or options.messages < 10 or min(options.workers or [1]) < 1:
        parser.error("The benchmark needs at least one round, one worker and ten messages.")
    if shutil.which("redis-server") is None:
        parser.error("Redis is not installed. Run `apt-get install redis-server`.")
    enter_network_namespace()
    heading, names, figures, run_round = "four workers", [*BACKENDS], FIGURES, measure
    if options.workers:
        heading, run_round = "CPU per message, ms", measure_cpu
        figures = {str(size): (f"{size} workers", ".1f") for size in options.workers}
        names.remove(BUFFERED)
    rows = [run_round(name, options) for _ in range(options.rounds) for name in names]
    lines = [f"| {heading} | {' | '.join(names)} |", "|---" * (len(names) + 1) + "|"]
    for figure, (title, style) in figures.items():
        cells = [format(median(row[figure] for row in rows if row["system"] == name), style) for name in names]
        lines.append(f"| {title} | {' | '.join(cells)} |")
    redis = subprocess.check_output(["redis-server", "--version"], text=True).split()[2].removeprefix("v=")
    run = f"{options.rounds} rounds, {revision(ROOT)}, {machine()}. "
    run += f"Redis {redis}, channels_redis {version('channels_redis')}."
    print("\n".join(lines), run, sep="\n\n")
    require_steady(options, samples_of(rows, ["system"], [*figures]))
    if options.write:
        write(options.write, "\n".join(lines), run)


if __name__ == "__main__":
    main()
