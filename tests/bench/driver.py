"""The twisted_p2p driver for the harness that benchmarks several systems on one machine.

    PYTHONPATH=DRIVERS python tests/bench/driver.py --n 8 [--per 1] [--scenarios single,many,latency,big,kill]

DRIVERS is the folder that contains `benchlib.py`, which runs the scenarios and prints JSON lines. Peers use the default
settings: TLS, signatures, and a log on disk. `python -m tests.bench.rivals` runs this driver with the other drivers.
"""

from __future__ import annotations

import os
import sys
import tempfile
import threading
from importlib.metadata import version
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchlib import Worker, main, now, payload  # type: ignore[import-not-found]  # provided by the harness
from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread

from tests.bench.workers import bursts
from twisted_p2p import Node

BURST = 100
"""The messages broadcast per turn when no rate is set, as in the other drivers."""
FOLDER = "BENCH_FOLDER"
"""The environment variable that names the directory for the peers' logs."""


class Peers(Worker):  # type: ignore[misc]  # provided by the harness
    """The peers of one process, on a reactor in a thread."""

    def __init__(self, cfg: dict[str, Any]) -> None:
        super().__init__(cfg)
        from twisted.internet import reactor

        self.reactor: Any = reactor
        self.held: dict[int, Node] = {}
        threading.Thread(target=self.reactor.run, args=(False,), daemon=True).start()

    def start(self) -> dict[int, int]:
        """Start all peers, and return their ports."""
        return {number: blockingCallFromThread(self.reactor, self._start, number) for number in self.nodes}

    def _start(self, number: int) -> int:
        sink = self.sinks[number]

        def took(messages: list[Any]) -> None:
            for message in messages:
                sink.take(message.message)

        node = Node(self.reactor, genesis=number == 0, data_dir=f"{os.environ[FOLDER]}/{number}")
        node.on_messages(took)
        node.startService()
        self.held[number] = node
        return node.port

    def join(self, number: int, ports: dict[str, int]) -> None:
        """Start joining through the genesis peer."""
        if number:
            self.reactor.callFromThread(self.held[number].join_network, "127.0.0.1", ports["0"])

    def peers(self, number: int) -> int:
        """Return the number of other peers that a peer knows."""
        return len(self.held[number].nodes_in_network) - 1

    def publish(self, number: int, run: str, count: int, size: int, rate: float) -> list[float]:
        """Publish from the reactor thread, like a Twisted program and like the drivers for other event loops."""
        plan = self._publish(number, run, count, size, rate)
        times: list[float] = blockingCallFromThread(self.reactor, Deferred.fromCoroutine, plan)
        return times

    async def _publish(self, number: int, run: str, count: int, size: int, rate: float) -> list[float]:
        """Publish in bursts, each of which waits until the network has accepted the previous one."""
        begin, broadcast = now(), self.held[number].broadcast_all
        async for numbers in bursts(self.reactor, count, 1 if rate else BURST, rate):
            await broadcast([payload(run, number, each, size) for each in numbers])
        return [begin, now()]


def run(folder: str) -> None:
    """Run the scenarios, or act as one of their worker processes, with the logs in `folder`."""
    os.environ.setdefault(FOLDER, folder)
    main("twisted_p2p", lambda: f"on Twisted {version('twisted')}", "Python", Peers)


if __name__ == "__main__":
    if FOLDER in os.environ:
        run(os.environ[FOLDER])
    else:
        with tempfile.TemporaryDirectory() as made:
            run(made)
