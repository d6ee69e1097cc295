"""Runs each public operation at full speed for a minute, and checks every result.

    python -m tests.bench.sustained [--seconds 60] [--cases ask send]

Each case has two new processes on loopback, with `AsyncNetwork`, data directories and the default settings. A rate
limit shows as a lower rate in the last sixth of the run than in the first. The exit code is 1 after a wrong result, a
loss or a closed link.
"""

import argparse
import asyncio
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from subprocess import PIPE
from typing import Any

from twisted_p2p import AsyncNetwork, Changed, Direct, Message, P2PError

TASKS = {
    "broadcast": 1,
    "send": 50,
    "ask": 50,
    "ask_all": 20,
    "stream": 8,
    "receipts": 50,
    "dictionary": 1,
    "files": 8,
}
"""The cases, each with its number of concurrent callers. `Caller` has a method for each."""
STREAM_ITEMS, KEYS, FILE_BYTES = 100, 1_000, 10_000
REPORT_TIMEOUT = 60.0
"""The seconds for which the worker may lag behind at the end."""


def content(number: int) -> bytes:
    return random.Random(number).randbytes(FILE_BYTES)


def watch(peer: AsyncNetwork, problems: Counter[str]) -> None:
    """Count a peer's gaps and closed links as problems."""

    def on_change(change: Changed) -> None:
        if change.kind in ("link-down", "failed"):
            problems[f"{change.kind.value}: {change.reason}"] += 1

    peer.on_change(on_change)
    peer.on_gap(lambda gap: problems.update(["gap"]))


class Worker:
    """The peer that receives and responds."""

    def __init__(self, peer: AsyncNetwork) -> None:
        self.peer, self.received, self.problems = peer, 0, Counter[str]()
        watch(peer, self.problems)
        self.reading = asyncio.create_task(self.read_log())
        peer.on_direct(self.receive, topic="send")
        peer.on_direct(lambda request: request.value, topic="echo")
        peer.on_direct(self.produce, topic="stream")
        peer.on_direct(lambda request: peer.share(content(request.value), "file"), topic="share")
        peer.on_direct(lambda request: peer.unshare(request.value), topic="unshare")
        peer.on_direct(self.report, topic="report")

    async def read_log(self) -> None:
        """Check the broadcasts. A callback would get gaps by design, because this peer is slower than the sender."""
        async for message in self.peer.messages():
            if isinstance(message, Message):
                self.receive(message)

    def receive(self, message: Message | Direct) -> None:
        if message.value != self.received:
            self.problems["lost, repeated or out of order"] += 1
        self.received = message.value + 1

    def produce(self, request: Direct) -> Iterator[int]:
        yield from range(request.value, request.value + STREAM_ITEMS)

    async def report(self, request: Direct) -> list[Any]:
        return [self.received, dict(await self.peer.dictionary("bench")), self.problems]


class Caller:
    """The peer that drives a case. Each case's method performs operation `number`, and returns whether it was right."""

    def __init__(self, peer: AsyncNetwork, worker: str, entries: Any) -> None:
        self.peer, self.worker, self.entries = peer, worker, entries
        self.sent, self.written, self.problems = 0, dict[str, int](), Counter[str]()
        watch(peer, self.problems)

    async def broadcast(self, number: int) -> bool:
        self.sent += 1
        return bool(await self.peer.broadcast(number))

    async def send(self, number: int) -> bool:
        self.sent += 1
        await self.peer.send(self.worker, number, "send")
        return True

    async def ask(self, number: int) -> bool:
        return bool(await self.peer.ask(self.worker, number, "echo") == number)

    async def ask_all(self, number: int) -> bool:
        return await self.peer.ask_all(number, "echo") == {self.worker: number}

    async def stream(self, number: int) -> bool:
        items = [item async for item in self.peer.ask_stream(self.worker, number, "stream")]
        return items == [*range(number, number + STREAM_ITEMS)]

    async def receipts(self, number: int) -> bool:
        self.sent += 1
        return (await self.peer.who_has(await self.peer.broadcast(number))).has == (self.worker,)

    async def dictionary(self, number: int) -> bool:
        key = str(number % KEYS)
        self.written[key] = number
        await self.entries.set(key, number)
        return bool(self.entries[key] == number)

    async def files(self, number: int) -> bool:
        file = await self.peer.ask(self.worker, number, "share")
        is_right = await self.peer.fetch(file) == content(number)
        return await self.peer.ask(self.worker, file, "unshare") and is_right

    async def run(self, case: str, seconds: float) -> list[float]:
        """Run a case, and return the operations per second in each sixth of the time."""
        numbers, sixths, start = count(), Counter[int](), time.monotonic()

        async def loop() -> None:
            while time.monotonic() < start + seconds:
                try:
                    if not await getattr(self, case)(next(numbers)):
                        self.problems["wrong result"] += 1
                except P2PError as error:
                    self.problems[repr(error)] += 1
                sixths[int(6 * (time.monotonic() - start) / seconds)] += 1

        await asyncio.gather(*(loop() for _ in range(TASKS[case])))
        return [sixths[sixth] * 6 / seconds for sixth in range(6)]

    async def check_worker(self) -> None:
        """Wait until the worker has every message and entry, and collect its problems."""
        deadline = time.monotonic() + REPORT_TIMEOUT
        while True:
            received, entries, problems = await self.peer.ask(self.worker, None, "report", REPORT_TIMEOUT)
            if (received, entries) == (self.sent, self.written):
                break
            if time.monotonic() > deadline:
                self.problems["messages or entries are missing"] += 1
                break
            await asyncio.sleep(0.1)
        self.problems.update(problems)


async def serve(folder: Path) -> None:
    """Run the worker until its standard input closes."""
    async with AsyncNetwork(genesis=True, data_dir=folder) as peer:
        worker = Worker(peer)
        await peer.dictionary("bench")
        print(peer.id, peer.port, flush=True)
        await asyncio.to_thread(sys.stdin.read)
        worker.reading.cancel()


async def measure(case: str, seconds: float, folder: Path) -> bool:
    """Run one case, print its row, and return whether it had no problems."""
    command = [sys.executable, "-m", "tests.bench.sustained", "--worker", str(folder / "worker")]
    child = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
    assert child.stdin is not None and child.stdout is not None
    try:
        worker, port = (await child.stdout.readline()).decode().split()
        async with AsyncNetwork(data_dir=folder / "caller") as peer:
            await peer.join_network("127.0.0.1", int(port))
            caller = Caller(peer, worker, await peer.dictionary("bench"))
            rates = await caller.run(case, seconds)
            await caller.check_worker()
            problems = "; ".join(f"{times:,} times {what}" for what, times in caller.problems.items())
    finally:
        child.stdin.close()
        await child.wait()
    print(f"| {case} | {TASKS[case]} | {rates[0]:,.1f} | {rates[-1]:,.1f} | {problems or 'none'} |", flush=True)
    return not problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60.0, help="the duration of each case (default: 60)")
    parser.add_argument("--cases", nargs="+", choices=TASKS, default=[*TASKS], help="the cases to run (default: all)")
    parser.add_argument("--worker", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        asyncio.run(serve(options.worker))
        return
    print("| case | callers | per second, first sixth | last sixth | problems |\n| --- | --- | --- | --- | --- |")
    results = []
    for case in options.cases:
        with tempfile.TemporaryDirectory() as folder:
            results.append(asyncio.run(measure(case, options.seconds, Path(folder))))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
