"""Signals during startup are neither lost nor unexpectedly fatal."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.processes import TIMEOUT, Host, Peers, TwistdPeer, python_environment

CONTAINER = Host(command=("unshare", "--pid", "--fork", "--kill-child", "--mount-proc"))

HOLD_STARTUP = """
import signal, sys, time

class Finder:
    is_released = False

    def find_spec(self, *_):
        while not self.is_released and signal.SIGHUP in signal.pthread_sigmask(signal.SIG_BLOCK, []):
            self.is_released = bool(signal.sigpending())
            time.sleep(0.01)

sys.meta_path.insert(0, Finder())
"""


@pytest.fixture
def held_startup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pause a peer's imports from when it blocks signals until one arrives, so that a test cannot miss that phase."""
    site = tmp_path / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(HOLD_STARTUP)
    monkeypatch.setenv("PYTHONPATH", str(site))


def blocks(pid: int, number: signal.Signals) -> bool:
    """Return whether the process has blocked the signal."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
    return bool(int(status.partition("SigBlk:")[2].split()[0], 16) >> (number - 1) & 1)


def child(peer: TwistdPeer) -> int:
    """Return the pid of the process started by a wrapper such as `unshare`."""
    children = Path(f"/proc/{peer.popen.pid}/task/{peer.popen.pid}/children")
    return int(peer.wait_for(lambda: children.read_text().split(), "the process in the container")[0])


@pytest.mark.real_start
@pytest.mark.skipif(
    not Path("/proc/self/status").exists(), reason="needs /proc to detect that the peer has started loading"
)
@pytest.mark.usefixtures("held_startup")
def test_sighup_during_startup_reloads_instead_of_killing_the_peer(peers: Peers) -> None:
    peer = peers.genesis("--data-dir", "data")
    peer.wait_for(lambda: blocks(peer.popen.pid, signal.SIGHUP), "it has blocked signals")
    peer.send_signal(signal.SIGHUP)
    peer.wait_output("SIGHUP: reloaded the access rules and bans.")
    assert not blocks(peer.popen.pid, signal.SIGHUP)
    assert peer.stop() == -signal.SIGTERM


@pytest.mark.real_start
@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs /proc to detect blocked signals")
@pytest.mark.usefixtures("held_startup")
def test_sighup_blocked_by_the_parent_is_handled_after_startup(peers: Peers) -> None:
    """`env --block-signal` defers the signal even while Python itself is loading."""
    peer = peers.genesis("--data-dir", "data", host=Host(command=("env", "--block-signal=HUP,TERM")))
    peer.wait_for(lambda: blocks(peer.popen.pid, signal.SIGHUP), "env has blocked it")
    peer.send_signal(signal.SIGHUP)
    peer.wait_output("SIGHUP: reloaded the access rules and bans.")
    assert peer.stop() == -signal.SIGTERM


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create a container")
@pytest.mark.usefixtures("held_startup")
def test_container_exits_on_sigterm_during_startup(peers: Peers) -> None:
    peer = peers.genesis(host=CONTAINER)
    inner = child(peer)
    # `unshare` itself briefly blocks SIGTERM.
    peer.wait_for(lambda: blocks(inner, signal.SIGHUP) and blocks(inner, signal.SIGTERM), "it has blocked signals")
    os.kill(inner, signal.SIGTERM)
    peer.wait_end()


INTERRUPT_PROGRAM = """
import os, signal, sys

_, module, program = sys.argv

class Finder:
    def find_spec(self, name, *_):
        if name == module:
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Finder())
if program == "p2p":
    from twisted_p2p.cli.entrypoint import main
    sys.exit(main(["run", "--genesis", "--port", "0"]))
from twisted.scripts.twistd import run
sys.argv[:] = ["twistd", "-n", "--pidfile=", "p2p", "--genesis", "--port", "0"]
run()
"""
"""Runs a peer, and sends it SIGINT when a given module is imported."""


@pytest.mark.parametrize(
    ("program", "module", "code"),
    [
        ("p2p", "twisted_p2p.run.foreground", 130),
        ("p2p", "twisted_p2p.run.twistd_service", 130),
        ("p2p", "twisted.internet.reactor", 0),
        ("twistd", "twisted_p2p.run.twistd_service", 130),
        ("twistd", "twisted.internet.reactor", -signal.SIGINT),
    ],
)
def test_ctrl_c_during_startup_exits_without_a_traceback(tmp_path: Path, program: str, module: str, code: int) -> None:
    """A peer that has already started leaves gracefully."""
    ended = subprocess.run(
        [sys.executable, "-c", INTERRUPT_PROGRAM, module, program],
        env=python_environment(tmp_path),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT,
    )
    assert ended.returncode == code, ended.stdout
    assert "Traceback" not in ended.stdout
    assert ("127.0.0.1:" in ended.stdout) is (code != 130)
