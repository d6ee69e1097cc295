"""The command `p2p` resolves `~` in a data directory as a Python program does."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.processes import TIMEOUT
from twisted_p2p import Network
from twisted_p2p.store.datadir import DataDir


def p2p(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "twisted_p2p", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)


@pytest.fixture(autouse=True)
def _empty_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("parent", ["home", "~"])
def test_command_finds_the_programs_peer(tmp_path: Path, parent: str) -> None:
    """The data is in the home folder, or where release 1.1.0 kept it."""
    DataDir.open(tmp_path / parent / "x").close()
    with Network(data_dir="~/x") as peer:
        assert json.loads(p2p("status", "--json", "--data-dir=~/x").stdout)["peer"] == peer.peer
        assert p2p("status", "--data-dir=").returncode != 0
    assert p2p("bans", "--data-dir=~/x").returncode == 0


@pytest.mark.parametrize("command", ["run", "status", "bans"])
def test_command_refuses_two_directories(tmp_path: Path, command: str) -> None:
    """The error names both."""
    folders = [tmp_path / parent / "x" for parent in ("home", "~")]
    for folder in folders:
        DataDir.open(folder).close()
    result = p2p(command, "--data-dir=~/x")
    assert result.returncode != 0
    assert f"both {folders[0]} and {folders[1]} hold data" in result.stderr
