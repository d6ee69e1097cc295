"""The units in docs: systemd accepts them, and a peer needs nothing that they take away."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import attrs
import pytest

from tests.live.netlab import Lab, available
from tests.live.processes import ROOT, Host, Peers, twisted_command
from twisted_p2p.run.archive import ArchiveOptions
from twisted_p2p.run.options import Options

UNIT = ROOT / "docs" / "twisted-p2p.service"
ARCHIVE = UNIT.with_name("twisted-p2p-archive.service")
INSTALLED = "/opt/twisted-p2p/bin/twistd"
EXPOSURE = 2.0
"""systemd's own measure, from 0 to 10; a service without any of these settings has 9.6."""


def setting(name: str, unit: Path = UNIT) -> list[str]:
    """The values of a setting, in the order in which the unit has them."""
    text = unit.read_text().replace("\\\n", " ")
    return re.findall(rf"^{name}=(.*)$", text, re.MULTILINE)


def analyze(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """systemd-analyze, where it is installed."""
    if shutil.which("systemd-analyze") is None:
        pytest.skip("there is no systemd-analyze here (apt-get install systemd)")
    return subprocess.run(["systemd-analyze", *arguments], capture_output=True, text=True)


@pytest.fixture(params=[UNIT, ARCHIVE], ids=["peer", "archive"])
def unit(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    """A unit, with a program that is there."""
    file = tmp_path / request.param.name
    # systemd-analyze wants a command to be there; what it does is not run.
    text = request.param.read_text().replace(INSTALLED, twisted_command("twistd")[0])
    file.write_text(text.replace(INSTALLED.replace("twistd", "p2p"), twisted_command("twistd")[0]))
    return file


def test_is_valid(unit: Path) -> None:
    """systemd-analyze verify has nothing to say."""
    done = analyze("verify", unit)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_network_key(unit: Path) -> None:
    """With the line for the network's key the unit is valid, too; what is to be added to the command is an option."""
    text = unit.read_text()
    assert text.count("\n#LoadCredential=network.key:") == 1
    unit.write_text(text.replace("\n#LoadCredential=", "\nLoadCredential="))
    done = analyze("verify", unit)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    found = re.search(r"add to ExecStart: (\S+ \S+/network\.key)\.", text)
    assert found is not None
    options = Options()
    options.parseOptions(found[1].replace("${CREDENTIALS_DIRECTORY}", "/run/credentials/p2p").split())
    assert options["network-key-file"] == "/run/credentials/p2p/network.key"


def test_comes_back() -> None:
    """It is started again after whatever has ended it, a SIGHUP that came too early included, without a limit."""
    assert setting("Restart") == ["on-failure"]
    assert setting("RestartForceExitStatus") == ["SIGHUP"]
    assert setting("StartLimitIntervalSec") == ["0"]


def test_is_hardened(unit: Path) -> None:
    """systemd-analyze security rates it as OK."""
    done = analyze("security", "--offline=true", "--no-pager", unit)
    found = re.search(r"Overall exposure level for .*: ([0-9.]+)", done.stdout)
    assert found is not None, done.stdout + done.stderr
    print(found[0])
    assert float(found[1]) <= EXPOSURE


def test_options() -> None:
    """What it starts is a peer, with options that there are; it keeps its things where systemd lets it write."""
    [line] = setting("ExecStart")
    words = shlex.split(line)
    assert words[:3] == [INSTALLED, "-n", "p2p"]
    options = Options()
    options.parseOptions([word.replace("${STATE_DIRECTORY}", "/var/lib/twisted-p2p") for word in words[3:]])
    assert options["data-dir"] == "/var/lib/twisted-p2p/data"
    assert setting("StateDirectory") == ["twisted-p2p"]


def test_archive() -> None:
    """The unit of an archive differs only in what it starts, and where that keeps its things."""
    [line] = setting("ExecStart", ARCHIVE)
    program, command, *words = shlex.split(line)
    assert (program, command) == (INSTALLED.replace("twistd", "p2p"), "archive")
    options = ArchiveOptions()
    options.parseOptions([word.replace("${STATE_DIRECTORY}", "/var/lib/twisted-p2p-archive") for word in words])
    assert options["data-dir"] == "/var/lib/twisted-p2p-archive/data"
    settings = [re.findall(r"^(\w+)=(.*)$", unit.read_text(), re.MULTILINE) for unit in (UNIT, ARCHIVE)]
    assert {name for name, _ in {*settings[0]} ^ {*settings[1]}} == {
        *("Description", "After", "ExecStart", "StateDirectory", "WorkingDirectory")
    }


def calls_of(name: str) -> set[str]:
    """The system calls of one of systemd's sets, those of the sets in it included."""
    found = set[str]()
    for line in analyze("syscall-filter", name).stdout.splitlines()[1:]:
        word = line.strip()
        if word.startswith("@"):
            found |= calls_of(word)
        elif word and not word.startswith("#"):
            found.add(word)
    return found


def allowed_calls() -> set[str]:
    """What SystemCallFilter leaves."""
    allowed = set[str]()
    for line in setting("SystemCallFilter"):
        for name in line.removeprefix("~").split():
            allowed = allowed - calls_of(name) if line.startswith("~") else allowed | calls_of(name)
    return allowed


def test_ready(peers: Peers, tmp_path: Path) -> None:
    """Once it says that it is ready, a reload does no harm; later it says when it has joined, and that it leaves."""
    assert setting("Type") == ["notify"]
    path = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(str(path))
        supervisor.settimeout(60)
        genesis = peers.genesis()
        started = Host(command=("env", f"NOTIFY_SOCKET={path}"))
        peer = peers.peer("--no-console", "--port", "0", join=genesis, host=started, name="supervised")
        said = [supervisor.recv(1_000).decode()]
        assert said == ["READY=1"]
        peer.send_signal(signal.SIGHUP)
        said.append(supervisor.recv(1_000).decode())
        assert said[-1] == "STATUS=Joined the network p2p: 2 peers, this one included."
        peer.stop()
        assert supervisor.recv(1_000) == b"STOPPING=1"


def command_of(unit: Path, state: Path) -> list[str]:
    """Return the unit's ExecStart as systemd expands it, with the programs of this environment."""
    [line] = setting("ExecStart", unit)
    program, *words = shlex.split(line.replace("${STATE_DIRECTORY}", str(state)).replace("%H", "board"))
    return [*(twisted_command("twistd") if program == INSTALLED else (sys.executable, "-m", "twisted_p2p")), *words]


@pytest.mark.parametrize("unit", [UNIT, ARCHIVE], ids=["peer", "archive"])
def test_units_command_uses_only_permitted_system_calls(peers: Peers, unit: Path) -> None:
    """The unit's own command discovers a peer, talks and leaves, within its system call and address family filters."""
    if shutil.which("strace") is None:
        pytest.skip("there is no strace here (apt-get install strace)")
    if why_not := available():
        pytest.skip(why_not)
    trace, events = peers.folder / "trace", peers.folder / "events"
    with Lab(hosts=2) as lab:
        genesis = peers.genesis("--lan", host=attrs.evolve(lab.hosts[0], options=()))
        genesis.wait("ready")
        traced = (*lab.hosts[1].command, "strace", "-f", "-qq", "-s", "0", "-o", trace)
        peer = peers.process(*traced, *command_of(unit, peers.folder), "--events", events, name="traced")
        genesis.wait("joined", timeout=120)
        peer.wait_for(lambda: '"ready"' in events.read_text(), "it has joined")
        genesis.say("hello")
        peer.wait_for(lambda: '"hello"' in events.read_text(), "the message")
        # strace keeps signals to itself.
        strace = peer.popen.pid
        os.kill(int(Path(f"/proc/{strace}/task/{strace}/children").read_text().split()[0]), signal.SIGTERM)
        peer.wait_end()
    text = trace.read_text(errors="replace")
    made = set(re.findall(r"^\d+ +(\w+)\(", text, re.MULTILINE))
    assert made >= {"bind", "listen", "connect", "epoll_wait", "flock", "fsync"}, made
    # SQLite gives its files the owner of the database where root runs it, and only there.
    allowed = allowed_calls() | ({"fchown"} if os.geteuid() == 0 else set())
    assert made <= allowed, made - allowed
    [families] = setting("RestrictAddressFamilies", unit)
    used = set(re.findall(r"\bsocket(?:pair)?\((AF_\w+)", text))
    assert used <= set(families.split()), used
