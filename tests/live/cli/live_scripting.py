"""The command `p2p` in cron jobs and scripts: closed streams, full disks and broken pipes."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.live.cli.live_command import P2P, list_choices, shell
from tests.live.processes import Peers, Process

pytestmark = pytest.mark.xdist_group("surroundings")

FULL = Path("/dev/full")


@attrs.frozen
class ScriptedPeer:
    """A peer whose data directory has a space and a quotation mark in its name."""

    peers: Peers
    process: Process
    folder: Path

    def run_shell(self, command: str, **more: str) -> subprocess.CompletedProcess[str]:
        """Run a shell command with P2P_DATA_DIR set to this peer's directory."""
        return shell(self.folder, command, P2P_DATA_DIR=str(self.folder / "ann's data"), **more)


@pytest.fixture(scope="module")
def ann(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ScriptedPeer]:
    """Start the peer and one neighbour, once per module."""
    folder = tmp_path_factory.mktemp("surroundings")
    peers = Peers(folder)
    run = (*P2P, "run", "--port", "0", "--no-console", "--about")
    process = peers.process(*run, "nick=ann", "--genesis", "--data-dir", str(folder / "ann's data"), name="ann")
    address = process.wait_for(lambda: re.search(r"--join (127\.0\.0\.1:\d+)", process.stderr), "its address")[1]
    peers.process(*run, "nick=Zoë", "--join", address, name="zoe")
    process.wait_output("Zoë joined")
    yield ScriptedPeer(peers, process, folder)
    peers.destroy()


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_command_works_and_sets_its_exit_code_with_closed_standard_streams(ann: ScriptedPeer, closed: str) -> None:
    said = f"said {closed}"
    assert ann.run_shell(f"p2p send '{said}' {closed}").returncode == 0
    assert said in ann.run_shell("p2p follow --own --after 0 | grep -m1 -F " + f"'{said}'").stdout
    ended = ann.run_shell(f"p2p send --port 1 x {closed}")
    assert ended.returncode == 3
    assert "Traceback" not in ended.stdout + ended.stderr


def test_send_reports_closed_standard_input(ann: ScriptedPeer) -> None:
    ended = ann.run_shell("p2p send <&-")
    assert (ended.returncode, ended.stderr.count("\n")) == (2, 1)
    assert "Standard input is closed" in ended.stderr


@pytest.mark.skipif(not FULL.exists(), reason="this system has no /dev/full")
@pytest.mark.parametrize("command", ["status", "peers --json", "--help", "run --help", "archive --version"])
def test_unwritable_output_gives_one_error_line_and_exit_code_1(ann: ScriptedPeer, command: str) -> None:
    ended = ann.run_shell(f"p2p {command} > {FULL}")
    assert (ended.returncode, ended.stderr) == (
        1,
        "p2p: Cannot write the output: No space left on device.\n",
    )


@pytest.mark.parametrize("command", ["status", "--help", "run --help", "follow --after 0"])
def test_broken_pipe_ends_the_command_silently_even_while_it_waits(ann: ScriptedPeer, command: str) -> None:
    ended = ann.run_shell(f"p2p {command} | true; exit ${{PIPESTATUS[0]}}")
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "", "")


def test_follow_exits_as_soon_as_grep_has_matched(ann: ScriptedPeer) -> None:
    """It must not wait for the next message to notice the closed pipe."""
    assert ann.run_shell("p2p send 'backup done'").returncode == 0
    ended = ann.run_shell("p2p follow --own --after 0 --json | grep -m1 'backup done'")
    assert json.loads(ended.stdout)["message"] == "backup done"


def test_send_lines_sends_each_line_immediately(ann: ScriptedPeer) -> None:
    """The second line is produced only after the first has been received."""
    heard = "p2p follow --own --after 0 | grep -m1 -o 'at once'"
    assert ann.run_shell(f"{{ echo 'at once'; {heard}; }} | p2p send --lines").returncode == 0


def test_non_ascii_text_survives_an_ascii_locale(ann: ScriptedPeer) -> None:
    plain = {"LC_ALL": "POSIX", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"}
    assert ann.run_shell("p2p send --topic größe ünï", **plain).returncode == 0
    found = ann.run_shell("p2p follow --own --after 0 --topic größe --json | head -1", **plain)
    assert json.loads(found.stdout)["message"] == "ünï"
    assert ann.run_shell("p2p peers zoë", **plain).returncode == 0
    ended = ann.run_shell(r"p2p send $'\xfc'")
    assert (ended.returncode, "not valid UTF-8" in ended.stderr) == (2, True)


def test_oversized_input_is_rejected_with_advice_but_many_long_lines_are_batched(ann: ScriptedPeer) -> None:
    ended = ann.run_shell("head -c 3000000 /dev/zero | tr '\\0' a | p2p send")
    assert (ended.returncode, "p2p share FILE" in ended.stderr) == (1, True)
    (ann.folder / "lines").write_text("".join(f"{number}{'é' * 5_000}\n" for number in range(600)), encoding="utf-8")
    assert ann.run_shell("p2p send --lines --topic long < lines").returncode == 0
    found = ann.run_shell("p2p follow --own --after 0 --topic long | head -600 | cut -d ' ' -f 3 | tr -d é")
    assert found.stdout.split() == [str(number) for number in range(600)]


def test_stale_registry_link_does_not_count_as_another_peer(ann: ScriptedPeer) -> None:
    """Such a link remains when a peer is killed and restarted on another port."""
    running = ann.folder / "state" / "twisted-p2p" / "running"
    old = running / "p2p-1"

    def add_stale_link() -> None:
        old.symlink_to(ann.folder / "ann's data")
        os.utime(old, (0, 0), follow_symlinks=False)

    ended = list_choices(ann.folder, add_stale_link)
    assert "2 peers are running on this machine" in ended.stderr
    assert "(ann, in p2p)" in ended.stderr
    assert not old.is_symlink()


def test_errors_quote_a_folder_without_a_peer_and_report_a_missing_folder(ann: ScriptedPeer) -> None:
    (ann.folder / "an empty one").mkdir(exist_ok=True)
    ended = ann.run_shell("p2p status --data-dir 'an empty one'")
    assert ended.returncode == 3
    assert f"p2p run --data-dir '{ann.folder / 'an empty one'}'" in ended.stderr
    assert "does not exist" in ann.run_shell("p2p status --data-dir nowhere").stderr
    assert "P2P_DATA_DIR" not in ended.stderr
    assert "P2P_DATA_DIR selected this folder" in shell(ann.folder, "p2p status", P2P_DATA_DIR="nowhere").stderr
