"""Peers on Windows Python under Wine (`tests/wine`), in one network with native peers."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.live.loopback import outside
from tests.live.processes import ROOT, Peers, Process, free_port, python_environment

WINDOWS = str(ROOT / "tests/wine/python")
WINE_TIMEOUT = 300.0
"""Seconds to wait for any event. On a busy machine, startup alone takes a minute."""
HOME = Path(os.environ.get("WINPYTHON_HOME") or Path.home() / ".cache/winpython")

pytestmark = [
    pytest.mark.skipif(
        not (shutil.which("wine") and (HOME / "installed.txt").exists()),
        reason="Python for Windows is not installed: run tests/wine/setup",
    ),
    pytest.mark.real_start,
    pytest.mark.xdist_group("windows"),
]


@pytest.fixture(autouse=True)
def one_network() -> Iterator[None]:
    """Use the host's network namespace, because one shared Wine server process owns all Windows sockets."""
    with outside():
        yield


def windows_path(path: Path) -> str:
    """Convert a native path to a Windows path."""
    return f"Z:{path}"


def call(python: str, *words: object, code: int = 0, folder: Path) -> str:
    """Run a program, check its exit code, and return its output."""
    done = subprocess.run(
        [python, *map(str, words)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=python_environment(folder),
        timeout=WINE_TIMEOUT,
    )
    output = done.stdout.decode(errors="replace").replace("\r\n", "\n")
    assert done.returncode == code, output
    return output


def kill(process: Process) -> None:
    """Kill a Windows program. It is a child of the started process, in the same process group."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.popen.pid, signal.SIGKILL)
    process.destroy()


Run = Callable[..., Process]


@pytest.fixture
def run_windows(peers: Peers) -> Iterator[Run]:
    """Yield a function that starts `p2p run` on Windows, and kill the remaining processes afterwards."""
    started: list[Process] = []

    def run(port: int, folder: Path, *options: str, program: tuple[str, ...] = ("-m", "twisted_p2p")) -> Process:
        # Force UTF-8 on the pipes, where Windows would use the locale's code page.
        command = (
            "env",
            "PYTHONUTF8=1",
            WINDOWS,
            *program,
            "run",
            "--port",
            str(port),
            "--data-dir",
            windows_path(folder),
        )
        started.append(peers.process(*command, *options))
        return started[-1]

    yield run
    for process in started:
        kill(process)


def run_native(peers: Peers, port: int, join: int, *options: str | Path) -> Process:
    """Start a native `p2p run`."""
    return peers.process(
        *(sys.executable, "-m", "twisted_p2p", "run", "--port", str(port)), "--join", f"127.0.0.1:{join}", *options
    )


def read_messages(events: Path) -> list[dict[str, object]]:
    """Return the message events in an events file, without an incomplete last line."""
    found = [json.loads(line) for line in events.read_bytes().split(b"\n")[:-1]]
    return [each for each in found if each["event"] == "message"]


def test_example_prints_the_same_on_windows(tmp_path: Path) -> None:
    example = ROOT / "docs/examples/hello.py"
    on_windows, here = (call(python, example, folder=tmp_path) for python in (WINDOWS, sys.executable))
    assert len(here.splitlines()) > 1
    assert sorted(on_windows.splitlines()) == sorted(here.splitlines())


def test_killed_peer_keeps_its_identity_and_catches_up_without_loss_or_duplicates(
    peers: Peers, run_windows: Run, tmp_path: Path
) -> None:
    port, other, events = free_port(), free_port(), tmp_path / "events"
    windows = run_windows(port, tmp_path / "data", "--genesis")
    windows.wait_output("is up", WINE_TIMEOUT)
    here = run_native(peers, other, port, "--events", events)
    here.wait_output("Joined the network", WINE_TIMEOUT)
    here.say("from here: äöü €")
    windows.wait_output("from here: äöü €", WINE_TIMEOUT)
    windows.say("from Windows: äöü €")
    here.wait_output("from Windows: äöü €", WINE_TIMEOUT)
    p2p = (WINDOWS, "-m", "twisted_p2p")
    before = call(*p2p, "status", "--port", port, folder=tmp_path)
    call(*p2p, "send", "--wait-all", "--port", port, "everybody has this", folder=tmp_path)
    kill(windows)
    here.say("said meanwhile")
    windows = run_windows(port, tmp_path / "data", "--join", f"127.0.0.1:{other}")
    windows.wait_output("said meanwhile", WINE_TIMEOUT)
    after = call(*p2p, "status", "--port", port, folder=tmp_path)
    assert re.findall("[0-9a-f]{64}", before)[0] == re.findall("[0-9a-f]{64}", after)[0]
    windows.say("here again")
    here.wait_output("here again", WINE_TIMEOUT)
    # The console and the events file have separate writer threads.
    here.wait_for(lambda: any(each["message"] == "here again" for each in read_messages(events)), "its event")
    found = read_messages(events)
    assert [each["message"] for each in found] == ["from Windows: äöü €", "everybody has this", "here again"]
    assert len({each["epoch"] for each in found}) == 1
    call(*p2p, "leave", "--port", port, folder=tmp_path)
    here.wait_output(" left", WINE_TIMEOUT)
    assert windows.wait_end(WINE_TIMEOUT) == 0
    assert here.stop(signal.SIGINT) == 0


def test_binary_files_transfer_intact_in_both_directions(peers: Peers, run_windows: Run, tmp_path: Path) -> None:
    port, other = free_port(), free_port()
    run_windows(port, tmp_path / "data", "--genesis").wait_output("is up", WINE_TIMEOUT)
    run_native(peers, other, port, "--data-dir", tmp_path / "here").wait_output("Joined the network", WINE_TIMEOUT)
    one, two, three = (tmp_path / name for name in ("one.bin", "two.bin", "three.bin"))
    one.write_bytes(os.urandom(3_000_000) + b"\r\n\x1a\n")
    p2p = ("-m", "twisted_p2p")
    output = call(WINDOWS, *p2p, "share", "--port", port, windows_path(one), folder=tmp_path)
    file = output.partition("p2p fetch ")[2].split()[0]
    call(sys.executable, *p2p, "fetch", "--port", other, file, two, folder=tmp_path)
    call(sys.executable, *p2p, "unshare", "--port", other, two, folder=tmp_path)
    call(WINDOWS, *p2p, "unshare", "--port", port, windows_path(one), folder=tmp_path)
    call(sys.executable, *p2p, "share", "--port", other, two, folder=tmp_path)
    call(WINDOWS, *p2p, "fetch", "--port", port, file, windows_path(three), folder=tmp_path)
    assert one.read_bytes() == two.read_bytes() == three.read_bytes()


CLOSED = """
import ctypes, sys, threading
from twisted_p2p.cli.entrypoint import main

def close():
    # Windows calls this in a new thread when the console window is closed.
    sys.stdin.readline()
    ctypes.WinDLL("kernelbase").CtrlRoutine(2)

threading.Thread(target=close, daemon=True).start()
sys.exit(main(sys.argv[1:]))
"""


def test_closing_the_console_window_leaves_gracefully(peers: Peers, run_windows: Run, tmp_path: Path) -> None:
    port = free_port()
    program = tmp_path / "closed.py"
    program.write_text(CLOSED)
    windows = run_windows(port, tmp_path / "data", "--genesis", "--no-console", program=(windows_path(program),))
    windows.wait_output("is up", WINE_TIMEOUT)
    here = run_native(peers, free_port(), port)
    here.wait_output("Joined the network", WINE_TIMEOUT)
    windows.say("close")
    here.wait_output(" left", WINE_TIMEOUT)
    assert "failed" not in here.stdout
    windows.wait_end(WINE_TIMEOUT)


def test_exposed_network_key_is_refused_with_an_icacls_command(tmp_path: Path) -> None:
    """A private key file is accepted."""
    key = tmp_path / "network.key"
    key.write_text("0123456789abcdef" * 4)
    run = (WINDOWS, "-m", "twisted_p2p", "run", "--genesis", "--port", "0", "--network-key-file", windows_path(key))
    key.chmod(0o644)
    output = call(*run, code=1, folder=tmp_path)
    assert "restrict it to your user with: icacls" in output
    key.chmod(0o600)
    # The peer exits at once because the interface does not exist, which it checks after the key.
    assert "Cannot listen on 192.0.2.1" in call(*run, "--interface", "192.0.2.1", code=1, folder=tmp_path)


def test_second_peer_on_a_port_reports_that_it_cannot_listen(run_windows: Run, tmp_path: Path) -> None:
    port = free_port()
    run_windows(port, tmp_path / "data", "--genesis").wait_output("is up", WINE_TIMEOUT)
    second = ("-m", "twisted_p2p", "run", "--genesis", "--ephemeral", "--port", port)
    assert f"Cannot listen on 127.0.0.1 port {port}" in call(WINDOWS, *second, code=1, folder=tmp_path)
