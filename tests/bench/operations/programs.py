"""Starts the peers, commands and servers of a trial, in its current directory and on loopback."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from http.client import HTTPConnection, HTTPResponse
from typing import Any

from tests.bench.broker import HOST, redis_server
from tests.bench.operations.trial import TIMEOUT, Trial
from tests.live.processes import free_port, is_listening
from twisted_p2p import Network

P2P = (sys.executable, "-m", "twisted_p2p")


def run(*command: str, stdin: Any = subprocess.DEVNULL) -> None:
    """Run a command to its end. It has no timeout of its own, because `subprocess` would poll for that."""
    subprocess.run(command, check=True, stdin=stdin, stdout=subprocess.DEVNULL)


def spawn(trial: Trial, *command: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
    """Start a process, which is killed at the end of the trial."""
    process = trial.stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=stdout))
    trial.stack.callback(process.kill)
    return process


def start_peer(trial: Trial, folder: str | None = None, join: int | None = None) -> Network:
    """Start a peer in this process, and join through the port `join`."""
    peer = trial.stack.enter_context(Network(HOST, data_dir=folder))
    if join:
        peer.join_network(HOST, join)
    return peer


def start_redis(trial: Trial, folder: str = "redis") -> int:
    """Start Redis with an append-only file, and return its port."""
    os.makedirs(folder, exist_ok=True)
    return trial.stack.enter_context(redis_server(folder, "--appendonly", "yes"))


class Daemon:
    """A peer in a process of its own, which is ready when the constructor returns.

    Attributes:
        address: The value for another peer's `--join`.
        web: A connection to its HTTP API.
    """

    def __init__(self, trial: Trial, folder: str, *options: str, command: Sequence[str] = ("run", "--no-console")):
        self.port, self._web_port = free_port(), free_port()
        self.address, self.web = f"{HOST}:{self.port}", HTTPConnection(HOST, self._web_port, timeout=TIMEOUT)
        ports = "--port", str(self.port), "--web", str(self._web_port)
        self._process = spawn(trial, *P2P, *command, *ports, "--data-dir", folder, *options)
        trial.stack.callback(self.web.close)
        trial.wait_until(self._is_ready, f"the peer {folder}")

    def _is_ready(self) -> bool:
        assert self._process.poll() is None, f"{self._process.args} has exited with {self._process.returncode}."
        if not is_listening(self._web_port):
            return False
        response = self.request("GET", "/readyz")
        response.read()
        return response.status == 200

    def request(self, method: str, path: str, body: Any = None) -> HTTPResponse:
        """Send a request, and return the unread response."""
        headers = {} if body is None else {"Content-Type": "application/json"}
        self.web.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        return self.web.getresponse()

    def call(self, method: str, path: str, body: Any = None) -> None:
        """Send a request that must succeed."""
        response = self.request(method, path, body)
        data = response.read()
        assert response.status == 200, data
