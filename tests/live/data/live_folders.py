"""Folder sharing over real sockets: the blocking and asyncio APIs, restarts, the command line, and NAT."""

import asyncio
import os
import shutil
import signal
import sys
import threading
from pathlib import Path

import pytest

from tests.live.natlab import NatLab, available
from tests.live.processes import Peers
from tests.nodes.folders.trees import read_tree, write_tree
from twisted_p2p import AsyncNetwork, Network
from twisted_p2p.core.folders.manifest import FolderManifest
from twisted_p2p.store.folders.file_hashing import Steps
from twisted_p2p.store.folders.scanning import FolderScan

WAIT_TIMEOUT = 60.0  # seconds; turns a hang into a failure


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """Create a folder with several batches of small files, and a large file."""
    tree = {f"dir{number % 7}/{number}": os.urandom(10_000) for number in range(300)}
    write_tree(tmp_path / "project", {**tree, "large": os.urandom(3_000_000), ".hidden": b"", "empty": None})
    return tmp_path / "project"


def test_restored_publisher_waits_through_restarts_until_it_shares_again(tmp_path: Path) -> None:
    write_tree(tmp_path / "site", {"index": b"public"})
    with Network(data_dir=tmp_path / "original") as ann:
        ann.share(tmp_path / "site", watch=True)
    shutil.copytree(tmp_path / "original", tmp_path / "restored")
    write_tree(tmp_path / "site", {"notes": b"secret"})
    for is_last in (False, True):
        with Network(data_dir=tmp_path / "restored") as ann:
            assert ann.share(tmp_path / "site", dry_run=True)["files"] == 2
            (folder,) = ann.shared_folders
            assert (folder["files"], "restored" in folder["status"]["error"]) == (1, True)
            if is_last:
                ann.share(tmp_path / "site", exclude=["notes"])
                assert ann.shared_folders[0]["status"]["error"] == ""


def test_publisher_and_receiver_serve_and_watch_after_a_restart(source: Path, tmp_path: Path) -> None:
    expected = read_tree(source)
    with Network(data_dir=source / "ann") as ann, Network(data_dir=tmp_path / "bob") as bob:
        bob.join_network("127.0.0.1", ann.port)
        folder = ann.share(source, watch=True)
        assert folder["skipped"] == {"ann": "it is the data directory of a peer"}
        bob.fetch(folder, tmp_path / "copy", WAIT_TIMEOUT)
    assert read_tree(tmp_path / "copy") == expected

    async def fetch_later() -> None:
        async with AsyncNetwork() as carol, AsyncNetwork(data_dir=tmp_path / "bob") as bob:
            await carol.join_network("127.0.0.1", bob.port)
            first = await carol.fetch("project/", tmp_path / "late", WAIT_TIMEOUT)
            assert read_tree(tmp_path / "late") == expected
            write_tree(source, {"new": b"written while the publisher was stopped"})
            async with AsyncNetwork(data_dir=source / "ann") as ann:
                await ann.join_network("127.0.0.1", bob.port)
                update = carol.fetch("project/", tmp_path / "late", newer_than=first.version)
                assert (await asyncio.wait_for(update, WAIT_TIMEOUT)).written == ["new"]
                assert [each["watch"] for each in ann.shared_folders] == [True]

    asyncio.run(fetch_later())


def test_follow_applies_each_change_that_watch_publishes(
    peers: Peers, source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, scanning = FolderScan.run, threading.Lock()

    def run_locked(scan: FolderScan) -> Steps[FolderManifest]:
        with scanning:
            return (yield from run(scan))

    monkeypatch.setattr(FolderScan, "run", run_locked)
    command, target = (sys.executable, "-m", "twisted_p2p"), tmp_path / "copy"
    with Network(data_dir=tmp_path / "ann") as ann, Network(data_dir=tmp_path / "bob") as bob:
        bob.join_network("127.0.0.1", ann.port)
        sharing = peers.process(
            *command, "share", "--data-dir", tmp_path / "ann", "--watch", "--wait-all", source, name="share"
        )
        sharing.wait_output("p2p fetch project@")
        options = "--data-dir", tmp_path / "bob", "--follow", "--delete"
        following = peers.process(*command, "fetch", *options, "project", target, name="fetch")
        following.wait_output("302 written")
        assert sharing.wait_end() == 0, sharing.output
        with scanning:  # a scan that overlaps the rename may find neither name, and publish a deletion first
            (source / "large").rename(source / "moved")
        following.wait_output("1 written, 301 unchanged, 1 deleted; 0 bytes downloaded.")
        assert read_tree(target) == read_tree(source)
        following.stop(signal.SIGINT)


NAT_PEER_PROGRAM = """
import sys
from twisted_p2p import Network
address, role, folder, *join = sys.argv[1:]
peer = Network(address, open=True)
peer.start(5050)
if join:
    peer.join_network(join[0], 5050)
print("joined", flush=True)
if role == "share":
    peer.share(folder)
if role == "fetch":
    print(peer.fetch("project/", folder, newer_than=0), flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("symmetric_nat", [False, True], ids=["cone NAT", "symmetric NAT"])
def test_folder_arrives_between_two_peers_behind_nat(
    peers: Peers, source: Path, tmp_path: Path, symmetric_nat: bool
) -> None:
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(public=1, machines=[1, 1]) as lab:
        for lan in range(2) if symmetric_nat else ():
            lab.make_symmetric(lan)
        relay = lab.public[0]
        for host, role, folder in (
            (relay, "relay", source),
            (lab.lans[0][0], "share", source),
            (lab.lans[1][0], "fetch", tmp_path / "copy"),
        ):
            arguments = host.address, role, folder, *[relay.address] * (host is not relay)
            process = peers.process(*host.command, sys.executable, "-c", NAT_PEER_PROGRAM, *arguments, name=role)
            process.wait_output("joined")
        process.wait_output("302 written")
    assert read_tree(tmp_path / "copy") == read_tree(source)
