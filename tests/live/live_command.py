"""The command `p2p` with peers that run, as docs/reference/cli.md shows it."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, Process, python_environment
from twisted_p2p.cli.client import NoPeer, Peer, find_peer
from twisted_p2p.run.greetings import greeting
from twisted_p2p.run.options import Options
from twisted_p2p.store.datadir import DataDir, folder_name
from twisted_p2p.web.running import socket_address

pytestmark = pytest.mark.xdist_group("command")

PAGE = (ROOT / "docs" / "reference/cli.md").read_text(encoding="utf-8")
DATA_DIR = Path(".local/state/twisted-p2p", folder_name("p2p", 5050))
"""That of the first peer of the page, in the user's home."""
P2P = (sys.executable, "-m", "twisted_p2p")
_SAME = (
    (r"[0-9a-f]{64}", "ID"),
    (r"\b[0-9a-f]{8}\b", "ID"),
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (r"<?\d+(\.\d+)? (ms|s|min|h)\b", "TIME"),
    (r"\d+(\.\d+)? (GB|MB|kB|bytes)\b", "SIZE"),
    (r"\d+\.\d+", "NUMBER"),
    (r", the farthest TIME away", ""),
    (r"ADDRESS +TIME", "ADDRESS"),
    (r" +", " "),
)
"""What differs from run to run. A round trip is known once a neighbour was pinged."""


def blocks(title: str) -> list[tuple[str, str]]:
    """Each command that a section of the page shows, with what it prints."""
    section = PAGE.partition(f"## {title}\n")[2].partition("\n## ")[0]
    text = "".join(line[4:] if line.startswith("    ") else "\n" for line in section.splitlines(keepends=True))
    found = re.findall(r"^\$ (.+)\n((?:(?!\$ ).+\n)*)", text, re.MULTILINE)
    assert found
    return found


def plain(text: str) -> str:
    """A text without what differs from run to run."""
    for pattern, name in _SAME:
        text = re.sub(pattern, name, text)
    return text.strip()


@attrs.frozen
class Pair:
    """Ann, who has a data directory, and bob, who keeps nothing, both of one user."""

    ann: Process
    bob: Process
    address: str
    folder: Path

    @property
    def data_dir(self) -> Path:
        return self.folder / DATA_DIR

    @property
    def entries(self) -> list[Path]:
        """What leads to the peers that run."""
        return sorted((self.folder / "state" / "twisted-p2p" / "running").iterdir())


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """Both are started once; the last test ends them."""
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
    """What a shell makes of it, where `p2p` is this one."""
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


def test_which(pair: Pair) -> None:
    """Where two run the command asks which; only their user can open their sockets."""
    port = pair.address.rpartition(":")[2]
    which = shell(pair.folder, "p2p status")
    assert which.returncode == 3
    assert f"--port {port} (ann, in p2p)" in which.stderr
    assert json.loads(shell(pair.folder, f"p2p status --json --port {port}").stdout)["nick"] == "ann"
    assert [(entry / "control").stat().st_mode & 0o777 for entry in pair.entries] == [0o600, 0o600]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be somebody else")
def test_foreign(pair: Pair) -> None:
    """Nobody else can open the socket of a peer, and hears whose it is."""
    for above in (pair.data_dir, *pair.data_dir.parents[:-1]):
        above.chmod(above.stat().st_mode | 0o055)
    somebody = ("setpriv", "--reuid", "65534", "--clear-groups")
    if subprocess.run([*somebody, sys.executable, "-c", ""], capture_output=True).returncode:
        pytest.skip("nobody else can start this Python")
    command = [*somebody, *P2P, "status", "--data-dir", str(pair.data_dir)]
    ended = subprocess.run(command, env=python_environment(pair.folder), capture_output=True, text=True)
    assert ended.returncode == 3
    assert "belongs to the user root: sudo -u root p2p status" in ended.stderr


def test_busy(tmp_path: Path) -> None:
    """A peer that stands still is named by its process, wherever its folder is."""
    folder = tmp_path / ("long" * 30)
    folder.mkdir()
    with socket.socket(socket.AF_UNIX) as listener, socket_address(folder) as address:
        listener.bind(address)
        listener.listen()
        with pytest.raises(NoPeer, match=rf"\(process {os.getpid()}\) has not answered for 0.1 s"):
            Peer(folder, patience=0.1).ask("GET", "/api/status")


def test_program(tmp_path: Path) -> None:
    """A peer in a Python program takes no commands, and nobody is told to start it once more."""
    data = DataDir.open(tmp_path)
    try:
        with pytest.raises(NoPeer, match=rf"A program \(process {os.getpid()}\) uses .*, and takes no commands"):
            Peer(tmp_path).ask("GET", "/api/status")
    finally:
        data.close()
    with pytest.raises(NoPeer, match="No peer runs in "):
        Peer(tmp_path).ask("GET", "/api/status")


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_taken_port(host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The same where only its port is known: nobody is told to start a peer at a port that is taken."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        try:
            listener.bind((host, 0))
        except OSError:
            pytest.skip(f"this machine has no {host}")
        listener.listen()
        port = listener.getsockname()[1]
        with pytest.raises(NoPeer, match=f"A program uses port {port}, and takes no commands from you"):
            find_peer(None, port)
    with pytest.raises(NoPeer, match=f"Start one: p2p run --port {port}"):
        find_peer(None, port)


def test_fast(tmp_path: Path) -> None:
    """It loads neither Twisted nor the core, so that it answers at once."""
    code = "import sys, twisted_p2p.cli.command; print(*sys.modules)"
    loaded = subprocess.run(
        [sys.executable, "-c", code], env=python_environment(tmp_path), capture_output=True, text=True, check=True
    ).stdout.split()
    assert not {"twisted", "attrs", "msgspec", "twisted_p2p.core", "argcomplete"} & {*loaded}


def test_session(pair: Pair) -> None:
    """Every command, in one shell, prints what the page shows. The peer ends with 0; a killed one leaves nothing."""
    (first, greeted), *session, (last, nobody) = blocks("A session")
    options = Options()
    options.parseOptions(first.split()[2:])
    assert greeted.splitlines() == greeting("a" * 64, ("127.0.0.1", 5050), options)

    # The page shows what they say once they have measured each other.
    ann = Peer(pair.data_dir)
    pair.ann.wait_for(lambda: "no neighbour" not in str(ann.ask("GET", "/api/doctor")), "bob's clock")

    ((doctor, found),) = blocks("Why can't I join?")
    before = ""
    for command, shown in ((doctor.replace("127.0.0.1:5050", pair.address), found), *session):
        ended = shell(pair.folder, before + command, HOME=str(pair.folder))
        if command.startswith(("export ", "unset ")):
            before += f"{command}\n"
        assert plain(ended.stdout + ended.stderr) == plain(shown), command
        assert ended.returncode == (1 if "p2p: " in shown or "BAD" in shown else 0), command
    assert pair.ann.wait_end() == 0
    pair.bob.wait_output("ann backup done")

    pair.bob.stop(signal.SIGKILL)
    (entry,) = pair.entries
    os.utime(entry, (0, 0))
    ended = shell(pair.folder, before + last, HOME=str(pair.folder))
    assert (ended.returncode, plain(ended.stderr)) == (3, plain(nobody))
    assert pair.entries == []
