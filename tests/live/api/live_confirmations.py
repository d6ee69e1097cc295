"""Each way of confirming an only copy waits for its fsync, and each API reports a dictionary's earlier changes."""

import asyncio
import os
import queue
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.live.processes import TIMEOUT
from twisted_p2p import AsyncNetwork, Network
from twisted_p2p.system import disk


@pytest.fixture
def synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> bytearray:
    """What the log segments had at their syncs. A slow disk lets a confirmation that does not wait arrive first."""
    content, sync = bytearray(), disk.sync

    def record(file: int) -> None:
        segments = [
            path for path in tmp_path.rglob("messages.sqlite-0*") if os.path.samestat(path.stat(), os.fstat(file))
        ]
        for data in [path.read_bytes() for path in segments]:
            time.sleep(0.2)
            content.extend(data)
        sync(file)

    monkeypatch.setattr(disk, "sync", record)
    return content


def test_blocking_peer_its_group_its_dictionary_and_its_http_api(tmp_path: Path, synced: bytearray) -> None:
    with Network(genesis=True, data_dir=tmp_path / "data") as peer:
        peer.who_has(peer.broadcast("by the peer"), timeout=0)
        assert b"by the peer" in synced
        group = peer.group("staff")
        group.who_has(group.broadcast("by the group"), timeout=0)
        assert b"by the group" in synced
        peer.dictionary("d")["key"] = "by the dictionary"
        peer.dictionary("d").who_has("key", timeout=0)
        assert b"by the dictionary" in synced
        command = ["send", "by the command", "--data-dir", str(tmp_path / "data"), "--timeout", "0.1"]
        subprocess.run(
            [sys.executable, "-m", "twisted_p2p", *command], capture_output=True, timeout=TIMEOUT, check=False
        )
        assert b"by the command" in synced


def test_asyncio_peer(tmp_path: Path, synced: bytearray) -> None:
    async def main() -> None:
        async with AsyncNetwork(genesis=True, data_dir=tmp_path / "data") as peer:
            await peer.who_has(await peer.broadcast("by asyncio"), timeout=0)
            assert b"by asyncio" in synced

    asyncio.run(main())


def test_first_on_change_of_both_threaded_apis_gets_earlier_changes(tmp_path: Path) -> None:
    async def first_change(address: str) -> str:
        async with AsyncNetwork(join=[address]) as peer:
            copy, changes = await peer.dictionary("d"), asyncio.Queue[str]()
            await copy.when_complete()
            copy.on_change(lambda change: changes.put_nowait(change.key))
            return await asyncio.wait_for(changes.get(), TIMEOUT)

    with Network(genesis=True) as writer, Network(data_dir=tmp_path / "data") as reader:
        reader.join_network("127.0.0.1", writer.port)
        writer.dictionary("d")["early"] = 1
        writer.dictionary("d").who_has("early")
        changes = queue.Queue[str]()
        reader.dictionary("d").on_change(lambda change: changes.put(change.key))
        assert changes.get(timeout=TIMEOUT) == "early"
        assert asyncio.run(first_change(f"127.0.0.1:{writer.port}")) == "early"
