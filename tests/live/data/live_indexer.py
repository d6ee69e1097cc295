"""Programs that resume with `all_messages(after=offsets)`, as real processes beside a real archive."""

from __future__ import annotations

import contextlib
import json
import shutil
import signal
import sqlite3
import sys
from collections.abc import Iterator

import pytest

from tests.live.data.live_archive import start_archive
from tests.live.postgres import Postgres
from tests.live.processes import ROOT, Peers, Process, wait_until


@pytest.fixture(params=["sqlite", "postgresql"])
def database(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide the address of an empty database."""
    if request.param == "sqlite":
        yield "sqlite:///archive.sqlite"
        return
    server = Postgres()
    yield server.address
    server.destroy()


def test_indexer_example_has_each_row_once_after_kills_and_the_loss_of_its_data_directory(
    peers: Peers, database: str
) -> None:
    genesis = peers.genesis("--network", "indexed")
    start_archive(peers, genesis, database, "--network", "indexed").wait_output("Archiving all messages")
    path = peers.folder / "index.db"

    def start() -> Process:
        indexer = peers.process(sys.executable, str(ROOT / "docs/examples/indexer.py"), path.name, genesis.address)
        indexer.wait_output("Joined.")
        return indexer

    def rows(table: str = "entries") -> list[tuple[str, ...]]:
        with contextlib.closing(sqlite3.connect(path, timeout=60)) as index:
            return index.execute(f"SELECT * FROM {table} ORDER BY rowid").fetchall()

    for first in 0, 300, 600:
        genesis.say(*map(str, range(first, first + 300)))
        indexer = start()
        wait_until(lambda: len(rows()) > first, "further rows")  # noqa: B023
        indexer.stop(signal.SIGKILL)
        if first:
            shutil.rmtree(peers.folder / "index.db.peer")
    indexer = start()
    genesis.say("900")
    wait_until(lambda: any(row[2] == '"900"' for row in rows()), "the last row")
    assert [json.loads(row[2]) for row in rows()] == [str(number) for number in range(901)]
    assert (rows("gaps"), len(rows("offsets"))) == ([], 1)
    assert indexer.stop(signal.SIGINT) == 0, indexer.output


GROUP_READER = """
import asyncio, sys
from twisted_p2p import AsyncNetwork, Network

async def rest(offsets):
    async with AsyncNetwork() as peer:
        await peer.join_network(sys.argv[1])
        group = await peer.group("chain", autojoin=False)
        group.validate(lambda message: message.value != 3)
        await group.join_network()
        async for item in group.all_messages(after=offsets):
            print("rest:", getattr(item, "reason", None) or item.value)
            if getattr(item, "value", None) == 4:
                break

with Network() as peer:
    peer.join_network(sys.argv[1])
    group = peer.group("chain", autojoin=False)
    group.join_network()
    for number in range(5):
        group.who_has(group.broadcast(number))
    items = group.all_messages(own=True, after={})
    offsets = {item.stream: item.offset for item in (next(items), next(items))}
    group.validate(lambda message: True)
    asyncio.run(rest(offsets))
"""


def test_offsets_of_a_group_pass_from_the_blocking_api_to_the_asyncio_api(peers: Peers) -> None:
    genesis = peers.genesis()
    start_archive(peers, genesis, "--group", "chain").wait_output("Archiving all messages")
    reader = peers.process(sys.executable, "-c", GROUP_READER, genesis.address)
    assert reader.wait_end() == 0, reader.output
    assert reader.stdout.split() == ["rest:", "2", "rest:", "rejected", "rest:", "4"]
    assert reader.output.count("autojoin=False") == 1
