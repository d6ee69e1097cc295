"""Validators, bans and signatures on real sockets, with the blocking and asyncio APIs and with released peers."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.live.processes import TIMEOUT, wait_until
from tests.released import PREVIOUS, unpack
from twisted_p2p import AsyncNetwork, InvalidMessage, Message, Network, verify


def is_positive(message: Message) -> bool:
    return bool(message.value > 0)


def test_validator_and_ban_survive_a_restart_and_lifting_resumes_the_stream(tmp_path: Path) -> None:
    strict, seen = Network(data_dir=tmp_path / "strict"), list[Any]()
    strict.validate(is_positive, topic="tx")
    strict.on_message(lambda message: seen.append(message.value))
    strict.on_gap(lambda gap: seen.append((gap.first, gap.last)))
    with Network() as relay, Network() as sender:
        sender.join_network("127.0.0.1", relay.port)
        with strict:
            strict.join_network("127.0.0.1", relay.port)
        sender.who_has(sender.broadcast(-1, topic="tx"), timeout=TIMEOUT)
        with strict:
            wait_until(lambda: strict.bans, "the ban during catch-up")
            strict.ban(sender.peer, seconds=3600, reason="négatif again")
        with strict:
            assert [(ban.subject, ban.reason) for ban in strict.bans] == [(sender.peer, "négatif again")]
            with pytest.raises(InvalidMessage):
                strict.broadcast(-2, topic="tx")
            assert strict.lift(sender.peer)
            wait_until(lambda: seen, "the gap")
            sender.broadcast(3, topic="tx")
            wait_until(lambda: 3 in seen, "the valid message")
            assert (seen, strict.bans) == ([(1, 1), 3], [])


def test_asyncio_api_validates_signs_and_bans() -> None:
    async def main() -> None:
        peer = AsyncNetwork()
        peer.validate(is_positive)
        async with peer:
            with pytest.raises(InvalidMessage):
                await peer.broadcast(-1)
            assert verify(peer.peer, "data", peer.sign("data"))
            await peer.ban("ab" * 32)
            assert [(ban.subject, ban.reason) for ban in peer.bans] == [("ab" * 32, "application")]

    asyncio.run(main())


ECHO_PROGRAM = """
import sys
from twisted_p2p import Network
with Network() as peer:
    peer.on_message(lambda message: peer.broadcast(-message.message))
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    print(peer.peer, flush=True)
    input()
"""
"""A program for any release: it answers each number with its negation."""


def test_released_peer_that_forwards_an_invalid_message_stays_a_neighbour(tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(unpack(PREVIOUS / "code.tar.xz", tmp_path / "code"))}
    strict, seen = Network(), list[Any]()
    strict.validate(is_positive)
    strict.on_message(lambda message: seen.append(message.value))
    with strict, Network() as sender:
        command = [sys.executable, "-c", ECHO_PROGRAM, str(strict.port)]
        with subprocess.Popen(
            command, env=environment, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as old:
            assert old.stdout is not None
            old_id = old.stdout.readline().strip()
            sender.ban(strict.peer)  # so that the message can only arrive through the released peer
            [old_port] = wait_until(
                lambda: [each["port"] for each in strict.nodes_in_network if each["peer"] == old_id],
                "the released peer's record",
            )
            sender.join_network("127.0.0.1", old_port)
            sender.broadcast(-7)
            wait_until(lambda: seen and strict.bans, "the ban and the released peer's own message")
            assert (seen, [ban.subject for ban in strict.bans]) == ([7], [sender.peer])
            assert old_id in [each["peer"] for each in strict.connections]
            old.communicate("\n")


def test_released_peer_stays_linked_during_a_validator_ban_and_its_valid_backlog_arrives(tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(unpack(PREVIOUS / "code.tar.xz", tmp_path / "code"))}
    strict, seen = Network(), list[Any]()
    strict.validate(lambda message: message.value != -1)
    strict.on_message(lambda message: seen.append(message.value))
    strict.on_gap(lambda gap: seen.append((gap.first, gap.last)))
    with strict:
        command = [sys.executable, "-c", ECHO_PROGRAM, str(strict.port)]
        with subprocess.Popen(
            command, env=environment, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as old:
            assert old.stdout is not None
            old_id = old.stdout.readline().strip()
            strict.broadcast(1)
            wait_until(lambda: strict.bans, "the ban")
            assert strict.who_has(strict.broadcast(2), timeout=TIMEOUT).has == (old_id,)
            assert (seen, strict.lift(old_id)) == ([], True)
            wait_until(lambda: -2 in seen, "the backlog")
            assert (seen, strict.bans) == ([(1, 1), -2], [])
            old.communicate("\n")


def test_type_applies_to_validators_and_callbacks_of_asyncio_peers_and_blocking_groups() -> None:
    async def main(sender: Network) -> None:
        received = asyncio.Queue[set[int]]()

        async def on_numbers(message: Message[set[int]]) -> None:
            await received.put(message.value)

        async with AsyncNetwork() as peer:
            peer.validate(lambda message: message.value.isdisjoint({0}), "checked", type=set[int])
            peer.on_message(on_numbers, type=set[int])
            await peer.join_network("127.0.0.1", sender.port)
            sender.broadcast("skipped")
            sender.broadcast([1, 2], "checked")
            assert await asyncio.wait_for(received.get(), TIMEOUT) == {1, 2}
            with pytest.raises(InvalidMessage, match="Expected `int`"):
                await peer.broadcast(["a"], "checked")

    with Network(genesis=True) as sender:
        asyncio.run(main(sender))
        group, seen = sender.group("numbers"), list[set[int]]()
        group.validate(lambda message: message.value.isdisjoint({0}), "checked", type=set[int])
        group.on_message(lambda message: seen.append(message.value), own=True, type=set[int])
        with pytest.raises(InvalidMessage):
            group.broadcast([0], "checked")
        group.broadcast("skipped")
        group.broadcast([3], "checked")
        assert wait_until(lambda: seen, "the group's message") == [{3}]
