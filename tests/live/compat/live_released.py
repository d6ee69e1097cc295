"""Interoperability between the current code and released versions."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.network import LiveNetwork
from tests.live.processes import TIMEOUT, Host, wait_until
from tests.live.releases import release_params
from tests.live.together import wait_refusal
from tests.released import SUPPORTED, unpack
from twisted_p2p import FileAbsent, Message, Network, NoAnswer


@pytest.mark.parametrize("release", release_params(SUPPORTED))
def test_released_and_current_peers_join_exchange_messages_and_leave(
    network: LiveNetwork, tmp_path: Path, release: Path
) -> None:
    code = unpack(release / "code.tar.xz", tmp_path / "code")
    old = Host(command=("env", f"PYTHONPATH={code}"))
    genesis = network.start("--genesis", "--port", "0", host=old)
    ours = network.start("--join", genesis.address)
    ours.wait("ready")
    theirs = network.start("--join", ours.address, host=old)
    network.wait_settled()
    network.exchange_messages("hello")
    for leaver in (theirs, ours):
        network.mark_gone(leaver)
        leaver.stop()
        network.wait_everyone_saw("left", leaver.peer)
        assert not genesis.find("failed")


ECHO_PROGRAM = """
import sys
from twisted_p2p import Network
with Network() as peer:
    peer.on_message(lambda message: peer.broadcast(message.message))
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    print("joined", flush=True)
    input()
"""
"""A program for any release: it broadcasts each message that it receives."""


@pytest.mark.parametrize("release", release_params(SUPPORTED))
def test_large_text_and_bytes_travel_in_both_directions_and_through_a_current_peer(
    tmp_path: Path, release: Path
) -> None:
    code = unpack(release / "code.tar.xz", tmp_path / "code")
    values = [os.urandom(60_000 + number) if number % 2 else f"{number} " * 25_000 for number in range(60)]
    sent, echoed = list[Message](), list[Message]()
    with Network(genesis=True, port=0) as first, Network(port=0) as second:
        first.on_message(sent.append)
        second.on_message(echoed.append)
        second.join_network("127.0.0.1", first.port)
        command = [sys.executable, "-c", ECHO_PROGRAM, str(first.port)]
        environment = os.environ | {"PYTHONPATH": str(code)}
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=tmp_path, env=environment
        ) as old:
            try:
                assert old.stdout.readline() == "joined\n"
                second.broadcast_all(values)
                wait_until(lambda: len(sent) == 2 * len(values) and len(echoed) == len(values), "all messages")
            finally:
                old.kill()
        assert [message.value for message in sent if message.origin == second.peer] == values
    assert [message.value for message in echoed] == values


FETCH_PROGRAM = """
import sys
from twisted_p2p import Network
with Network() as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    print("joined", flush=True)
    input()
    print(peer.fetch(sys.argv[2], "film"), flush=True)
    input()
"""
"""Joins, and fetches a file when it reads a line of input."""


@pytest.mark.parametrize("release", release_params(SUPPORTED))
def test_who_has_counts_a_released_downloader(tmp_path: Path, release: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(unpack(release / "code.tar.xz", tmp_path / "code"))}
    with Network() as peer:
        film = peer.share(os.urandom(1_000_000))
        command = [sys.executable, "-c", FETCH_PROGRAM, str(peer.port), film["file"]]
        with subprocess.Popen(
            command, env=environment, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as friend:
            assert friend.stdin is not None and friend.stdout is not None
            assert friend.stdout.readline() == "joined\n"
            wait_until(lambda: len(peer.nodes_in_network) == 2, "the friend in the list of peers")
            before = "0 of 1 have it, 1 waiting"
            wait_until(lambda: str(peer.who_has(film, timeout=1)) == before, before)
            friend.stdin.write("\n")
            friend.stdin.flush()
            got = friend.stdout.readline().strip()
            after = peer.who_has(film, timeout=TIMEOUT)
            friend.communicate("\n")
    assert (got, str(after)) == (str(tmp_path / "film"), "1 of 1 has it")


EXCHANGE_PROGRAM = """
import json, sys
from twisted_p2p import Network
with Network() as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    sizes = json.loads(sys.argv[2])
    print(json.dumps([peer.share(b"o" * size)["file"] for size in sizes]), flush=True)
    assert [peer.fetch(file) for file in json.loads(input())] == [b"n" * size for size in sizes]
    print("fetched", flush=True)
    input()
"""
"""A program for releases with file transfer: it shares files, and fetches those named on its input."""


@pytest.mark.parametrize("release", release_params(SUPPORTED))
def test_files_travel_in_both_directions(tmp_path: Path, release: Path) -> None:
    """Covers transfers by requests and over a piece link, and the released peer's reply for an absent file."""
    environment = {**os.environ, "PYTHONPATH": str(unpack(release / "code.tar.xz", tmp_path / "code"))}
    sizes = [1, 2, 3, 300_000, 5_000_000]
    with Network() as peer:
        command = [sys.executable, "-c", EXCHANGE_PROGRAM, str(peer.port), json.dumps(sizes)]
        with subprocess.Popen(
            command, env=environment, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as old:
            assert old.stdin is not None and old.stdout is not None
            assert [peer.fetch(file) for file in json.loads(old.stdout.readline())] == [b"o" * size for size in sizes]
            print(json.dumps([peer.share(b"n" * size)["file"] for size in sizes]), file=old.stdin, flush=True)
            assert old.stdout.readline() == "fetched\n"
            error = wait_refusal(lambda timeout: peer.fetch("0" * 64, timeout=timeout), NoAnswer, "all live peers deny")
            assert isinstance(error, FileAbsent)
            old.communicate("\n")
