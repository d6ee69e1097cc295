"""The `p2p` command against running peers, compared with docs/reference/cli.md and the quickstart."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs
import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, Process, python_environment, wait_until
from twisted_p2p.cli.client import ControlClient, PeerUnavailable, find_peer
from twisted_p2p.run.options.options import Options
from twisted_p2p.run.startup_messages import greeting
from twisted_p2p.store.datadir import DataDir, folder_name
from twisted_p2p.web.running_peers import socket_address

pytestmark = pytest.mark.xdist_group("command")

PAGES = "".join(
    (ROOT / "docs" / name).read_text(encoding="utf-8") for name in ("reference/cli.md", "guides/quickstart.md")
)
DATA_DIR = Path(".local/state/twisted-p2p", folder_name("p2p", 5050))
"""The data directory of the page's first peer, relative to the user's home directory."""
P2P = (sys.executable, "-m", "twisted_p2p")
_VARIABLE_PARTS = (
    (r"[0-9a-f]{64}", "ID"),
    (r"\b[0-9a-f]{8}\b", "ID"),
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (r"<?\d+(\.\d+)? (ms|s|min|h)\b", "TIME"),
    (r"\d+(\.\d+)? (GB|MB|kB|bytes)\b", "SIZE"),
    (r"\d+\.\d+", "NUMBER"),
    (r", highest RTT TIME", ""),
    (r"ADDRESS +TIME", "ADDRESS"),
    (r" +", " "),
)
"""Replacements for output that varies between runs. The RTT is known only after a neighbour has been pinged."""


def blocks(title: str) -> list[tuple[str, str]]:
    """Return each command in a section of the pages, with its documented output."""
    section = PAGES.partition(f"## {title}\n")[2].partition("\n## ")[0]
    text = "".join(line[4:] if line.startswith("    ") else "\n" for line in section.splitlines(keepends=True))
    found = re.findall(r"^\$ (.+)\n((?:(?!\$ ).+\n)*)", text, re.MULTILINE)
    assert found
    return found


def normalise(text: str) -> str:
    """Return `text` with the parts that vary between runs normalised."""
    for pattern, name in _VARIABLE_PARTS:
        text = re.sub(pattern, name, text)
    return text.strip()


@attrs.frozen
class Pair:
    """Two peers of one user: ann has a data directory, and bob has none."""

    ann: Process
    bob: Process
    address: str
    folder: Path

    @property
    def data_dir(self) -> Path:
        return self.folder / DATA_DIR

    @property
    def entries(self) -> list[Path]:
        """The registry entries of the running peers."""
        return sorted((self.folder / "state" / "twisted-p2p" / "running").iterdir())


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """Start both peers once for the module. The last test stops them."""
    folder = tmp_path_factory.mktemp("pair")
    peers = Peers(folder)
    run = (*P2P, "run", "--port", "0", "--about")
    ann = peers.process(*run, "nick=ann", "--genesis", "--data-dir", str(folder / DATA_DIR), name="ann")
    address = ann.wait_for(lambda: re.search(r"--join (127\.0\.0\.1:\d+)", ann.stderr), "its address")[1]
    bob = peers.process(*run, "nick=bob", "--join", address, name="bob")
    ann.wait_output("bob joined")
    bob.wait_output("Joined the network")
    yield Pair(ann, bob, address, folder)
    peers.destroy()


def shell(folder: Path, command: str, **more: str) -> subprocess.CompletedProcess[str]:
    """Run `command` in bash, with `p2p` defined as the code under test."""
    function = f'p2p() {{ "{P2P[0]}" -m twisted_p2p "$@"; }}\n'
    environment = python_environment(folder) | more
    return subprocess.run(
        ["bash", "-c", function + command],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )


def list_choices(folder: Path, prepare: Callable[[], object] = bool) -> subprocess.CompletedProcess[str]:
    """Call `prepare` and run `p2p status`, until all peers respond within the second that the command gives each."""

    def attempt() -> subprocess.CompletedProcess[str] | None:
        prepare()
        ended = shell(folder, "p2p status")
        return None if "(not responding)" in ended.stderr else ended

    return wait_until(attempt, "a list in which every peer responds")


def test_command_lists_choices_if_two_peers_run_and_control_sockets_are_private(pair: Pair) -> None:
    port = pair.address.rpartition(":")[2]
    which = list_choices(pair.folder)
    assert which.returncode == 3
    assert f"--port {port} (ann, in p2p)" in which.stderr
    assert json.loads(shell(pair.folder, f"p2p status --json --port {port}").stdout)["nick"] == "ann"
    assert [(entry / "control").stat().st_mode & 0o777 for entry in pair.entries] == [0o600, 0o600]


@pytest.mark.skipif(os.geteuid() != 0, reason="switching users requires root")
def test_other_user_is_refused_with_the_name_of_the_owner(pair: Pair) -> None:
    for above in (pair.data_dir, *pair.data_dir.parents[:-1]):
        above.chmod(above.stat().st_mode | 0o055)
    as_other_user = ("setpriv", "--reuid", "65534", "--clear-groups")
    if subprocess.run([*as_other_user, sys.executable, "-c", ""], capture_output=True).returncode:
        pytest.skip("other users cannot run this Python")
    command = [*as_other_user, *P2P, "status", "--data-dir", str(pair.data_dir)]
    ended = subprocess.run(command, env=python_environment(pair.folder), capture_output=True, text=True)
    assert ended.returncode == 3
    assert "belongs to the user root. Run the command as that user: sudo -u root p2p status" in ended.stderr


def test_unresponsive_peer_is_reported_with_its_pid_even_in_a_long_path(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 30)
    folder.mkdir()
    with socket.socket(socket.AF_UNIX) as listener, socket_address(folder) as address:
        listener.bind(address)
        listener.listen()
        with pytest.raises(PeerUnavailable, match=rf"\(process {os.getpid()}\) did not respond within 0.1 s"):
            ControlClient(folder, timeout=0.1).request("GET", "/api/status")


def test_locked_data_directory_without_control_socket_is_reported_as_in_use(tmp_path: Path) -> None:
    """The error suggests starting a peer only once the directory is free."""
    data = DataDir.open(tmp_path)
    try:
        with pytest.raises(PeerUnavailable, match=rf"Process {os.getpid()} is using .* but is not accepting commands"):
            ControlClient(tmp_path).request("GET", "/api/status")
    finally:
        data.close()
    with pytest.raises(PeerUnavailable, match="No peer is running in "):
        ControlClient(tmp_path).request("GET", "/api/status")


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_error_suggests_starting_a_peer_only_if_the_port_is_free(
    host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        try:
            listener.bind((host, 0))
        except OSError:
            pytest.skip(f"this machine has no {host}")
        listener.listen()
        port = listener.getsockname()[1]
        with pytest.raises(PeerUnavailable, match=f"The program on port {port} is not accepting your commands"):
            find_peer(None, port)
    with pytest.raises(PeerUnavailable, match=f"Start one: p2p run --port {port}"):
        find_peer(None, port)


def test_documented_session_prints_the_documented_output(pair: Pair) -> None:
    """The peer that leaves exits 0, and the registry entry of a killed peer is removed."""
    (first, greeted), *session, (last, no_peer_output) = blocks("Controlling a running peer")
    options = Options()
    options.parseOptions(first.split()[2:])
    assert greeted.splitlines() == greeting("a" * 64, ("127.0.0.1", 5050), options)

    # The page shows the output after the peers have measured their clock offset.
    ann = ControlClient(pair.data_dir)
    pair.ann.wait_for(lambda: "no neighbour" not in str(ann.request("GET", "/api/doctor")), "bob's clock")

    ((doctor, found),) = blocks("Diagnosing a failed join")
    before = ""
    for command, shown in ((doctor.replace("127.0.0.1:5050", pair.address), found), *session):
        ended = shell(pair.folder, before + command, HOME=str(pair.folder))
        if command.startswith(("export ", "unset ")):
            before += f"{command}\n"
        assert normalise(ended.stdout + ended.stderr) == normalise(shown), command
        assert ended.returncode == (1 if "p2p: " in shown or "BAD" in shown else 0), command
    assert pair.ann.wait_end() == 0
    pair.bob.wait_output("ann backup done")

    pair.bob.stop(signal.SIGKILL)
    (entry,) = pair.entries
    os.utime(entry, (0, 0))
    ended = shell(pair.folder, before + last, HOME=str(pair.folder))
    assert (ended.returncode, normalise(ended.stderr)) == (3, normalise(no_peer_output))
    assert pair.entries == []
