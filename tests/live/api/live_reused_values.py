"""The application may change or reuse a value as soon as it has handed the value over."""

import asyncio
import contextlib
import queue
import threading
from collections.abc import Iterator
from typing import Any

from tests.fakenode import threaded
from tests.live.processes import TIMEOUT
from twisted_p2p import AsyncNetwork, Network

COUNT = 30


@contextlib.contextmanager
def paused(peer: Network | AsyncNetwork) -> Iterator[None]:
    """Keep a peer's reactor thread busy, so that it handles the calls of the block only afterwards."""
    resumed = threading.Event()
    threaded(peer).current().call_sync(lambda _: resumed.wait(TIMEOUT))
    try:
        yield
    finally:
        resumed.set()


def counting(state: Any) -> Iterator[Any]:
    """Yield one object several times, with another content each time."""
    for state[0] in range(COUNT):
        yield state


def test_reused_response_stream_item_and_broadcast_arrive_as_they_were_handed_over() -> None:
    expected = [[number] for number in range(COUNT)]

    async def check(caller: AsyncNetwork, worker: Network | AsyncNetwork) -> None:
        for topic, state in ("list", [0]), ("buffer", bytearray(1)):
            tickets = counting(state)
            worker.on_direct(lambda _, tickets=tickets: next(tickets), topic)
            responses = await asyncio.gather(*(caller.ask(worker.id, None, topic, TIMEOUT) for _ in range(COUNT)))
            assert sorted(map(list, responses)) == expected
        worker.on_direct(lambda _: counting([0]), "stream")
        assert [item async for item in caller.ask_stream(worker.id, None, "stream", TIMEOUT)] == expected

    async def main(blocking: Network) -> None:
        async with AsyncNetwork() as caller, AsyncNetwork() as worker:
            for peer in caller, worker:
                await peer.join_network(*blocking.address, timeout=TIMEOUT)
            await check(worker, blocking)
            await check(caller, worker)
            await caller.broadcast_all(counting([0]))
            assert [await asyncio.to_thread(inbox.get, timeout=TIMEOUT) for _ in range(COUNT)] == expected

    inbox: queue.Queue[Any] = queue.Queue()
    with Network(genesis=True) as blocking:
        blocking.on_message(lambda message: inbox.put(message.value))
        asyncio.run(main(blocking))


def test_change_by_another_task_does_not_reach_an_asyncio_call_that_has_started() -> None:
    async def main(other: Network) -> None:
        async with AsyncNetwork() as peer:
            await peer.join_network(*other.address, timeout=TIMEOUT)
            shared = await peer.dictionary("settings")
            value, buffer = {"state": "handed over"}, bytearray(b"handed over")
            with paused(peer):
                calls = asyncio.gather(
                    peer.ask(other.id, value, "echo", TIMEOUT),
                    peer.ask(other.id, buffer, "echo", TIMEOUT),
                    peer.ask_any(value, "echo", TIMEOUT),
                    peer.ask_all(value, "echo", TIMEOUT),
                    peer.share(buffer),
                    peer.group("team", about=value),
                    peer.send(other.id, value, "inbox"),
                    peer.broadcast(value),
                    peer.set_about(value),
                    shared.set("key", value),
                )
                await asyncio.sleep(0)
                value["state"], buffer[:] = "changed", b"changed"
            asked, asked_bytes, asked_any, asked_all, file, group, *_ = await calls
            received = [await asyncio.to_thread(inbox.get, timeout=TIMEOUT) for _ in range(2)]
            stored = [peer.about(peer.id), group.about(peer.id), shared["key"]]
            assert [asked, asked_any, asked_all[other.id], *received, *stored] == [{"state": "handed over"}] * 8
            assert asked_bytes == await peer.fetch(file) == b"handed over"

    inbox: queue.Queue[Any] = queue.Queue()
    with Network(genesis=True) as other:
        other.on_direct(lambda direct: direct.value, "echo")
        other.on_direct(lambda direct: inbox.put(direct.value) or object(), "inbox")
        other.on_message(lambda message: inbox.put(message.value))
        asyncio.run(main(other))
