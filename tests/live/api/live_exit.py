"""Messages broadcast just before a process exits are delivered, for every kind of process."""

import queue
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from twisted_p2p import Network

TIMEOUT = 60.0  # seconds; turns a hang into a failure

JOBS = """
import multiprocessing, sys, threading
from concurrent.futures import ProcessPoolExecutor
from twisted_p2p import Network

def job(name):
    peer = Network()
    peer.start()
    peer.join_network(port=int(sys.argv[1]))
    peer.broadcast(name)
    gate = threading.Event()
    threading.Thread(target=lambda: (gate.wait(), peer.broadcast("thread of " + name))).start()
    threading.Timer(0.01, gate.set).start()

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[2])
    child = context.Process(target=job, args=("process",))
    child.start()
    with ProcessPoolExecutor(1, context) as pool:
        pool.submit(job, "pool").result()
    child.join()
"""
HANDLERS = """
import atexit, sys, tempfile, threading, time
from twisted_p2p import Network

peer = Network(data_dir=tempfile.mkdtemp())
atexit.register(lambda: peer.broadcast("registered before the start"))
peer.on_message(lambda message: peer.broadcast("an answer"))
peer.start()
atexit.register(lambda: peer.broadcast("registered after the start"))
peer.join_network(port=int(sys.argv[1]))

def publish():
    while True:
        peer.broadcast("tick")
        time.sleep(0.001)

threading.Thread(target=publish, daemon=True).start()
peer.broadcast("ready")
for _ in range(6_000):
    time.sleep(0.1)  # a signal that arrives just before a sleep is handled only after it
"""


@pytest.fixture
def heard() -> Iterator[tuple[Network, queue.Queue[Any]]]:
    """Provide a peer and the queue of messages that it receives."""
    messages: queue.Queue[Any] = queue.Queue()
    with Network() as peer:
        peer.on_message(lambda message: messages.put(message.message))
        yield peer, messages


def run(folder: Path, text: str, *arguments: str) -> subprocess.Popen[str]:
    """Start a program from a file, which multiprocessing needs in order to import the main module."""
    path = folder / "program.py"
    path.write_text(text, encoding="utf-8")
    return subprocess.Popen([sys.executable, str(path), *arguments], stderr=subprocess.PIPE, text=True)


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_broadcasts_from_multiprocessing_jobs_and_their_threads_are_delivered(
    method: str, heard: tuple[Network, queue.Queue[Any]], tmp_path: Path
) -> None:
    peer, messages = heard
    program = run(tmp_path, JOBS, str(peer.port), method)
    assert program.communicate(timeout=TIMEOUT)[1] == ""
    received = {messages.get(timeout=TIMEOUT) for _ in range(4)}
    assert received == {"process", "pool", "thread of process", "thread of pool"}


def test_ctrl_c_prints_one_traceback_and_delivers_broadcasts_from_exit_handlers(
    heard: tuple[Network, queue.Queue[Any]], tmp_path: Path
) -> None:
    peer, messages = heard
    program = run(tmp_path, HANDLERS, str(peer.port))
    while messages.get(timeout=TIMEOUT) != "ready":
        pass
    peer.broadcast("a question")
    program.send_signal(signal.SIGINT)
    errors = program.communicate(timeout=TIMEOUT)[1]
    assert errors.count("Traceback") == 1
    unanswered = "1 received messages were not delivered: their callback raised NotRunning during the stop.\n"
    assert errors.removesuffix(unanswered).endswith("KeyboardInterrupt\n")
    last = list(iter(lambda: messages.get(timeout=TIMEOUT), "registered before the start"))
    assert "registered after the start" in last


def test_documented_sigterm_handler_makes_program_exit_cleanly(
    heard: tuple[Network, queue.Queue[Any]], tmp_path: Path
) -> None:
    """The handler is the one in docs/guides/python.md."""
    peer, messages = heard
    page = Path(__file__).parents[3] / "docs" / "guides/python.md"
    line = re.search(r"`(signal\.signal\(.*?)`", page.read_text(encoding="utf-8"))
    assert line
    program = run(tmp_path, f"import signal, sys\n{line[1]}\n{HANDLERS}", str(peer.port))
    while messages.get(timeout=TIMEOUT) != "ready":
        pass
    program.send_signal(signal.SIGTERM)
    assert program.communicate(timeout=TIMEOUT)[1] == ""
    assert program.returncode == 0
    last = list(iter(lambda: messages.get(timeout=TIMEOUT), "registered before the start"))
    assert "registered after the start" in last
