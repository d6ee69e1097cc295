"""A fork server that starts peers ten times faster, by forking a process that has already imported their modules.

A fork runs the same program as a new interpreter would, with the same arguments, working directory, environment and
files. Tests of start-up itself have the mark `real_start`, and get a new interpreter for each peer.
"""

import array
import atexit
import ctypes
import functools
import gc
import importlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

IN_NAMESPACE = ["ip", "netns", "exec"]
"""The command prefix, followed by the namespace's name, that runs a program in a network namespace."""
MODULES = "twisted_p2p", "twisted_p2p.cli.offline_bans", "tests.live.publisher"
"""The modules that a fork can run in place of `python -m`."""
SCRIPTS = "twistd", "twist"
"""The scripts that a fork can run. They are in the same directory as the interpreter."""
POLL = 0.01
"""Seconds between checks for process exit."""
LENGTH = 4
"""The size in bytes of a message's length prefix."""


class Child:
    """A process started by the fork server. Implements the parts of `subprocess.Popen` that the tests use."""

    def __init__(self, nursery: ForkServer, pid: int, command: Sequence[str], stdin: IO[bytes] | None) -> None:
        self._nursery = nursery
        self.pid, self.args, self.stdin = pid, list(command), stdin
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Return the exit code (negative for a signal), or None if the process is running."""
        if self.returncode is None:
            self.returncode = self._nursery.ask(poll=self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit, and return its exit code."""
        end = time.monotonic() + (timeout or float("inf"))
        while (code := self.poll()) is None:
            if time.monotonic() > end:
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            time.sleep(POLL)
        return code

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)


def can_fork(command: Sequence[str]) -> bool:
    """Return whether a fork can run `command`: a peer from this source tree, optionally in a network namespace."""
    program = without_namespace(command)[1]
    if program[:1] == [sys.executable]:
        return program[1:2] == ["-m"] and program[2] in MODULES
    return program[0] in [str(Path(sys.executable).with_name(name)) for name in SCRIPTS]


def without_namespace(command: Sequence[str]) -> tuple[str, list[str]]:
    """Split a command into its network namespace ("" for the current one) and the program with its arguments."""
    words = list(command)
    return (words[3], words[4:]) if words[:3] == IN_NAMESPACE else ("", words)


class ForkServer:
    """Starts the fork server process and sends it requests."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._socket, theirs = socket.socketpair()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, __file__, str(theirs.fileno())],
                pass_fds=[theirs.fileno()],
                env={**os.environ, "PYTHONUNBUFFERED": "1"},
            )
        atexit.register(self._end)

    def _end(self) -> None:
        self._socket.close()
        self._process.wait()

    def ask(self, *descriptors: int, **request: Any) -> Any:
        """Send a request, and return the response."""
        with self._lock:
            send(self._socket, request, *descriptors)
            return receive(self._socket)[0]

    def start(self, command: Sequence[str], folder: Path, env: dict[str, str], stdin: Any, out: Any, err: Any) -> Child:
        """Start a command in a new session, like `Popen`. The command must satisfy `can_fork`."""
        pipe: IO[bytes] | None = None
        if stdin == subprocess.PIPE:
            reading, writing = os.pipe()
            pipe = os.fdopen(writing, "wb")
        elif stdin == subprocess.DEVNULL:
            reading = os.open(os.devnull, os.O_RDONLY)
        else:
            reading = os.dup(stdin if isinstance(stdin, int) else stdin.fileno())
        try:
            files = reading, out.fileno(), err.fileno()
            pid = self.ask(*files, start=list(command), folder=str(folder), env=env)
        finally:
            os.close(reading)
        return Child(self, pid, command, pipe)


@functools.cache
def nursery() -> ForkServer:
    """Return the shared fork server, and start it on first use."""
    return ForkServer()


def send(connection: socket.socket, message: Any, *descriptors: int) -> None:
    """Send a length-prefixed JSON value, together with file descriptors."""
    data = json.dumps(message).encode()
    head = len(data).to_bytes(LENGTH, "big")
    connection.sendmsg([head], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))])
    connection.sendall(data)


def receive(connection: socket.socket) -> tuple[Any, list[int]]:
    """Receive a value and its descriptors. Raise EOFError if the other end has closed."""
    head, descriptors, _, _ = socket.recv_fds(connection, LENGTH, 3)
    if not head:
        raise EOFError
    wanted, data = int.from_bytes(head, "big"), b""
    while len(data) < wanted:
        data += connection.recv(wanted - len(data))
    return json.loads(data), descriptors


# --- the fork server process


def serve(connection: socket.socket) -> None:
    """Serve requests to start and poll peers, until the test process disconnects."""
    # Import only part of twist, because its main module reads sys.argv on import.
    twist = "twisted.application.twist._options"
    for name in ("twisted.scripts.twistd", twist, "twisted_p2p.run.twistd_service", "twisted_p2p.nodes.node"):
        importlib.import_module(name)
    assert "twisted.internet.reactor" not in sys.modules, "each peer must install its own reactor"
    gc.collect()
    gc.freeze()
    while True:
        try:
            request, descriptors = receive(connection)
        except EOFError:
            return
        if "poll" in request:
            pid, status = os.waitpid(request["poll"], os.WNOHANG)
            send(connection, os.waitstatus_to_exitcode(status) if pid else None)
            continue
        pid = os.fork()
        if not pid:
            connection.close()
            run_in_child(request, descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
        send(connection, pid)


def run_in_child(request: dict[str, Any], descriptors: list[int]) -> None:
    """Run the requested program in the forked child, as a new interpreter would."""
    import runpy

    os.setsid()
    for number, descriptor in enumerate(descriptors):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["env"])
    time.tzset()
    namespace, words = without_namespace(request["start"])
    if namespace:
        enter(namespace)
    if words[0] == sys.executable:
        sys.argv, sys.path[0] = words[2:], os.getcwd()
        runpy.run_module(words[2], run_name="__main__", alter_sys=True)
    else:
        sys.argv, sys.path[0] = words, str(Path(words[0]).parent)
        runpy.run_path(words[0], run_name="__main__")
    sys.exit()


def enter(namespace: str) -> None:
    """Enter a network namespace, as `ip netns exec` does."""
    with open(f"/run/netns/{namespace}") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), 0):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])))
