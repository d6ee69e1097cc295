"""Shared dictionaries between real peers: writers that are killed, threads, forks and asyncio.

python -m pytest -s tests/live/data/live_dictionary.py
"""

import asyncio
import contextlib
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.forked import in_child
from tests.live.patient import DEFINE_PATIENT, PATIENT
from tests.live.processes import TIMEOUT, Peers, wait_until
from tests.systems import posix_only
from twisted_p2p import AsyncNetwork, Change, Dictionary, Network, NotRunning
from twisted_p2p.store.dictionary_db import DictionaryDatabase

WRITER = DEFINE_PATIENT
WRITER += """
import itertools, sys
from twisted_p2p import Network

with Network(config=PATIENT, data_dir=sys.argv[1]) as peer:
    if sys.argv[2:]:
        peer.join_network("127.0.0.1", int(sys.argv[2]))
    scores = peer.dictionary("scores")
    scores.when_complete()
    print(len(scores), flush=True)
    for number in itertools.count(len(scores)):
        scores[f"key {number}"] = number
        if number % 50 == 0:
            scores.who_has(f"key {number}")
            print(number, flush=True)
"""


COUNTER = DEFINE_PATIENT
COUNTER += """
import sys
from twisted_p2p import Network

with Network(config=PATIENT) as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    counts = peer.dictionary("counts")
    counts.when_complete()
    counts["runs"] = counts.get("runs", 0) + 1
    print(counts["runs"], counts.skipped)
"""


@pytest.mark.parametrize("has_data_dir", [False, True])
def test_counter_outlives_its_scripts_on_an_unprepared_genesis(
    peers: Peers, tmp_path: Path, has_data_dir: bool
) -> None:
    """A genesis with a data directory is also killed before the last script."""
    options = ["--data-dir", str(tmp_path / "genesis")] if has_data_dir else ["--ephemeral"]
    genesis = peers.genesis(*options)
    for count in (1, 2, 3):
        if count == 3 and has_data_dir:
            genesis.stop(signal.SIGKILL)
            genesis = peers.genesis(*options)
        script = peers.process(sys.executable, "-c", COUNTER, str(genesis.port))
        assert (script.wait_end(), script.stdout) == (0, f"{count} {{}}\n")


def start_writer(*arguments: object) -> tuple[subprocess.Popen[str], int]:
    """Start a process that writes keys in a loop. Return it and the number of keys that it found at start-up."""
    command = [sys.executable, "-c", WRITER, *map(str, arguments)]
    writer = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    return writer, read_number(writer)


def read_number(writer: subprocess.Popen[str]) -> int:
    """Read the writer's next line: the number of a key that all peers have confirmed."""
    assert writer.stdout is not None
    return int(writer.stdout.readline())


def kill(writer: subprocess.Popen[str]) -> None:
    writer.send_signal(signal.SIGKILL)
    writer.wait()
    assert writer.stdout is not None
    writer.stdout.close()


def test_killed_writer_loses_no_confirmed_key_and_leaves_no_holes(tmp_path: Path) -> None:
    with Network(config=PATIENT) as peer:
        scores = peer.dictionary("scores")
        scores.when_complete()
        least = 0
        for run in range(6):
            writer, found = start_writer(tmp_path / "writer", peer.port)
            assert found >= least
            for _ in range(3 + run):
                least = read_number(writer) + 1
            kill(writer)
            wait_until(lambda least=least: len(scores) >= least, "all confirmed keys")
            snapshot = dict(scores)  # unconfirmed keys may still be arriving
            assert snapshot == {f"key {number}": number for number in range(len(snapshot))}


def test_keys_written_alone_survive_a_kill_and_reach_a_later_peer(tmp_path: Path) -> None:
    writer, _ = start_writer(tmp_path / "writer")
    confirmed = [read_number(writer) for _ in range(4)][-1]
    kill(writer)
    with Network(config=PATIENT, data_dir=tmp_path / "writer") as again, Network(config=PATIENT) as other:
        scores = again.dictionary("scores")
        wait_until(lambda: len(scores) > confirmed, "all confirmed keys")
        other.join_network("127.0.0.1", again.port)
        there = other.dictionary("scores")
        there.when_complete()
        assert dict(there) == dict(scores)


def test_concurrent_threads_on_two_peers_converge_without_errors() -> None:
    """Four threads write the same keys, and copy the dictionary at the same time."""
    with Network() as one, Network() as other:
        other.join_network("127.0.0.1", one.port)
        x, y = one.dictionary("d"), other.dictionary("d")
        x.when_complete()
        y.when_complete()
        failed: list[BaseException] = []

        def work(here: Dictionary, tag: int) -> None:
            try:
                for number in range(6_000):
                    key = f"key {number * tag % 300}"
                    if number % 3 == 0:
                        here.pop(key, None)
                    else:
                        here[key] = [tag, number]
                    if number % 20 == 0:
                        dict(here)
            except BaseException as error:
                failed.append(error)
                raise

        threads = [threading.Thread(target=work, args=each) for each in ((x, 1), (x, 7), (y, 11), (y, 13))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert not failed
        wait_until(lambda: dict(x) == dict(y), "the replicas to converge")


@posix_only("Windows has no fork")
def test_forked_child_can_read_but_not_write() -> None:
    """The peer runs in the parent process."""
    with Network(config=PATIENT) as peer:
        here = peer.dictionary("d")
        here["ann"] = 1
        read, *refused = in_child(
            lambda: dict(here), lambda: here.update(bob=2), lambda: here.pop("ann"), lambda: len(here)
        )
        assert (read, refused[-1]) == ({"ann": 1}, 1)
        assert [type(each) for each in refused[:2]] == [NotRunning, NotRunning]


def test_asyncio_peer_shares_dictionary_and_runs_callbacks_in_its_loop() -> None:

    async def main(port: int) -> None:
        changes: asyncio.Queue[tuple[Change, int]] = asyncio.Queue()

        async def on_change(change: Change) -> None:
            await changes.put((change, threading.get_ident()))

        async with AsyncNetwork(config=PATIENT) as peer:
            await peer.join_network("127.0.0.1", port)
            there = await peer.dictionary("d")
            assert there is await peer.dictionary("d")
            await there.when_complete()
            assert dict(there) == {"ann": 1}
            there.on_change(on_change)
            earlier, _ = await asyncio.wait_for(changes.get(), TIMEOUT)
            assert (earlier.key, earlier.value) == ("ann", 1)
            there["bob"] = 2
            await there.set("cid", 3)
            assert (await there.who_has("cid")).complete
            here["ann"] = 4
            change, thread = await asyncio.wait_for(changes.get(), TIMEOUT)
            assert (change.key, change.value, thread) == ("ann", 4, threading.get_ident())

    with Network(config=PATIENT) as peer:
        here = peer.dictionary("d")
        here["ann"] = 1
        asyncio.run(main(peer.port))
        wait_until(lambda: dict(here) == {"ann": 4, "bob": 2, "cid": 3}, "the other peer's writes")


def test_closed_dictionary_is_stored_and_removed_one_is_not(tmp_path: Path) -> None:
    """`Network` and `AsyncNetwork` both close and remove, and list no skipped members while alone."""

    async def main() -> None:
        async with AsyncNetwork(config=PATIENT, data_dir=tmp_path / "peer") as peer:
            closed = await peer.dictionary("d")
            await closed.close()
            reopened = await peer.dictionary("d")
            assert (dict(reopened), reopened is closed, peer.catch_up_skipped) == ({"ann": 1}, False, {})
            await reopened.remove()

    with Network(config=PATIENT, data_dir=tmp_path / "peer") as peer:
        here, other = peer.dictionary("d"), peer.dictionary("other")
        here["ann"] = other["bob"] = 1
        here.close()
        other.remove()
        assert (here.skipped, peer.catch_up_skipped) == ({}, {})
        with pytest.raises(NotRunning, match="was closed"):
            here["bob"] = 2
    asyncio.run(main())
    with contextlib.closing(DictionaryDatabase(tmp_path / "peer" / "dictionaries.sqlite")) as kept:
        assert kept.names() == []
