"""Tests groups through the `p2p` command, with real processes."""

import sqlite3
import sys
import time
from contextlib import closing

import pytest

from tests.live.processes import TIMEOUT, Peers, Process, free_port, wait_until
from twisted_p2p import JoinError, Network
from twisted_p2p.cli.client import RESPONSE_TIMEOUT


def start(peers: Peers, words: str) -> Process:
    return peers.process(sys.executable, "-m", "twisted_p2p", *words.split())


def p2p(peers: Peers, words: str, code: int = 0) -> str:
    command = start(peers, words)
    assert command.wait_end() == code, command.output
    return command.output if code else command.stdout


def wait_for_socket(peers: Peers, data_dir: str) -> None:
    wait_until((peers.folder / data_dir / "control").exists, "the control socket")


def test_archive_rejoins_a_private_group_and_serves_its_history(peers: Peers) -> None:
    port = free_port()
    (peers.folder / "ann.toml").write_text(f'genesis = true\nport = {port}\ndata-dir = "ann"\ngroup = ["chat"]\n')
    ann = start(peers, "run --config ann.toml --events events")
    ann.wait_output("Joined the group chat")
    ann.wait_output("The console and --events use only the main network")
    wait_for_socket(peers, "ann")
    p2p(peers, "group join staff --private --data-dir ann")
    p2p(peers, "send minutes --group staff --data-dir ann", 1)  # stored, but no other member has it
    line = p2p(peers, "invite archive --group staff --data-dir ann").strip()
    assert "Did you mean staff?" in p2p(peers, "send x --group Staff --data-dir ann", 1)

    command = f"archive --group staff --join 127.0.0.1:{port} --data-dir archive"
    archive = start(peers, command)
    archive.wait_output("the group is private")
    assert "failed" in p2p(peers, "group list --data-dir archive", 1)
    assert "2 members" in p2p(peers, f"group join staff --invitation {line} --data-dir archive")
    p2p(peers, "leave --data-dir archive")
    assert archive.wait_end() == 0, archive.output

    p2p(peers, "send agenda --group staff --data-dir ann", 1)
    start(peers, command).wait_output("Joined the group staff")
    database = peers.folder / "archive/archive-staff.sqlite"

    def read_archive() -> list[str]:
        with closing(sqlite3.connect(database, timeout=TIMEOUT)) as connection:
            return [row[0] for row in connection.execute("SELECT value FROM p2p_messages")]

    wait_until(lambda: sorted(read_archive()) == ['"agenda"', '"minutes"'], "both messages in the archive")
    reader = start(peers, "follow --history all --own --group staff --data-dir ann")
    reader.wait_output("minutes")
    assert "has left the group staff" in p2p(peers, "group leave staff --data-dir ann")
    reader.wait_output("left the group staff")
    assert "again at its next start" in p2p(peers, "group leave chat --data-dir ann")


def test_deleting_the_marker_of_a_lost_private_group_needs_no_restart(peers: Peers) -> None:
    with Network(data_dir=peers.folder / "ann", genesis=True) as ann:
        marker = peers.folder / "ann/private-groups/staff"
        marker.parent.mkdir()
        marker.touch()
        staff = ann.group("staff")
        with pytest.raises(JoinError, match="To create a new group of this name, delete"):
            staff.join_network(timeout=TIMEOUT)
        marker.unlink()
        staff.join_network(timeout=TIMEOUT)
        assert ann.groups[0].private
        assert marker.exists()


def test_commands_reach_the_ephemeral_group_of_a_program(peers: Peers) -> None:
    with Network(data_dir=peers.folder / "ann", genesis=True) as ann:
        camera = ann.group("camera", ephemeral=True)
        camera.join_network(timeout=TIMEOUT)
        p2p(peers, "set settings rate 30 --group camera --data-dir ann")
        assert camera.dictionary("settings")["rate"] == "30"
        assert "alone in the group camera" in p2p(peers, "status --group camera --data-dir ann")
        assert "must be above 0" in p2p(peers, "group join chat --timeout 0 --data-dir ann", 2)
        assert "A program calls group" in p2p(peers, "group join chat --timeout 86400 --data-dir ann", 1)
        p2p(peers, "leave --group camera --data-dir ann")
        assert ann.groups == []


def test_commands_wait_for_a_group_that_is_still_joining(peers: Peers) -> None:
    port = free_port()
    start(peers, f"run --no-console --join 127.0.0.1:{port} --group chat --data-dir bob")
    wait_for_socket(peers, "bob")
    assert "Its state is joining" in p2p(peers, "ask hello --timeout 0.2 --group chat --data-dir bob", 1)
    # This command has no timeout of its own, and must outlast the client's usual limit.
    waiting = start(peers, "reload --group chat --data-dir bob")
    time.sleep(RESPONSE_TIMEOUT + 1)
    start(peers, f"run --no-console --genesis --port {port} --data-dir ann")
    assert waiting.wait_end() == 0, waiting.output
