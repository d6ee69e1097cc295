"""Programs that resume with `all_messages(after=offsets)`, as real processes beside a real archive."""

import contextlib
import json
import re
import shutil
import signal
import sqlite3
import sys
from collections.abc import Iterator

import pytest

from tests.live.data.live_archive import start_archive
from tests.live.netlab import Lab, available
from tests.live.postgres import Postgres
from tests.live.processes import ROOT, Peers, Process, wait_until
from twisted_p2p.nodes.archive.database import open_database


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


FEED = """
import sys, time
from twisted_p2p import Network

with Network() as peer:
    peer.join_network(sys.argv[1])
    for number in range(20):
        peer.broadcast(number, topic="order")
    print("feeding", flush=True)
    while True:
        peer.broadcast(time.time(), topic="tick")
        time.sleep(1 / 50)
"""

FEED_READER = """
import sys
from twisted_p2p import Message, Network

with Network() as peer:
    peer.join_network(sys.argv[1])
    orders = peer.all_messages(topic="order", timeout=1)
    print("orders:", sum(isinstance(item, Message) for item in orders), flush=True)
    for item in peer.all_messages(after={}):
        if isinstance(item, Message) and item.topic == "tick":
            print("from the log" if item.cursor else "archived", item.seq, flush=True)
"""


def test_distant_reader_leaves_a_postgresql_archive_beside_a_steady_feed(peers: Peers) -> None:
    if why_not := available():
        pytest.skip(why_not)
    with contextlib.ExitStack() as stack:
        server = Postgres()
        stack.callback(server.destroy)
        near, far = stack.enter_context(Lab(hosts=2, delay=0.05)).hosts
        stack.callback(peers.destroy)
        address = peers.genesis(host=near).address
        words = ["archive", server.address, "--data-dir", "archive.data", "--join", address, *near.options]
        archive = peers.process(*near.command, sys.executable, "-m", "twisted_p2p", *words)
        archive.wait_output("Archiving all messages")
        peers.process(*near.command, sys.executable, "-c", FEED, address).wait_output("feeding")
        reader = peers.process(*far.command, sys.executable, "-c", FEED_READER, address)
        reader.wait_output("orders: 20\n")
        reader.wait_output("from the log")
        archive.stop(signal.SIGKILL)
        count = reader.stdout.count("from the log")
        wait_until(lambda: reader.stdout.count("from the log") > count + 100, "ticks without the archive")
        seqs = [int(line.split()[-1]) for line in reader.stdout.split("\n")[1:-1]]
        assert sorted({*seqs}) == [*range(seqs[0], seqs[-1] + 1)]
        assert seqs == sorted(seqs)


DAMAGE_READER = """
import sys
from twisted_p2p import Gap, Network

with Network() as peer:
    peer.join_network(sys.argv[1])
    for item in peer.all_messages(after={}, timeout=1):
        print(item.reason if isinstance(item, Gap) else item.value)
"""


def test_archive_logs_the_statements_that_remove_a_damaged_row(peers: Peers, database: str) -> None:
    genesis = peers.genesis()
    archive = start_archive(peers, genesis, database)
    archive.wait_output("Archiving all messages")
    stored = open_database(database.replace("///archive", f"///{peers.folder}/archive"), "p2p")

    def execute(statement: str) -> list[object]:
        with stored._writing():
            return stored._execute(statement)

    with contextlib.closing(stored):
        for count, word in enumerate(["one", "two", "three"], 1):
            genesis.say(word)
            wait_until(lambda: len(execute("SELECT seq FROM p2p_bundles")) == count, "the row")  # noqa: B023
        execute("UPDATE p2p_bundles SET line = 'damaged' WHERE seq = 2")
        reader = peers.process(sys.executable, "-c", DAMAGE_READER, genesis.address)
        assert reader.wait_end() == 1
        assert f"the bundle after origin {genesis.peer[:8]}" in reader.stderr
        archive.wait_output("DELETE FROM p2p_bundles")
        for statement in re.findall("DELETE[^;]*", archive.output):
            execute(statement)
        execute(f"INSERT INTO p2p_gaps VALUES ('{'f' * 64}', 1, 1, 2)")
    reader = peers.process(sys.executable, "-c", DAMAGE_READER, genesis.address)
    assert reader.wait_end() == 0, reader.output
    assert reader.stdout.split() == ["one", "lost", "three", "lost"]
