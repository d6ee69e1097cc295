"""A peer keeps serving while its output is blocked, as by Ctrl-S or a pipe that is not read."""

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.processes import Peers, free_port, twisted_command, wait_until
from twisted_p2p import JoinError, Network

COMMANDS = {
    "p2p": [sys.executable, "-m", "twisted_p2p", "run"],
    "twistd": twisted_command("twistd", "-n", "p2p"),
    "twist": twisted_command("twist", "p2p"),
}
PROGRAM = """
import sys
from twisted_p2p import Network
peer = Network(genesis=True)
peer.start(sys.argv[1])
next(peer.messages(after=10**15, timeout=0), None)  # the reactor thread logs a warning
peer.on_direct(lambda request: "answer")
peer.set_about({"state": "logged"})
sys.stdin.read()
"""


class FullPipe:
    """A named pipe that accepts no data until it is read."""

    def __init__(self, path: Path) -> None:
        os.mkfifo(path)
        self.fd = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        self.redirect = ["sh", "-c", 'exec "$@" >"$0" 2>&1', str(path)]
        self._data = b""
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(self.fd, b"\n" * 512)

    def read_until(self, text: str) -> None:
        def has_text() -> bool:
            with contextlib.suppress(BlockingIOError):
                self._data += os.read(self.fd, 1 << 20)
            return text.encode() in self._data

        wait_until(has_text, repr(text))


@pytest.fixture
def pipe(tmp_path: Path) -> Iterator[FullPipe]:
    full = FullPipe(tmp_path / "pipe")
    yield full
    os.close(full.fd)


def join(peer: Network, port: int) -> str:
    """Join the peer at a port, and return its id."""
    try:
        peer.join_network("127.0.0.1", port, timeout=60)
    except JoinError:
        pytest.fail("The peer does not serve while its output is blocked.")
    return str(peer.connections[0]["peer"])


@pytest.mark.parametrize("name", COMMANDS)
def test_command_serves_and_logs_later(peers: Peers, pipe: FullPipe, name: str) -> None:
    """The log lines appear once the output is read again."""
    port = free_port()
    process = peers.process(*pipe.redirect, *COMMANDS[name], "--genesis", "--port", str(port))
    with Network() as peer:
        other = join(peer, port)
        assert peer.who_has(peer.broadcast("hello"), timeout=60).has == (other,)
    pipe.read_until(other[:8])  # in the first lines of the log
    assert process.stop() in (0, -signal.SIGTERM)


@pytest.mark.parametrize("name", COMMANDS)
def test_command_stops_while_blocked(peers: Peers, pipe: FullPipe, name: str) -> None:
    """SIGTERM ends the process although its last log lines cannot be written."""
    port = free_port()
    process = peers.process(*pipe.redirect, *COMMANDS[name], "--genesis", "--port", str(port))
    with Network() as peer:
        join(peer, port)
        assert process.stop() in (0, -signal.SIGTERM)


def test_program_serves_and_logs_later(peers: Peers, pipe: FullPipe) -> None:
    """A blocked `logging` handler does not stop the reactor thread of a `Network`."""
    port = free_port()
    process = peers.process(*pipe.redirect, sys.executable, "-c", PROGRAM, str(port))
    with Network() as peer:
        other = join(peer, port)
        wait_until(lambda: peer.about(other).get("state"), "the program's warning")
        assert peer.ask(other, "request", timeout=60) == "answer"
    pipe.read_until("is beyond the end of this peer's log")
    process.end_input()
    assert process.wait_end() == 0
