"""The background jobs of `.ci/run`, with stand-ins for the programs that it runs."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, Process, wait_until

PYTHON = f"""#!/bin/bash
case "$*" in
    "-m venv "*) mkdir -p "$3/bin" && for name in python pip npm; do ln -s "$0" "$3/bin/$name"; done ;;
    .ci/idle.py*) exec {sys.executable} "$@" ;;
    *--long) echo $$ >long.pid && . ./long ;;
    *tests/live) . ./live ;;
esac
"""
UNTIL_LONG_STARTS = "until [ -e long.pid ]; do sleep 0.1; done"
FAILURE = "echo 'FAILED tests/long_sample.py'; exit 1"


@pytest.fixture(scope="module")
def idle_priority() -> None:
    done = subprocess.run([sys.executable, ROOT / ".ci/idle.py", "true"], capture_output=True, text=True)
    if done.returncode:
        assert "idle priority" in done.stderr.lower()
        pytest.skip(done.stderr.strip())


def start(peers: Peers, *stages: str, long: str = "", live: str = "", packages: str = "") -> Process:
    """Start the script in a tree in which the tests and the installation are the given shell commands."""
    files = {"python": PYTHON, "long": long, "live": live, ".ci/packages": packages, "tests/wine/setup": ""}
    shutil.copytree(ROOT / ".ci", peers.folder / ".ci")
    for name, text in files.items():
        path = peers.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)
    return peers.process("env", "CI=true", f"PYTHON={peers.folder / 'python'}", "bash", ".ci/run", *stages)


def long_pid(folder: Path) -> int:
    file = folder / "long.pid"
    wait_until(lambda: file.exists() and file.read_text(), "the long tests' start")
    return int(file.read_text())


@pytest.mark.usefixtures("idle_priority")
@pytest.mark.parametrize("stages", [("long",), ("live", "long")])
def test_failed_long_test_is_listed_and_fails_only_its_stage(peers: Peers, stages: tuple[str, ...]) -> None:
    run = start(peers, *stages, long=FAILURE, live=UNTIL_LONG_STARTS)
    assert run.wait_end(TIMEOUT) == 1
    failed, _, summary = run.stdout.partition("=== failed")[2].partition("=== summary")
    assert "FAILED tests/long_sample.py" in failed
    assert "long: FAILED" in summary
    assert summary.count("FAILED") == 1


@pytest.mark.usefixtures("idle_priority")
def test_long_tests_run_beside_the_live_tests_at_idle_priority_until_interrupted(peers: Peers) -> None:
    run = start(peers, "live", "long", long="exec sleep 600", live="exec sleep 600")
    pid = long_pid(peers.folder)
    assert (os.sched_getscheduler(pid), os.getsid(pid)) == (os.SCHED_IDLE, pid)
    if (autogroup := Path(f"/proc/{pid}/autogroup")).exists():
        assert autogroup.read_text().endswith(" nice 19\n")
    assert run.stop(signal.SIGINT) == 130
    wait_until(lambda: not psutil.pid_exists(pid), "the long tests' end")


@pytest.mark.parametrize(("status", "summary"), [(0, "live: passed"), (1, "live: FAILED")])
def test_live_tests_wait_for_the_installation_and_report_its_failure(peers: Peers, status: int, summary: str) -> None:
    run = start(peers, "live", packages=f"sleep 0.5; touch installed; exit {status}", live="ls installed")
    assert run.wait_end(TIMEOUT) == status
    assert "\ninstalled\n" in run.stdout
    assert summary in run.stdout
