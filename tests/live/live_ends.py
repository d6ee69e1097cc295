"""Last words: what is said just before a process ends by itself reaches the others, whatever kind of process it is."""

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

PATIENCE = 60.0  # seconds for something to happen: what hangs must fail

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
time.sleep(600)
"""


@pytest.fixture
def heard() -> "Iterator[tuple[Network, queue.Queue[Any]]]":
    """A peer, and what it hears."""
    messages: queue.Queue[Any] = queue.Queue()
    with Network() as peer:
        peer.on_message(lambda message: messages.put(message.message))
        yield peer, messages


def run(folder: Path, text: str, *arguments: str) -> "subprocess.Popen[str]":
    """Start a program, which is in a file, as those are that make processes."""
    path = folder / "program.py"
    path.write_text(text, encoding="utf-8")
    return subprocess.Popen([sys.executable, str(path), *arguments], stderr=subprocess.PIPE, text=True)


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_jobs(method: str, heard: "tuple[Network, queue.Queue[Any]]", tmp_path: Path) -> None:
    """A job in a process of its own broadcasts its result and returns: it arrives, and so do those of its threads."""
    peer, messages = heard
    program = run(tmp_path, JOBS, str(peer.port), method)
    assert program.communicate(timeout=PATIENCE)[1] == ""
    said = {messages.get(timeout=PATIENCE) for _ in range(4)}
    assert said == {"process", "pool", "thread of process", "thread of pool"}


def test_interrupted(heard: "tuple[Network, queue.Queue[Any]]", tmp_path: Path) -> None:
    """Ctrl-C gives one traceback, whatever other threads do, and what exit handlers say still arrives."""
    peer, messages = heard
    program = run(tmp_path, HANDLERS, str(peer.port))
    while messages.get(timeout=PATIENCE) != "ready":
        pass
    peer.broadcast("a question")
    program.send_signal(signal.SIGINT)
    errors = program.communicate(timeout=PATIENCE)[1]
    assert errors.count("Traceback") == 1
    assert errors.endswith("KeyboardInterrupt\n")
    last = list(iter(lambda: messages.get(timeout=PATIENCE), "registered before the start"))
    assert "registered after the start" in last


def test_terminated(heard: "tuple[Network, queue.Queue[Any]]", tmp_path: Path) -> None:
    """The line that docs/guides/python.md has for SIGTERM lets a program end as it does by itself."""
    peer, messages = heard
    page = Path(__file__).parents[2] / "docs" / "guides/python.md"
    line = re.search(r"`(signal\.signal\(.*?)`", page.read_text(encoding="utf-8"))
    assert line
    program = run(tmp_path, f"import signal, sys\n{line[1]}\n{HANDLERS}", str(peer.port))
    while messages.get(timeout=PATIENCE) != "ready":
        pass
    program.send_signal(signal.SIGTERM)
    assert program.communicate(timeout=PATIENCE)[1] == ""
    assert program.returncode == 0
    last = list(iter(lambda: messages.get(timeout=PATIENCE), "registered before the start"))
    assert "registered after the start" in last
