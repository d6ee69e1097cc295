"""Fetching folders with real processes: a restart of the local peer, and peers of the last release."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.processes import Peers
from tests.nodes.folders.trees import read_files, write_tree
from tests.released import PREVIOUS, unpack
from twisted_p2p import FolderIncomplete, Network

WAIT_TIMEOUT = 60.0  # seconds; turns a hang into a failure


def test_follow_continues_after_a_restart_of_the_local_peer(peers: Peers, tmp_path: Path) -> None:
    source, target = tmp_path / "project", tmp_path / "copy"
    write_tree(source, {"a.txt": b"1", "skipped.tmp": b"1"})
    with Network() as ann:
        ann.share(source, watch=True)
        with Network(data_dir=tmp_path / "bob") as bob:
            bob.join_network("127.0.0.1", ann.port)
            options = "--data-dir", tmp_path / "bob", "--follow", "--only", "*.txt", "project/", target
            following = peers.process(sys.executable, "-m", "twisted_p2p", "fetch", *options, name="fetch")
            following.wait_output("1 written, 0 unchanged")
        following.wait_output("Waiting for it to start again")
        (tmp_path / "new").write_bytes(b"2")
        (tmp_path / "new").replace(source / "b.txt")  # so that the watcher cannot publish the file half-written
        with Network(data_dir=tmp_path / "bob") as bob:
            bob.join_network("127.0.0.1", ann.port)
            following.wait_output("1 written, 1 unchanged")
            following.stop(signal.SIGINT)
    assert read_files(target) == {"a.txt": b"1", "b.txt": b"2"}


def test_follow_ends_its_pause_for_a_newer_version(peers: Peers, tmp_path: Path) -> None:
    source, target = tmp_path / "project", tmp_path / "copy"
    program = (
        "import runpy; from twisted_p2p.cli import folder_commands; folder_commands.FOLLOW_RETRY_DELAYS = 1e4, 1e4; "
        "runpy.run_module('twisted_p2p', run_name='__main__')"
    )
    write_tree(source, {"a.txt": b"1"})
    with Network() as ann, Network(data_dir=tmp_path / "bob") as bob:
        bob.join_network("127.0.0.1", ann.port)
        ann.share(source)
        write_tree(source, {"a.txt": b"2"})
        options = "--data-dir", tmp_path / "bob", "--follow", "--delete", "--max-delete", "0", "project", target
        following = peers.process(sys.executable, "-c", program, "fetch", *options, name="fetch")
        following.wait_output("0 written, 0 unchanged, 1 failed")
        ann.share(source)
        following.wait_output("1 written, 0 unchanged")
        following.stop(signal.SIGINT)
    assert read_files(target) == {"a.txt": b"2"}


RELEASED_PROGRAM = """
import sys
from twisted_p2p import FolderIncomplete, Network
with Network() as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    try:
        peer.fetch("project/", sys.argv[2])
    except FolderIncomplete as error:
        print(*error.result.failed)
"""


def test_released_peer_fetches_from_an_incomplete_copy_and_its_target_is_continued(tmp_path: Path) -> None:
    code = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    source, target = tmp_path / "project", tmp_path / "old"
    intact = {"large": os.urandom(2_000_000), "small": b"1"}
    write_tree(source, {**intact, "edited": b"2"})
    with Network() as bob:
        with Network() as ann:
            ann.join_network("127.0.0.1", bob.port)
            folder = ann.share(source)
            write_tree(source, {"edited": b"changed"})
            with pytest.raises(FolderIncomplete):
                bob.fetch("project/", tmp_path / "copy", WAIT_TIMEOUT)
        command = [sys.executable, "-c", RELEASED_PROGRAM, str(bob.port), str(target)]
        environment = {**os.environ, "PYTHONPATH": str(code)}
        output = subprocess.check_output(command, env=environment, cwd=tmp_path, text=True, timeout=2 * WAIT_TIMEOUT)
        assert (output, read_files(target)) == ("edited\n", intact)
        with pytest.raises(FolderIncomplete) as raised:
            bob.fetch(folder, target, WAIT_TIMEOUT)
        assert (raised.value.result.unchanged, raised.value.result.conflicts) == (2, {})
