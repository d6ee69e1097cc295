"""Forked child processes neither take part in the parent's peers nor interfere with them."""

import json
import os
import queue
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.live.processes import Peers, wait_until
from twisted_p2p import Kind, Network

WAIT_TIMEOUT = 60.0  # seconds; turns a hang into a failure

SERVER = """
import json, os, signal, sys
from twisted_p2p import Network, NotRunning

peer = Network(data_dir=sys.argv[2])
peer.start()
peer.join_network(port=int(sys.argv[1]))
there, back = os.pipe()
worker = os.fork()
if worker == 0:
    try:
        peer.broadcast("from the worker")
    except NotRunning:
        os.write(back, b"x")
    signal.pause()
os.read(there, 1)
print(json.dumps([worker, peer.port, peer.peer]), flush=True)
signal.pause()
"""
TWISTED = """
import multiprocessing, os, sys
from twisted.internet import reactor, utils
from twisted.internet.defer import Deferred
from twisted_p2p import Node, NotRunning

node = Node(reactor, join=["127.0.0.1:" + sys.argv[1]], data_dir=sys.argv[2])

def job():
    try:
        node.broadcast("from the job")
    except NotRunning:
        sys.exit(7)

async def run():
    node.startService()
    await node.when_ready()
    child = multiprocessing.get_context("fork").Process(target=job)
    child.start()
    child.join()
    said = await utils.getProcessOutput(sys.executable, ["-c", "print('from a program')"], os.environ)
    await node.broadcast([child.exitcode, said.decode()])
    await node.stopService()

Deferred.fromCoroutine(run()).addErrback(lambda failure: print(failure)).addBoth(lambda _: reactor.stop())
reactor.run()
"""


@pytest.fixture
def other() -> Iterator[Network]:
    """Yield a peer for the program under test to join."""
    with Network() as peer:
        yield peer


def test_forked_worker_does_not_hold_the_killed_parents_sockets_or_lock(other: Network, tmp_path: Path) -> None:
    """The neighbour sees the link close at once, and the peer can restart."""
    folder = tmp_path / "peer"
    arguments = [sys.executable, "-c", SERVER, str(other.port), str(folder)]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        worker, port, identity = json.loads(server.stdout.readline())
        again = Network(data_dir=folder)
        try:
            wait_until(lambda: other.connections, "they are neighbours")
            ends = queue.Queue[str]()
            other.on_change(lambda change: ends.put(change.reason) if change.kind is Kind.LINK_DOWN else None)
            server.kill()
            server.wait()
            # If the worker had inherited the connection, it would go silent instead of closing.
            assert ends.get(timeout=WAIT_TIMEOUT) == "closed"
            again.start(port)
            assert again.peer == identity
        finally:
            server.kill()
            os.kill(worker, signal.SIGKILL)
            again.stop()


def test_twisted_node_survives_child_processes_and_is_unusable_in_them(other: Network, tmp_path: Path) -> None:
    received: queue.Queue[Any] = queue.Queue()
    other.on_message(lambda message: received.put(message.message))
    arguments = [sys.executable, "-c", TWISTED, str(other.port), str(tmp_path / "peer")]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=WAIT_TIMEOUT, check=True)
    assert (done.stdout, done.stderr) == ("", "")
    assert received.get(timeout=WAIT_TIMEOUT) == [7, "from a program\n"]


RERUN = """
import multiprocessing, sys
from twisted_p2p import Network, P2PError

def start(**settings):
    try:
        Network(genesis=True, **settings).start()
    except P2PError as error:
        print(error, flush=True)

if __name__ == "__main__":
    with Network(genesis=True, data_dir="node") as peer:
        for method, settings in ("fork", {"data_dir": "node"}), ("forkserver", {"port": peer.port}):
            child = multiprocessing.get_context(method).Process(target=start, kwargs=settings)
            child.start()
            child.join()
"""


def test_error_names_the_parent_process_that_holds_the_directory_or_the_port(peers: Peers) -> None:
    (peers.folder / "rerun.py").write_text(RERUN, encoding="utf-8")
    program = peers.process(sys.executable, "rerun.py")
    assert program.wait_end() == 0, program.output
    directory, port = program.stdout.splitlines()
    for error in (directory, port):
        assert f"parent process ({program.popen.pid})" in error
        (flask_advice,) = [sentence for sentence in error.split(". ") if "use_reloader=False" in sentence]
        assert "__main__" not in flask_advice  # the reloader's child is __main__ too
