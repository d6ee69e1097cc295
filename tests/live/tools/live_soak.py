"""Short runs of the soak test. They are skipped, with its reason, where it cannot run."""

import re
import signal
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

from tests.live.processes import TIMEOUT, Peers, Process, wait_until
from tests.soak.options import GROUPS, PASSED, SKIPPED, VIOLATED

RUN_TIMEOUT = 15 * TIMEOUT
"""Longer than the soak test's own limits, so that a run that does not recover still gives its verdict."""
SOAK = (sys.executable, "-m", "tests.soak", "--grace", str(TIMEOUT / 2))

pytestmark = pytest.mark.xdist_group("soak")  # each run has six busy peers


def wait_for_exit(soak: Process) -> int:
    code = soak.popen.wait(RUN_TIMEOUT)
    if code == SKIPPED:
        pytest.skip(soak.stdout.strip().removeprefix("Skipped: "))
    return code


def test_guarantees_hold_after_a_restore_and_after_a_power_failure_while_a_reader_is_down(peers: Peers) -> None:
    soak = peers.process(*SOAK, "--script", "restore:cat,kill:dan+power:ann", "--keep", "run", name="soak")
    assert wait_for_exit(soak) == PASSED, soak.output
    assert "Faults: restore 1, kill 1, power 1\n" in soak.stdout
    assert "Live beside full logs: " in soak.stdout
    counts = dict(re.findall(r"(\w+) (\d+)", soak.stdout.partition("Operations:")[2].splitlines()[0]))
    assert all(int(counts[op]) for op in ("ack", "read", "ask", "stream", "tunnel", "folder", "archived", *GROUPS)), (
        soak.output
    )


def test_no_message_is_lost_if_senders_end_right_after_their_broadcasts(peers: Peers) -> None:
    soak = peers.process(*SOAK, "--script", "abort:bob+terminate:cat", "--keep", "run", name="soak")
    assert wait_for_exit(soak) == PASSED, soak.output
    assert "Faults: abort 1, terminate 1\n" in soak.stdout


def test_public_group_with_the_name_of_a_private_one_gets_none_of_its_data(peers: Peers) -> None:
    soak = peers.process(*SOAK, "--script", "namesake:dan", "--keep", "run", name="soak")
    assert wait_for_exit(soak) == PASSED, soak.output
    assert "Faults: namesake 1\n" in soak.stdout


def test_planted_faults_fail_the_run_and_a_later_check_of_its_histories(peers: Peers) -> None:
    soak = peers.process(*SOAK, "--plant", "--faults", "", "--minutes", "0.1", "--keep", "run", name="soak")
    assert wait_for_exit(soak) == VIOLATED, soak.output
    violations = re.findall(r"^Violation: (.*?):", soak.stdout, re.MULTILINE)
    at_cat = ("dictionary differs", "duplicate", "folder differs", "hang", "lost", "out of order")
    # The search of dan's traffic finds the file only if it arrives in a reply, and not on a link for pieces.
    assert {*violations} - {"leak at dan (1)"} == {
        "lost at arc (1)",
        "leak at bob (1)",
        "private file at dan (1)",
        *(f"{kind} at cat (1)" for kind in at_cat),
    }, soak.output
    check = peers.process(*SOAK, "--check", "run", name="check")
    assert wait_for_exit(check) == VIOLATED, check.output
    assert check.stdout in soak.stdout


def loop_devices_below(folder: Path) -> list[str]:
    backing_files = []
    for path in Path("/sys/block").glob("loop*/loop/backing_file"):
        try:
            backing_files.append(path.read_text())
        except OSError:
            continue  # the device has just been freed
    return [name for name in backing_files if f"/{folder.name}/" in name]


@pytest.mark.parametrize("how", ["SIGINT", "SIGKILL"])
def test_interrupted_run_leaves_no_process_or_loop_device(peers: Peers, how: str) -> None:
    """After SIGINT, the temporary directory is gone too."""
    folder = Path(tempfile.mkdtemp(dir=peers.folder))
    soak = peers.process("env", f"TMPDIR={folder}", *SOAK, name="soak")
    wait_until(lambda: soak.popen.poll() is not None or [*folder.glob("*/ann.jsonl")], "the founder's start")
    if soak.popen.poll() is not None:
        pytest.fail(f"exit code {wait_for_exit(soak)}\n{soak.output}")
    processes = psutil.Process(soak.popen.pid).children(recursive=True)
    assert len(processes) >= 3
    assert loop_devices_below(folder)
    soak.popen.send_signal(signal.Signals[how])
    wait_for_exit(soak)
    wait_until(lambda: not any(map(is_alive, processes)), "the end of the run's processes")
    wait_until(lambda: not loop_devices_below(folder), "the release of the loop devices")
    if how == "SIGINT":
        assert [*folder.iterdir()] == []


def is_alive(process: psutil.Process) -> bool:
    try:
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False


def test_run_is_skipped_with_the_name_of_a_missing_requirement(peers: Peers) -> None:
    soak = peers.process("env", f"PATH={peers.folder}", *SOAK, name="soak")
    assert soak.popen.wait(TIMEOUT) == SKIPPED, soak.output
    assert re.fullmatch(r"Skipped: (the soak test needs Linux and root|unshare is not on the PATH .*)\n", soak.stdout)
