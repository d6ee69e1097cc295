"""macOS-specific behaviour, tested on Linux with a Python that imitates macOS (`tests/macos`)."""

import json
import os
import resource
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, Process, free_port, python_environment
from twisted_p2p.system import posix

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="macOS is imitated on Linux")

PATH = os.pathsep.join([str(ROOT / "tests" / "macos"), str(ROOT)])
MACOS = ("env", f"PYTHONPATH={PATH}", sys.executable)


def run_peer(peers: Peers, port: int, *options: str | Path, before: tuple[str, ...] = ()) -> Process:
    """Start `p2p run` on the imitated macOS."""
    return peers.process(*before, *MACOS, "-m", "twisted_p2p", "run", "--port", str(port), *options)


def messages(file: Path) -> list[dict[str, Any]]:
    """Return the message events in an events file, without an incomplete last line."""
    events = [json.loads(line) for line in file.read_bytes().split(b"\n")[:-1]] if file.exists() else []
    return [event for event in events if event["event"] == "message"]


def test_example_runs_on_the_kqueue_reactor(tmp_path: Path) -> None:
    """Unlike select, kqueue does not limit the number of connections."""
    program = (ROOT / "docs/examples/hello.py").read_text() + (
        "\nimport gc\n"
        "from twisted.internet.interfaces import IReactorCore\n"
        "print({type(each).__name__ for each in gc.get_objects() if type(each).__name__.endswith('Reactor')})\n"
    )
    environ = python_environment(tmp_path) | {"PYTHONPATH": PATH}
    result = subprocess.run(
        [sys.executable, "-c", program], env=environ, capture_output=True, text=True, timeout=TIMEOUT
    )
    assert result.returncode == 0, result.stderr
    assert "{'KQueueReactor'}" in result.stdout


def test_killed_peer_continues_its_stream_without_duplicates(peers: Peers, tmp_path: Path) -> None:
    port, events = free_port(), tmp_path / "events"
    genesis = run_peer(peers, 0, "--genesis", "--events", events)
    at = genesis.wait_output("To start another peer").partition("--join ")[2].split()[0]
    options = ("--join", at, "--data-dir", tmp_path / "data")
    for life in range(3):
        peer = run_peer(peers, port, *options)
        peer.wait_output("Joined the network")
        peer.say(f"life {life}")
        genesis.wait_for(lambda life=life: len(messages(events)) > life, "its message")  # type: ignore[misc]
        peer.destroy()
    found = messages(events)
    assert [event["message"] for event in found] == ["life 0", "life 1", "life 2"]
    assert [event["seq"] for event in found] == [1, 2, 3]
    assert len({event["epoch"] for event in found}) == 1


def test_peer_raises_the_default_open_file_limit_of_256(peers: Peers) -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    wanted = 10_240 if hard == resource.RLIM_INFINITY else min(10_240, hard)
    peer = run_peer(peers, 0, "--genesis", before=("sh", "-c", 'ulimit -S -n 256 && exec "$@"', "sh"))
    peer.wait_output("is up")
    assert resource.prlimit(peer.popen.pid, resource.RLIMIT_NOFILE)[0] == wanted


def test_output_to_dev_null_does_not_count_as_closed() -> None:
    """`p2p follow > /dev/null` keeps waiting, although `poll` on macOS reports POLLNVAL for the device."""
    program = "from twisted_p2p.system import machine; raise SystemExit(machine.wait_readable(0.01, None, 1))"
    assert subprocess.run([*MACOS, "-c", program], stdout=subprocess.DEVNULL, timeout=TIMEOUT).returncode == 0


def test_listening_port_counts_as_taken_but_time_wait_does_not() -> None:
    with socket.create_server(("0.0.0.0", 0)) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)) as client:
            accepted, _ = server.accept()
            accepted.close()  # the side that closes first enters TIME_WAIT
            assert client.recv(1) == b""
        assert posix._accepts_connections(socket.AF_INET, "127.0.0.1", port)
        assert posix._accepts_connections(socket.AF_INET, "", port)
    assert not posix._accepts_connections(socket.AF_INET, "127.0.0.1", port)
    assert not posix.is_port_in_use(socket.AF_INET, "127.0.0.1", port)
    with socket.socket() as probe, pytest.raises(OSError):
        probe.bind(("127.0.0.1", port))  # a probe without SO_REUSEADDR would report the port as taken


def test_second_peer_on_a_port_reports_address_in_use(peers: Peers) -> None:
    port = free_port()
    run_peer(peers, port, "--genesis").wait_output("is up")
    second = run_peer(peers, port, "--genesis", "--ephemeral")
    assert second.wait_end() == 1
    assert f"Cannot listen on 127.0.0.1 port {port}: Address already in use. Choose another port" in second.stderr
