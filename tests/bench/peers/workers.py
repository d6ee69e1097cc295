"""Benchmark worker processes, which exchange commands and responses as JSON lines."""

import json
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

ADDRESS_VARIABLE = "BENCH_ADDRESS"
"""The environment variable with the address of a worker's emulated host. Without it, the worker uses loopback."""
RETENTION_VARIABLE = "BENCH_RETENTION"
"""The environment variable with the size of a worker's log in bytes, if that is not the default."""


class Worker:
    """A handle to a worker process.

    Args:
        script: The worker's program, which calls `serve_commands`.
        words: The program's arguments.
        prefix: The command that runs the program, for example in a network namespace.
        python: The interpreter for a Python program.
    """

    def __init__(self, script: str, *words: object, prefix: Sequence[str] = (), python: str = sys.executable) -> None:
        argv = [*prefix, "node" if script.endswith(".mjs") else python, script, *map(str, words)]
        self.began = time.monotonic()
        self.process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def send(self, **command: object) -> None:
        """Send a command, whose name is in `do`."""
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps(command) + "\n")
        self.process.stdin.flush()

    def receive(self, key: str = "") -> dict[str, Any]:
        """Return the next response, or the next one that contains `key`."""
        assert self.process.stdout is not None
        while True:
            line = self.process.stdout.readline()
            if not line:
                raise EOFError(f"{self.process.args!r} exited")
            answer: dict[str, Any] = json.loads(line)
            if not key or key in answer:
                return answer

    def ask(self, **command: object) -> dict[str, Any]:
        """Send a command, and return the response that contains its name."""
        self.send(**command)
        return self.receive(str(command["do"]))

    def memory(self) -> dict[str, float]:
        """Return the current PSS and the peak RSS, in MiB."""
        found = {}
        for file, name, ours in (("smaps_rollup", "Pss:", "pss_mib"), ("status", "VmHWM:", "peak_mib")):
            for line in Path(f"/proc/{self.process.pid}/{file}").read_text(encoding="utf-8").splitlines():
                if line.startswith(name):
                    found[ours] = int(line.split()[1]) / 1024
        return found

    def end(self) -> None:
        """Close the worker's stdin, and wait for it to exit."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        self.process.wait(30)

    def kill(self) -> None:
        """Kill the worker."""
        self.process.kill()
        self.process.wait(30)


def respond(**answer: object) -> None:
    """Send a response from a worker."""
    print(json.dumps(answer), flush=True)


def serve_commands(handlers: dict[str, Callable[[dict[str, Any]], object]], end: Callable[[], object]) -> None:
    """Dispatch a worker's commands to `handlers` by name, and call `end` when stdin closes."""
    from twisted.internet.protocol import connectionDone
    from twisted.internet.stdio import StandardIO
    from twisted.protocols.basic import LineOnlyReceiver
    from twisted.python.failure import Failure

    class Commands(LineOnlyReceiver):
        delimiter = b"\n"

        def lineReceived(self, line: bytes) -> None:
            command = json.loads(line)
            handlers[command["do"]](command)

        def connectionLost(self, reason: Failure = connectionDone) -> None:
            end()

    StandardIO(Commands())
    os.set_blocking(sys.stdout.fileno(), True)  # otherwise `respond` truncates a response that exceeds the pipe's size


async def bursts(clock: Any, count: int, burst: int, rate: float) -> AsyncIterator[range]:
    """Yield the numbers of `count` messages in bursts, each when it is due.

    Args:
        clock: The reactor.
        rate: Messages per second, or 0 for no pacing.
    """
    from twisted.internet.task import deferLater

    begin = time.monotonic()
    for first in range(0, count, burst):
        if rate:
            await deferLater(clock, max(0.0, begin + first / rate - time.monotonic()), lambda: None)
        yield range(first, min(first + burst, count))


def due_times(start: float, steps: Sequence[Sequence[float]], phase: float) -> Iterator[float]:
    """Yield the time at which each message of a schedule is due.

    Args:
        start: When the first step begins.
        steps: The messages per second and the seconds of each step.
        phase: The fraction of an interval by which all messages are delayed, so that senders can take turns.
    """
    for rate, seconds in steps:
        while phase < rate * seconds:
            yield start + phase / rate
            phase += 1
        start, phase = start + seconds, phase - rate * seconds


class TurnProbe:
    """Records the longest turns of an epoll reactor, excluding the waits for events.

    On a busy machine, other processes interrupt a turn, so `cpu` records only the reactor thread's own time.
    """

    def __init__(self, reactor: Any) -> None:
        self._poller = reactor._poller
        self._wall, self._cpu = time.monotonic(), time.thread_time()
        self.reset()
        reactor._poller = self

    def reset(self) -> None:
        """Reset the maxima."""
        self.wall = self.cpu = 0.0
        self.over = 0

    def poll(self, *arguments: Any) -> Any:
        """Record the turn that has ended, and wait for events."""
        wall, cpu = time.monotonic() - self._wall, time.thread_time() - self._cpu
        self.wall, self.cpu = max(self.wall, wall), max(self.cpu, cpu)
        self.over += wall > 0.05
        try:
            return self._poller.poll(*arguments)
        finally:
            self._wall, self._cpu = time.monotonic(), time.thread_time()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._poller, name)

    def results(self) -> dict[str, float]:
        """Return the longest turn in milliseconds, and the number of turns over 50 ms."""
        return {"turn_ms": self.wall * 1e3, "turn_cpu_ms": self.cpu * 1e3, "turns_over_50_ms": self.over}
