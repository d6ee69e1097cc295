"""Runs a peer in a subprocess, and calls its methods remotely."""

import json
import subprocess
import sys
from typing import Any

from tests.bench.meters import cpu_seconds

PEER = """
import json, sys, time
from attrs import evolve
from twisted_p2p import LAN, Network

advertise, rate, join = sys.argv[1:]
with Network(advertise=advertise or None, config=evolve(LAN, pieces_rate=int(rate))) as peer:
    if join:
        peer.join_network("127.0.0.1", int(join))
    print(peer.port, flush=True)
    for line in sys.stdin:
        call, *arguments = json.loads(line)
        began = time.perf_counter()
        result = getattr(peer, call)(*arguments)
        print(json.dumps([result, time.perf_counter() - began]), flush=True)
"""


class CalledPeer:
    """A `Network` in another process.

    Args:
        advertise: The address to advertise, or "" for the listen address.
        rate: The upload limit for files in bytes per second, or 0 for none.
        join: The local port to join through, or 0 to create a network.
    """

    def __init__(self, advertise: str = "", rate: int = 0, join: int = 0) -> None:
        command = [sys.executable, "-c", PEER, advertise, str(rate), str(join or "")]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.port = int(self._line())

    def _line(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline()

    def call(self, name: str, *arguments: object) -> tuple[Any, float]:
        """Call a method, and return its result and duration in seconds."""
        self.begin(name, *arguments)
        return self.end()

    def begin(self, name: str, *arguments: object) -> None:
        """Start a call without waiting for its result."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps([name, *arguments]) + "\n")
        self._process.stdin.flush()

    def end(self) -> tuple[Any, float]:
        """Wait for the pending call, and return its result and duration in seconds."""
        result, seconds = json.loads(self._line())
        return result, seconds

    @property
    def cpu(self) -> float:
        """The CPU seconds that the process has used."""
        return cpu_seconds(self._process.pid)

    def stop(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.communicate()
