"""The settings of the systemd units in docs, and the notifications of a peer. `live_booted.py` runs the units."""

import re
import shlex
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.live.manual.live_recipes import shown
from tests.live.processes import ROOT, Host, Peers, twisted_command
from twisted_p2p.cli.entrypoint import make_parser
from twisted_p2p.nodes.tunnels.drain import STALL_TIMEOUT
from twisted_p2p.run.archive_command import ArchiveOptions
from twisted_p2p.run.options.options import Options

UNIT = ROOT / "docs" / "twisted-p2p.service"
ARCHIVE = UNIT.with_name("twisted-p2p-archive.service")
INSTALLED = "/opt/twisted-p2p/bin/twistd"
MAX_EXPOSURE = 2.0
"""The maximum systemd exposure score, on a scale of 0 to 10. A service without hardening scores 9.6."""


def setting(name: str, unit: Path = UNIT) -> list[str]:
    """Return the values of a setting, in the unit's order."""
    text = unit.read_text().replace("\\\n", " ")
    return re.findall(rf"^{name}=(.*)$", text, re.MULTILINE)


def analyze(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run systemd-analyze, or skip the test if it is not installed."""
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd-analyze is not installed (apt-get install systemd)")
    return subprocess.run(["systemd-analyze", *arguments], capture_output=True, text=True)


@pytest.fixture(params=[UNIT, ARCHIVE], ids=["peer", "archive"])
def unit(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    """Return a copy of the unit that refers to an existing executable."""
    file = tmp_path / request.param.name
    # systemd-analyze requires the executable to exist, but does not run it.
    text = request.param.read_text().replace(INSTALLED, twisted_command("twistd")[0])
    file.write_text(text.replace(INSTALLED.replace("twistd", "p2p"), twisted_command("twistd")[0]))
    return file


def test_unit_outlasts_a_stop_that_waits_for_tunnel_data() -> None:
    assert float(*setting("TimeoutStopSec")) >= 2 * (STALL_TIMEOUT + 5)


def test_unit_restarts_without_limit_after_a_failure_or_early_sighup() -> None:
    assert setting("Restart") == ["on-failure"]
    assert setting("RestartForceExitStatus") == ["SIGHUP"]
    assert setting("StartLimitIntervalSec") == ["0"]


def test_unit_exposure_score_is_within_the_limit(unit: Path) -> None:
    done = analyze("security", "--offline=true", "--no-pager", unit)
    found = re.search(r"Overall exposure level for .*: ([0-9.]+)", done.stdout)
    assert found is not None, done.stdout + done.stderr
    print(found[0])
    assert float(found[1]) <= MAX_EXPOSURE


@pytest.mark.parametrize("file", [UNIT, ARCHIVE], ids=["peer", "archive"])
def test_start_and_reload_have_valid_options_and_the_same_data_directory(file: Path) -> None:
    """The booted machines run only every night, and need root."""
    start, reload = (
        shlex.split(setting(name, file)[0].replace("${STATE_DIRECTORY}", "/state"))
        for name in ("ExecStart", "ExecReload")
    )
    options, command = (Options(), "p2p") if file == UNIT else (ArchiveOptions(), "archive")
    options.parseOptions(start[start.index(command) + 1 :])
    assert options["data-dir"] == make_parser().parse_args(reload[1:]).data_dir == "/state/data"


def test_drop_in_of_the_mirror_keeps_the_options_of_the_unit(tmp_path: Path) -> None:
    (unit := tmp_path / UNIT.name).write_text(UNIT.read_text() + shown("folders", "[Service]"))
    original, _, changed = map(str.split, setting("ExecStart", unit))
    assert changed == [*original, "--config", "/etc/twisted-p2p.toml"]


def test_archive_unit_differs_only_in_its_command_and_directories() -> None:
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


def test_peer_notifies_systemd_when_ready_joined_and_stopping(peers: Peers, tmp_path: Path) -> None:
    """A reload is safe as soon as the peer has sent READY=1."""
    assert setting("Type") == ["notify"]
    path = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(str(path))
        supervisor.settimeout(60)
        genesis = peers.genesis()
        started = Host(command=("env", f"NOTIFY_SOCKET={path}"))
        peer = peers.peer("--no-console", "--port", "0", join=genesis, host=started, name="supervised")
        notifications = [supervisor.recv(1_000).decode()]
        assert notifications == ["READY=1"]
        peer.send_signal(signal.SIGHUP)
        notifications.append(supervisor.recv(1_000).decode())
        assert notifications[-1] == "STATUS=Joined the network p2p: 2 peers, including this peer."
        peer.stop()
        assert supervisor.recv(1_000) == b"STOPPING=1"
