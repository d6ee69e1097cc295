"""A group's archive and a watched folder that release 1.4.0 has written open whole, and stay private."""

import contextlib
import secrets
import signal
import sqlite3
import sys
from pathlib import Path
from typing import Any

from tests.live.processes import TIMEOUT, Peers, Process, wait_until
from tests.nodes.folders.trees import read_tree, write_tree
from tests.released import RELEASES, unpack
from tests.systems import write_secret
from twisted_p2p import Network, P2PError

RELEASE = next(each for each in RELEASES if each.name == "1.4.0")
SEND = """
import ast, sys
from twisted_p2p import Network
with Network(genesis=True, network_key_file=sys.argv[1]) as member:
    group = member.group("video")
    group.join_network()
    for value in ast.literal_eval(sys.argv[2]):
        group.broadcast(value)
    print(member.port, "sent", flush=True)
    sys.stdin.read()
"""
SHARE = """
from twisted_p2p import Network
with Network(genesis=True, data_dir="ann") as peer:
    peer.share("project", name="work", exclude=["*.tmp"], exclude_from="patterns", gitignore=True, watch=True)
    folder, = peer.shared_folders
    print("shared", folder["folder"], folder["version"], flush=True)
"""


def test_watched_folder_keeps_its_version_options_and_protection(peers: Peers, tmp_path: Path) -> None:
    code, source = unpack(RELEASE / "code.tar.xz", tmp_path / "code"), peers.folder / "project"
    public = {".gitignore": b".env\n", "docs/a": b"a", "large": bytes(range(256)) * 20_000}
    write_tree(source, {**public, ".env": b"secret", "a.tmp": b"secret", "key": b"secret"})
    write_tree(peers.folder, {"patterns": b"key\n"})
    old = peers.process("env", f"PYTHONPATH={code}", sys.executable, "-c", SHARE)
    old.wait_end()

    (source / ".gitignore").rename(tmp_path / "away")
    with Network(genesis=True, data_dir=peers.folder / "ann") as ann, Network() as bob:
        (folder,) = ann.shared_folders
        assert f"shared {folder['folder']} {folder['version']}\n" == old.stdout
        assert (folder["exclude"], folder["gitignore"], folder["watch"]) == (["*.tmp"], True, True)
        wait_until(lambda: "is missing" in ann.shared_folders[0]["status"]["error"], "the pause")
        assert ann.shared_folders[0]["folder"] == folder["folder"]

        write_tree(source, {"new": b"new"})
        (tmp_path / "away").rename(source / ".gitignore")
        bob.join_network(*ann.address)
        wait_until(lambda: ann.shared_folders[0]["folder"] != folder["folder"], "a new version")
        bob.fetch("work/", tmp_path / "copy", timeout=TIMEOUT)
    assert read_tree(tmp_path / "copy") == {**public, "docs": None, "new": b"new"}


def test_group_archive_keeps_its_history_and_takes_the_audience_of_its_network(peers: Peers, tmp_path: Path) -> None:
    old = "env", f"PYTHONPATH={unpack(RELEASE / 'code.tar.xz', tmp_path / 'code')}"
    key, values = tmp_path / "network.key", ["text", {"a": 1}, b"\0\xff"]
    write_secret(key, secrets.token_hex(32).encode())

    def start(port: int, data_dir: str, *options: str, prefix: tuple[str, ...] = ()) -> Process:
        words = "archive", "sqlite:///video.db", "--group", "video", "--port", "0", "--data-dir", data_dir, *options
        return peers.process(*prefix, sys.executable, "-m", "twisted_p2p", *words, "--join", f"127.0.0.1:{port}")

    def select(columns: str) -> list[Any]:
        uri = f"{(peers.folder / 'video.db').as_uri()}?mode=ro"
        with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(uri, uri=True)) as database:
            return database.execute(f"SELECT {columns}").fetchall()
        return []

    def read_history(group: Network) -> list[Any]:
        with contextlib.suppress(P2PError):
            return [getattr(each, "value", None) for each in group.all_messages(timeout=1)]
        return []

    def stop(archive: Process) -> None:
        archive.send_signal(signal.SIGTERM)
        archive.wait_end()

    sender = peers.process(*old, sys.executable, "-c", SEND, str(key), repr(values))
    sender.wait_output("sent")
    archive = start(int(sender.stdout.split()[0]), "first", "--network-key-file", str(key), prefix=old)
    wait_until(lambda: len(select("* FROM p2p_messages")) == len(values), "the archived messages")
    stop(archive)
    sender.end_input()
    sender.wait_end()
    before = select("* FROM p2p_messages"), select("* FROM p2p_bundles")
    assert select("audience FROM p2p_archive") == [("public",)]

    # No other peer has the history any more.
    with Network(genesis=True) as outsider:
        outsider.group("video").join_network()
        archive = start(outsider.port, "moved before")
        archive.wait_output("serves nothing until it meets a peer from that history")
        stop(archive)

    with Network(genesis=True, network_key_file=key) as member:
        group = member.group("video")
        group.join_network()
        archive = start(member.port, "first", "--network-key-file", str(key))
        wait_until(lambda: read_history(group) == values, "the history")
        assert (select("* FROM p2p_messages"), select("* FROM p2p_bundles")) == before
        group.broadcast("new")
        wait_until(lambda: len(select("* FROM p2p_messages")) == len(values) + 1, "the new message")
        stop(archive)

    with Network(genesis=True) as outsider:
        outsider.group("video").join_network()
        start(outsider.port, "moved after").wait_output("has the history of a public group in a network with the key")
