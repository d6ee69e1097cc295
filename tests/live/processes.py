"""Runs peers as twistd processes, and observes their events and output."""

import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import attrs

from tests import withheld
from tests.live.nursery import Child, can_fork, nursery

TIMEOUT = 60.0  # seconds; turns a hang into a failure
POLL = 0.02  # seconds between checks of a file
ROOT = Path(__file__).resolve().parents[2]
WHOLE_LINES = '__import__("sys").stdout.reconfigure(line_buffering=True, write_through=False)\n'
"""A prefix for programs that print from two threads. Unbuffered, `print` writes each part of a line separately."""

Event = dict[str, Any]


@attrs.frozen
class Host:
    """A host on which a peer runs.

    Attributes:
        address: The address at which other peers reach the host.
        command: The command prefix that runs a program on the host.
        options: The p2p options that select the address.
    """

    address: str = "127.0.0.1"
    command: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


HERE = Host()


def wait_until[T](happened: Callable[[], T | None], what: str, timeout: float = TIMEOUT) -> T:
    """Poll `happened` until its result is truthy, and return that. On timeout, fail with `what` in the message."""
    end = time.monotonic() + timeout
    while True:
        result = happened()
        if result:
            return result
        assert time.monotonic() < end, f"timed out after {timeout:g} s: {what}"
        time.sleep(POLL)


_issued_ports = set[int]()


def free_port() -> int:
    """Return a free port below Linux's ephemeral range, so that no other socket gets it by chance.

    No port is returned twice, because its first user may not be listening yet, or may be restarting.
    """
    while True:
        port = random.randrange(10_000, 32_768)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            if port not in _issued_ports:
                _issued_ports.add(port)
                return port


def is_listening(port: int) -> bool:
    """Return whether a local TCP port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def python_environment(folder: Path) -> dict[str, str]:
    """Return the environment for a child process, with this tree on PYTHONPATH and peer state under `folder`."""
    path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
    return {**os.environ, "PYTHONPATH": path, "PYTHONUNBUFFERED": "1", "XDG_STATE_HOME": str(folder / "state")}


def with_whole_lines(words: list[str]) -> list[str]:
    """Put `WHOLE_LINES` in place of the empty first line of a program that is passed with `python -c`."""
    for index in range(2, len(words)):
        if words[index - 2 : index] == [sys.executable, "-c"] and words[index].startswith("\n"):
            return [*words[:index], WHOLE_LINES + words[index][1:], *words[index + 1 :]]
    return words


class Process:
    """A child process. Its output goes to files, so that it never blocks on a full pipe.

    Args:
        command: The program and its arguments.
        folder: The working directory, which must exist and may be shared.
        name: The base name of the output files.
        stdin: As for Popen. The default is a pipe that stays open, to which `say` writes.
        forks: Whether to use the fork server if the command is a peer from this tree.
    """

    def __init__(
        self,
        command: Sequence[str | Path],
        folder: Path,
        name: str,
        stdin: Any = subprocess.PIPE,
        forks: bool = False,
    ) -> None:
        self.name = name
        self._waited = set[str]()
        """The texts that `wait_output` has already found."""
        self.stdout_path = folder / f"{name}.stdout"
        self.stderr_path = folder / f"{name}.stderr"
        words, env = with_whole_lines([str(word) for word in command]), python_environment(folder)
        self.popen: subprocess.Popen[bytes] | Child
        with self.stdout_path.open("wb") as out, self.stderr_path.open("wb") as err:
            if forks and can_fork(words):
                self.popen = nursery().start(words, folder, env, stdin, out, err)
            else:
                self.popen = subprocess.Popen(
                    words, cwd=folder, env=env, stdin=stdin, stdout=out, stderr=err, start_new_session=True
                )

    def _printed(self, path: Path) -> str:
        """Return the contents of an output file. While the process runs, omit an incomplete last line."""
        has_ended = self.popen.poll() is not None
        text = path.read_text(encoding="utf-8", errors="replace")
        return text if has_ended else text[: text.rfind("\n") + 1]

    @property
    def stdout(self) -> str:
        return self._printed(self.stdout_path)

    @property
    def stderr(self) -> str:
        return self._printed(self.stderr_path)

    @property
    def output(self) -> str:
        return f"--- {self.name}: stdout\n{self.stdout}\n--- {self.name}: stderr\n{self.stderr}"

    def wait_output(self, text: str, timeout: float = TIMEOUT) -> str:
        """Wait until `text` appears in stdout or stderr, and return all output.

        Raises:
            AssertionError: On timeout, or if an earlier call waited for the same text, which would match the same line
                again.
        """
        assert text not in self._waited, (
            f"{text!r} was found in the output of {self.name} before: wait for something new"
        )
        shown = self.wait_for(lambda: self.output if text in self.stdout + self.stderr else None, repr(text), timeout)
        self._waited.add(text)
        return shown

    def wait_for[T](self, happened: Callable[[], T | None], what: str, timeout: float = TIMEOUT) -> T:
        """Like `wait_until`, but fail as soon as the process has exited, and include its output in the error."""
        ended = False

        def check() -> T | None:
            nonlocal ended
            last_look, ended = ended, self.popen.poll() is not None
            result = happened()
            assert result or not last_look, f"{self.name} exited with {self.popen.returncode} before {what}"
            return result

        try:
            return wait_until(check, what, timeout)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.output[-5000:]}") from None

    def wait_idle(self) -> None:
        """Wait until the main thread is asleep at several checks in a row. Requires Linux.

        A busy loop is always runnable, however little CPU time it gets.
        """
        stat, states = Path(f"/proc/{self.popen.pid}/stat"), list[str]()

        def is_idle() -> bool:
            states.append(stat.read_text().rpartition(")")[2].split()[0])
            return states[-3:] == ["S"] * 3

        self.wait_for(is_idle, "an idle main thread")

    def say(self, *lines: str) -> None:
        """Write lines to the process's standard input."""
        assert self.popen.stdin is not None
        self.popen.stdin.write("".join(f"{line}\n" for line in lines).encode())
        self.popen.stdin.flush()

    def end_input(self) -> None:
        assert self.popen.stdin is not None
        self.popen.stdin.close()

    def send_signal(self, number: signal.Signals) -> None:
        self.popen.send_signal(number)

    def wait_end(self, timeout: float = TIMEOUT) -> int:
        """Wait for the process to exit, and return its exit code (negative for a signal)."""
        try:
            return self.popen.wait(timeout)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} did not exit within {timeout:g} s\n{self.output[-5000:]}") from None

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Stop the process with a signal, and return its exit code (negative for a signal)."""
        self.send_signal(number)
        return self.wait_end()

    def destroy(self) -> None:
        """Kill the process if it is still running."""
        if self.popen.poll() is None:
            self.popen.kill()
        self.popen.wait()
        if self.popen.stdin is not None:
            # The buffer may hold lines that the process never read.
            with contextlib.suppress(BrokenPipeError):
                self.popen.stdin.close()


class TwistdPeer(Process):
    """A `twistd -n p2p` process whose --events file is read incrementally."""

    def __init__(
        self,
        options: Sequence[str],
        folder: Path,
        name: str,
        stdin: Any = subprocess.PIPE,
        program: Sequence[str] = ("twistd", "-n"),
        host: Host = HERE,
        forks: bool = False,
    ) -> None:
        self.host = host
        self.events_path = folder / f"{name}.events"
        self._read = 0
        self._events: list[Event] = []
        self._ready: Event | None = None
        self._directory: set[str] = set()
        self._neighbours: set[str] = set()
        self._received: dict[str, list[Any]] = {}
        self._found = set[int]()
        """The indexes of the events that `wait` has returned."""
        self._awaited: list[Any] = []
        """The messages that `wait_messages` has found."""
        command = [*host.command, *twisted_command(*program), "p2p", *options, *host.options]
        super().__init__([*command, "--events", self.events_path], folder, name, stdin, forks)

    @property
    def events(self) -> list[Event]:
        """All events so far."""
        if self.events_path.exists():
            with self.events_path.open("rb") as file:
                file.seek(self._read)
                data = file.read()
            whole = data.rpartition(b"\n")[0]
            if whole:
                self._read += len(whole) + 1
                for line in whole.split(b"\n"):
                    self._take(json.loads(line))
        return self._events

    def _take(self, event: Event) -> None:
        self._events.append(event)
        kind, peer = event["event"], event.get("peer", "")
        if kind == "message":
            self._received.setdefault(peer, []).append(event["message"])
        elif kind == "ready":
            self._ready = event
        elif kind == "joined":
            self._directory.add(peer)
        elif kind in ("left", "failed"):
            self._directory.discard(peer)
        elif kind == "link-up":
            self._neighbours.add(peer)
        elif kind == "link-down":
            self._neighbours.discard(peer)

    def find(self, event: str, after: int = 0, **fields: Any) -> list[Event]:
        """Return the events of one kind that have the given field values, starting at index `after`."""
        wanted = {"event": event, **fields}.items()
        return [each for each in self.events[after:] if wanted <= each.items()]

    def wait(self, event: str, timeout: float = TIMEOUT, after: int = 0, **fields: Any) -> Event:
        """Wait for the first event that `find` would return, and return it.

        Raises:
            AssertionError: On timeout, or if an earlier call returned the same event (except "ready"). Waiting twice
                for "joined" would match one peer twice, so pass `peer` or `after`.
        """
        what = f"{event} {fields or ''}"
        found = self.wait_for(lambda: self.find(event, after, **fields), what, timeout)[0]
        number = next(number for number, each in enumerate(self._events) if each is found)
        assert event == "ready" or number not in self._found, (
            f"an earlier wait of {self.name} already returned {what}: {found}"
        )
        self._found.add(number)
        return found

    def wait_messages(self, *messages: Any, timeout: float = TIMEOUT) -> None:
        """Wait until all the messages have arrived, in any order.

        Raises:
            AssertionError: On timeout, or if an earlier call waited for one of the messages, which would match again.
        """
        again = [message for message in messages if message in self._awaited]
        assert not again, f"an earlier wait of {self.name} already found {again}: send a new message"

        def all_there() -> bool:
            there = [each["message"] for each in self.find("message")]
            return all(message in there for message in messages)

        self.wait_for(all_there, f"messages {messages}", timeout)
        self._awaited += messages

    @property
    def peer(self) -> str:
        """The peer id. Waits until the peer is ready."""
        return str((self._ready or self.wait("ready"))["peer"])

    @property
    def port(self) -> int:
        """The listening port. Waits until the peer is ready."""
        return int((self._ready or self.wait("ready"))["port"])

    @property
    def address(self) -> str:
        return f"{self.host.address}:{self.port}"

    def directory(self) -> set[str]:
        """Return the ids of the other peers in the directory, according to the events."""
        return self._directory if self.events else set()

    def neighbours(self) -> set[str]:
        """Return the ids of the neighbours, according to the events."""
        return self._neighbours if self.events else set()

    def received_from(self, origin: str) -> list[Any]:
        """Return the messages received from `origin` so far, in delivery order."""
        return self._received.get(origin, []) if self.events else []


def _script(name: str) -> Path:
    return Path(sys.executable).with_name(name)


def twisted_command(name: str, *arguments: str) -> list[str]:
    """Return the command that runs twistd or twist with the current interpreter."""
    script = _script(name)
    if script.exists():
        return [str(script), *arguments]
    module = {"twistd": "twisted.scripts.twistd", "twist": "twisted.application.twist._twist"}[name]
    run = "Twist.main(sys.argv)" if name == "twist" else "run()"
    what = "Twist" if name == "twist" else "run"
    return [sys.executable, "-c", f"import sys; from {module} import {what}; {run}", *arguments]


class Peers:
    """Starts processes in one folder, and kills the remaining ones in `destroy`.

    Args:
        forks: Whether to start peers from the fork server, which is much faster.
    """

    def __init__(self, folder: Path, forks: bool = False) -> None:
        self.folder, self.forks = folder, forks
        self._all: list[Process] = []

    def peer(
        self,
        *options: str,
        join: TwistdPeer | None = None,
        name: str = "",
        stdin: Any = subprocess.PIPE,
        program: Sequence[str] = ("twistd", "-n"),
        host: Host = HERE,
    ) -> TwistdPeer:
        """Start a twistd peer with the given p2p options, which joins through `join` if that is given."""
        given = [*options, *(["--join", join.address] if join is not None else [])]
        name = name or f"peer{len(self._all)}"
        peer = TwistdPeer(given, self.folder, name, stdin, program, host, self.forks)
        self._all.append(peer)
        return peer

    def genesis(self, *options: str, **settings: Any) -> TwistdPeer:
        """Start a genesis on a free port."""
        return self.peer("--genesis", "--port", "0", *options, **settings)

    def process(self, *command: str | Path, name: str = "", stdin: Any = subprocess.PIPE) -> Process:
        """Start an arbitrary program."""
        process = Process(command, self.folder, name or f"process{len(self._all)}", stdin, self.forks)
        self._all.append(process)
        return process

    @property
    def last(self) -> Process:
        """The most recently started process."""
        return self._all[-1]

    def destroy(self) -> None:
        """Kill all processes, and fail if one of them has logged that it withheld a frame."""
        for process in self._all:
            process.destroy()
        for process in self._all:
            with contextlib.suppress(OSError):  # The test may have removed the files.
                assert withheld.WARNING not in process.output, f"{process.name} has built an invalid frame"
