"""Streamed replies between `Network` and `AsyncNetwork` peers on real sockets."""

from __future__ import annotations

import asyncio
import re
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from itertools import count

import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, wait_until
from twisted_p2p import AskError, AsyncNetwork, Direct, Network, P2PError


@pytest.fixture
def pair() -> Iterator[tuple[Network, Network]]:
    with Network(genesis=True) as server, Network() as caller:
        caller.join_network("127.0.0.1", server.port, timeout=TIMEOUT)
        yield server, caller


def test_blocking_generator_runs_in_one_thread_and_its_items_are_not_delayed(pair: tuple[Network, Network]) -> None:
    server, caller = pair
    first_received, threads = threading.Event(), set()

    def numbers(request: Direct) -> Iterator[int]:
        for number in range(request.value):
            threads.add(threading.current_thread())
            yield number
            assert first_received.wait(TIMEOUT)

    server.on_direct(numbers, topic="numbers")
    stream = caller.ask_stream(server.peer, 20_000, topic="numbers", timeout=TIMEOUT)
    assert next(stream) == 0
    first_received.set()
    assert [*stream] == [*range(1, 20_000)]
    assert len(threads) == 1
    with pytest.raises(AskError, match="ask_stream"):
        caller.ask(server.peer, 1, topic="numbers")


def test_leaving_the_loop_closes_the_generator_and_a_stopped_server_raises(pair: tuple[Network, Network]) -> None:
    server, caller = pair
    closed = []

    def endless(request: Direct) -> Iterator[int]:
        try:
            yield from count()
        finally:
            closed.append(request.value)

    server.on_direct(endless)
    for _ in caller.ask_stream(server.peer, "dropped"):
        break
    wait_until(lambda: closed == ["dropped"], "the generator to close")
    stream = caller.ask_stream(server.peer, "stopped")
    next(stream)
    server.stop()
    for _ in range(2):
        with pytest.raises(P2PError):
            list(stream)
    wait_until(lambda: closed == ["dropped", "stopped"], "the generator to close")


def test_async_generator_runs_in_the_loop_and_a_cancelled_wait_closes_it() -> None:
    async def main() -> None:
        closed: asyncio.Queue[int] = asyncio.Queue()

        async def numbers(request: Direct) -> AsyncIterator[int]:
            try:
                for number in range(request.value):
                    yield number
                    await asyncio.sleep(0)
                if request.topic == "open":
                    await asyncio.Event().wait()
            finally:
                closed.put_nowait(request.value)

        async with AsyncNetwork(genesis=True) as server, AsyncNetwork() as caller:
            server.on_direct(numbers)
            await caller.join_network("127.0.0.1", server.port, timeout=TIMEOUT)
            assert [item async for item in caller.ask_stream(server.peer, 2_000)] == [*range(2_000)]
            async with caller.ask_stream(server.peer, 1, topic="open") as stream:
                assert await anext(stream) == 0
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(stream), 0.01)
                assert [await closed.get(), await closed.get()] == [2_000, 1]
                with pytest.raises(AskError, match="incomplete"):
                    await anext(stream)

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))


def test_program_in_the_guide_prints_the_documented_sum(peers: Peers) -> None:
    page = (ROOT / "docs" / "guides" / "streaming.md").read_text(encoding="utf-8")
    (program,) = re.findall(r"^```python\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    process = peers.process(sys.executable, "-c", program)
    assert process.wait_end() == 0, process.output
    assert process.stdout == program.rpartition("# ")[2]
