"""Archive peers as real processes: crashes at random times, database outages, and compatibility with releases."""

import contextlib
import json
import os
import random
import re
import secrets
import shlex
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.live.conftest import FULL, Size
from tests.live.postgres import Postgres
from tests.live.processes import ROOT, Peers, Process, TwistdPeer, wait_until
from tests.live.talk import LinePublisher
from tests.nodes.archive.test_database import US, bundle
from tests.released import PREVIOUS, RELEASES, unpack
from twisted_p2p.nodes.archive.bundle_rows import messages_in
from twisted_p2p.nodes.archive.database import ArchiveDatabase, DatabaseUnavailable, WrongDatabase, open_database
from twisted_p2p.nodes.archive.drivers import driver_of

IN_ORDER = "SELECT value FROM p2p_messages ORDER BY bundle, place"


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    """Provide a running PostgreSQL server."""
    server = Postgres()
    yield server
    server.destroy()


def start_archive(peers: Peers, genesis: TwistdPeer, *options: str) -> Process:
    """Start `p2p archive`. The data directory is always the same, unless `options` overrides it."""
    words = ["archive", "--data-dir", "archive.data", *options, "--join", genesis.address]
    return peers.process(sys.executable, "-m", "twisted_p2p", *words)


def kill_repeatedly(peers: Peers, genesis: TwistdPeer, rounds: int, *options: str) -> int:
    """Kill and restart an archive at random times while the genesis publishes. Return the number of messages."""
    seed = secrets.randbits(32)
    rng = random.Random(seed)
    print(f"seed {seed}")
    archive = start_archive(peers, genesis, *options)
    archive.wait_output("Joined")
    publishing = LinePublisher(genesis, 200, 0)
    publishing.start()
    for _ in range(rounds):
        time.sleep(rng.uniform(0.05, 0.6))
        archive.send_signal(signal.SIGKILL)
        archive.wait_end()
        archive = start_archive(peers, genesis, *options)
    archive.wait_output("Joined")
    archive.wait_output("Archiving all messages")  # its predecessors may have died before they created the tables
    publishing.end()
    return publishing.sent


@pytest.mark.parametrize("option", [("--compression", "off"), ("--allow", "allowed")])
def test_archive_with_compression_off_or_a_closed_network_serves_uncompressed_pages(
    peers: Peers, option: tuple[str, str]
) -> None:
    (peers.folder / "allowed").write_text("127.0.0.1\n", encoding="ascii")
    genesis, text = peers.genesis(), "row " * 1_000 + "end"
    start_archive(peers, genesis, *option).wait_output("Archiving all messages")
    [archive] = wait_until(genesis.neighbours, "the archive's link")
    genesis.say(text)
    reader = peers.process(sys.executable, "-c", PAGE_READER, genesis.address, archive)
    reader.wait_output("page:")
    assert reader.wait_end() == 0
    assert text in reader.stdout


PAGE_READER = """
import base64, contextlib, sys, time, zlib
from twisted_p2p import AskError, Network

with Network() as peer:
    peer.join_network(sys.argv[1])
    page = zlib.compress(b"")
    while b"row row" not in zlib.decompress(page):
        time.sleep(0.1)
        with contextlib.suppress(AskError):  # a new archive first copies the history
            page = base64.b64decode(peer.ask(sys.argv[2], {"after": 0}, "p2p-archive")["data"])
    print("page:", page)
"""
NEWCOMER = """
import asyncio, sys
from twisted_p2p import AsyncNetwork, Network

last, told = int(sys.argv[2]), []

async def read():
    async with AsyncNetwork() as peer:
        await peer.join_network(sys.argv[1])
        async for item in peer.all_messages(progress=told.append):
            print("asyncio", item.message)
            if int(item.message) == last:
                break

with Network() as peer:
    peer.join_network(sys.argv[1])
    for item in peer.all_messages(progress=print):
        print("item", item.message, flush=True)
        if int(item.message) == last:
            break
asyncio.run(read())
print("told", told[-1])
"""


def test_sqlite_archive_stores_each_message_once_despite_repeated_kills(peers: Peers, size: Size) -> None:
    """A program that joins later reads the entire history in order, and then the new messages."""
    genesis = peers.genesis()
    published = kill_repeatedly(peers, genesis, 100 if size is FULL else 3)
    with contextlib.closing(sqlite3.connect(peers.folder / "archive.data" / "archive.sqlite")) as database:

        def numbers() -> list[int]:
            return [int(json.loads(value)) for (value,) in database.execute(IN_ORDER)]

        wait_until(lambda: len(numbers()) >= published, f"{published} messages")
        assert numbers() == [*range(published)]
    newcomer = peers.process(sys.executable, "-c", NEWCOMER, genesis.address, str(published))
    newcomer.wait_output(f"item {published - 1} \n")
    genesis.say(f"{published}")
    assert newcomer.wait_end() == 0, newcomer.output
    for way in ("item", "asyncio"):
        assert re.findall(rf"^{way} (\d+)", newcomer.stdout, re.MULTILINE) == [str(n) for n in range(published + 1)], (
            way
        )
    assert len(re.findall(r"\(100%\)$", newcomer.stdout, re.MULTILINE)) >= 2, newcomer.output


def test_postgresql_archive_stores_each_message_once_despite_peer_and_server_crashes(
    peers: Peers, postgres: Postgres, size: Size
) -> None:
    import psycopg

    genesis = peers.genesis()
    published = kill_repeatedly(peers, genesis, 100 if size is FULL else 1, postgres.address)
    postgres.crash()
    genesis.say(str(published))
    peers.last.wait_output("is unavailable")
    postgres.start()
    with psycopg.connect(postgres.address, autocommit=True) as database:

        def numbers() -> list[int]:
            return [int(value) for (value,) in database.execute(IN_ORDER)]

        wait_until(lambda: len(numbers()) > published, f"{published + 1} messages")
        assert numbers() == [*range(published + 1)]


def test_new_archive_backfills_messages_that_no_log_retains(peers: Peers, postgres: Postgres) -> None:
    """The history is copied from SQLite to PostgreSQL, and from there to SQLite."""
    import psycopg

    with psycopg.connect(postgres.address, autocommit=True) as database:
        database.execute("CREATE SCHEMA second")
    places = ["sqlite:///first.sqlite", f"{postgres.address}&options=-csearch_path%3Dsecond", "sqlite:///third.sqlite"]
    genesis = peers.genesis()
    first = start_archive(peers, genesis, places[0], "--data-dir", "old.data")
    first.wait_output("Archiving all messages")
    genesis.say(*map(str, range(100)))
    with contextlib.closing(sqlite3.connect(peers.folder / "first.sqlite")) as found:
        wait_until(lambda: found.execute("SELECT count(*) FROM p2p_messages").fetchone() == (100,), "100 messages")
    first.stop()
    genesis.stop()
    # The new network's logs have never contained the 100 messages.
    genesis = peers.genesis()
    older = start_archive(peers, genesis, places[0], "--data-dir", "0.data")
    older.wait_output("Archiving all messages")
    older.wait_output("Joined")  # with an existing database, it starts archiving before it has joined
    for number, place in enumerate(places[1:], 1):
        archive = start_archive(peers, genesis, place, "--data-dir", f"{number}.data")
        archive.wait_output("Archiving all messages")
        assert "Copying the history from another archive" in archive.output
        older.stop()
        older = archive
    with contextlib.closing(sqlite3.connect(peers.folder / "third.sqlite")) as found:
        assert [json.loads(value) for (value,) in found.execute(IN_ORDER)] == [str(n) for n in range(100)]


def test_postgresql_database_without_utf8_is_refused_before_any_write(postgres: Postgres) -> None:
    import psycopg

    with psycopg.connect(postgres.address, autocommit=True) as database:
        database.execute("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
    archive = open_database(postgres.address.replace("/postgres?", "/latin?"), "p2p")
    with pytest.raises(WrongDatabase, match="encoding=UTF8"):
        archive.cursor_of(US)


def test_postgresql_stores_values_as_jsonb_or_null_if_unrepresentable(postgres: Postgres) -> None:
    """The signed line always preserves the exact value."""
    import psycopg

    with psycopg.connect(postgres.address, autocommit=True) as database:
        database.execute("CREATE SCHEMA other")
        archive = open_database(f"{postgres.address}&options=-csearch_path%3Dother", "p2p")
        values = [
            "ä€\U0001f600",
            {"a": [1, None, True]},
            10**300 + 1,
            0.1,
            5e-324,
            "nul \0",
            {"\0": 1},
            None,
            "\\u0000",
        ]
        lines = [bundle(seq, value, topic="t\0" if seq == 1 else "") for seq, value in enumerate(values, 1)]
        archive.write(US, lines, 5)
        archive.write(US, lines, 6)
        found = database.execute("SELECT value, value IS NULL FROM other.p2p_messages ORDER BY bundle").fetchall()
        assert [value for value, _ in found] == [*values[:5], None, None, *values[7:]]
        assert [is_null for _, is_null in found] == [False] * 5 + [True] * 2 + [False] * 2
        page = archive.page(0, 1_000_000)
        assert page.lines == [line.message for line in lines]
        assert [messages_in(line)[0].message for line in page.lines] == values
        assert archive.cursor_of(US) == 6
        archive.close()


def test_archive_works_through_pgbouncer_in_transaction_mode_across_restarts(postgres: Postgres) -> None:
    import psycopg

    with psycopg.connect(postgres.address, autocommit=True) as database:
        database.execute("CREATE DATABASE pooled")
    address = postgres.pooler("pooled")
    for run in range(3):
        archive = open_database(address, "p2p")
        for number in range(10 * run, 10 * run + 10):
            archive.write(US, [bundle(number + 1, number)], number + 1, since=number)
        assert len(archive.page(0, 1_000_000).lines) == 10 * run + 10
        archive.close()


def test_postgresql_lock_held_by_another_transaction_times_out_with_an_error(postgres: Postgres) -> None:
    import psycopg

    with psycopg.connect(postgres.address, autocommit=True) as database:
        database.execute("CREATE SCHEMA locked")
    driver = driver_of(f"{postgres.address}&options=-csearch_path%3Dlocked")
    short = {
        name: [each.replace("10s", "10ms") for each in getattr(driver.dialect, name)] for name in ("read", "write")
    }
    archive = ArchiveDatabase(attrs.evolve(driver, dialect=attrs.evolve(driver.dialect, **short)), "p2p")
    archive.write(US, [bundle(1, "one")], 1)
    with psycopg.connect(postgres.address) as forgotten:
        forgotten.execute("CREATE INDEX prices ON locked.p2p_messages ((value->>'price'))")
        with pytest.raises(DatabaseUnavailable, match="has not committed"):
            archive.write(US, [bundle(2, "two")], 2)
        assert archive.page(0, 1_000_000).total == 1
        forgotten.execute("LOCK TABLE locked.p2p_bundles")
        with pytest.raises(DatabaseUnavailable, match="has not committed"):
            archive.page(0, 1_000_000)
    archive.write(US, [bundle(2, "two")], 2)
    archive.close()


def test_released_archive_backfills_current_one_and_both_serve_either_version(peers: Peers, tmp_path: Path) -> None:
    code = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    old = ["env", f"PYTHONPATH={code}", sys.executable]
    genesis = peers.genesis()
    archive = peers.process(*old, "-m", "twisted_p2p", "archive", "--data-dir", "old.data", "--join", genesis.address)
    archive.wait_output("Archiving all messages")
    genesis.say(*map(str, range(100)))
    with contextlib.closing(sqlite3.connect(peers.folder / "old.data" / "archive.sqlite")) as found:
        wait_until(lambda: found.execute("SELECT count(*) FROM p2p_messages").fetchone() == (100,), "100 messages")
    second = start_archive(peers, genesis)
    second.wait_output("Archiving all messages")
    assert "Copying the history from another archive" in second.output
    for python in ([sys.executable], old):
        newcomer = peers.process(*python, "-c", NEWCOMER, genesis.address, "99")
        assert newcomer.wait_end() == 0, newcomer.output
        assert re.findall(r"^item (\d+)", newcomer.stdout, re.MULTILINE) == [str(n) for n in range(100)]
        if archive.popen.poll() is None:
            archive.stop()


def archive_release() -> Path:
    """Return the oldest release that supports archives, which differs most from the current code."""
    return next(release for release in RELEASES if (release / "archive.tar.xz").exists())


OLD_ARCHIVE = (
    "import sys; from twisted_p2p.archive.database import open_database; from twisted_p2p.messages import Message; "
    "line = Message(sys.stdin.buffer.read(), 0.0, 'a' * 64, 7, 1, ''); "
    "open_database(sys.argv[1], 'p2p').write(sys.argv[2], [line], 5)"
)
"""A script that runs with the code of a release."""


def test_released_postgresql_archive_is_migrated_and_documented_queries_work(
    postgres: Postgres, tmp_path: Path
) -> None:
    import psycopg

    with psycopg.connect(postgres.address, autocommit=True) as database:
        database.execute("CREATE DATABASE messages")
    address = postgres.address.replace("/postgres?", "/messages?")
    code = unpack(archive_release() / "code.tar.xz", tmp_path / "code")
    old = [sys.executable, "-c", OLD_ARCHIVE, address, US]
    line = bundle(1, {"price": 101}, "=1+1", "nul \0", topic="orders").message
    subprocess.run(old, input=line, env=os.environ | {"PYTHONPATH": str(code)}, cwd=code, check=True)
    archive = open_database(address, "p2p")
    assert (archive.cursor_of(US), archive.page(0, 1_000).lines) == (5, [line])
    assert archive.audience(US) == (None, False, True, {US, "a" * 64})
    for audience in ("founder:ab", "public"):
        archive.replace_audience(None, audience)
    assert archive.audience(US).audience == "founder:ab"
    archive.store_metadata({"a" * 64: {"nick": "Ann"}, US: {"nick": "nul \0"}})
    archive.store_metadata({"a" * 64: {"nick": "Ann Lee"}})
    # This timestamp is outside PostgreSQL's range.
    archive.write(US, [bundle(2, "late", b"late", topic="orders", time=1e300)], 6, since=5)
    archive.close()
    manual = (ROOT / "docs" / "guides/archive.md").read_text()
    [query] = re.findall(r"-- PostgreSQL\n(.*?)```", manual, re.DOTALL)
    with psycopg.connect(address) as database:
        assert database.execute(query).fetchall() == [("Ann Lee", 101)]
        assert database.execute("SELECT count(*) FROM p2p_peers").fetchone() == (2,)
    [sheet] = re.findall(r'query="(.*)"', manual)
    [command] = re.findall(r"(psql .*) > orders.csv", manual)
    shown = subprocess.run(
        [word.replace("$query", sheet) for word in shlex.split(command)],
        env=os.environ | {"PGHOST": str(postgres.folder), "PGUSER": "p2p"},
        capture_output=True,
    )
    assert shown.stdout.decode().splitlines() == [
        "time,name,message",
        '1970-01-01 00:00:05.000,Ann Lee,"{""price"": 101}"',
        "1970-01-01 00:00:05.000,Ann Lee,'=1+1",
        "1970-01-01 00:00:05.000,Ann Lee,",
        ",Ann Lee,late",
        ',Ann Lee,"<binary, 4 bytes>"',
    ], shown.stderr
