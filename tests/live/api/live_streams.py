"""Streamed replies between `Network` and `AsyncNetwork` peers on real sockets."""

import asyncio
import contextlib
import queue
import re
import socket
import sys
import threading
import urllib.request
from collections.abc import AsyncIterator, Iterator
from itertools import count
from typing import Any

import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, wait_until
from twisted_p2p import AskError, AsyncNetwork, Direct, Network, P2PError
from twisted_p2p.cli.client import ControlClient
from twisted_p2p.nodes import handlers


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
            async with caller.ask_stream(server.peer, 1, topic="open", timeout=None) as stream:
                assert await anext(stream) == 0
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(stream), 0.01)
                assert [await closed.get(), await closed.get()] == [2_000, 1]
                with pytest.raises(AskError, match="incomplete"):
                    await anext(stream)

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))


@pytest.mark.parametrize("number", [0, 1])
def test_program_in_the_guide_prints_what_its_last_comment_says(peers: Peers, number: int) -> None:
    page = (ROOT / "docs" / "guides" / "streaming.md").read_text(encoding="utf-8")
    program = re.findall(r"^```python\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)[number]
    process = peers.process(sys.executable, "-c", program)
    assert process.wait_end() == 0, process.output
    assert process.stdout == program.rpartition("# ")[2]


@pytest.mark.parametrize("wait", ["messages", "polling", "retrying", "relaying", "signal", "callback", "before"])
def test_closing_ends_the_handlers_wait_and_lets_it_clean_up(pair: tuple[Network, Network], wait: str) -> None:
    server, caller = pair
    is_waiting, cleaned_up = threading.Event(), queue.SimpleQueue[Any]()

    def silent(request: Direct) -> Iterator[None]:
        request.closed.wait()
        yield None

    def block(request: Direct) -> None:
        is_waiting.set()
        try:
            if wait in ("messages", "before"):
                list(server.messages(topic="quiet"))
            elif wait == "relaying":
                list(server.ask_stream(caller.peer, None, topic="silent", timeout=None))
            elif wait == "signal":
                request.closed.wait()
            elif wait == "callback":
                own = threading.Event()
                request.closed.add_callback(own.set)
                own.wait()
                assert request.closed.is_set()
            while wait in ("polling", "retrying"):
                with contextlib.suppress(Exception):
                    list(server.messages(topic="quiet", timeout=0.01 if wait == "polling" else None))
        finally:
            cleaned_up.put(server.ask(caller.peer, "goodbye", topic="echo", timeout=TIMEOUT))

    def generator(request: Direct) -> Iterator[None]:
        block(request)
        yield None

    caller.on_direct(silent, topic="silent")
    caller.on_direct(lambda request: request.value, topic="echo")
    server.on_direct(block if wait == "before" else generator)
    stream = caller.ask_stream(server.peer, None, timeout=None)
    threading.Thread(target=list, args=[stream], daemon=True).start()
    assert is_waiting.wait(TIMEOUT)
    stream.close()
    assert cleaned_up.get(timeout=TIMEOUT) == "goodbye"
    wait_until(lambda: all(each.name != "p2p stream" for each in threading.enumerate()), "the threads to end")


def test_status_and_metrics_count_open_and_abandoned_streams(peers: Peers) -> None:
    blocked, released = threading.Semaphore(0), threading.Event()

    def stubborn(request: Direct) -> Iterator[int]:
        yield 1
        blocked.release()
        released.wait(TIMEOUT)

    with Network(genesis=True, data_dir=peers.folder / "server") as server, Network() as caller:
        server.on_direct(stubborn)
        caller.join_network("127.0.0.1", server.port, timeout=TIMEOUT)
        streams = [caller.ask_stream(server.peer, None, timeout=TIMEOUT) for _ in range(3)]
        assert [next(stream) for stream in streams] == [1, 1, 1]
        # A generator that has not resumed yet would be closed, and not abandoned.
        assert all(blocked.acquire(timeout=TIMEOUT) for _ in streams)
        streams[0].close()
        client = ControlClient(peers.folder / "server", TIMEOUT)
        wait_until(lambda: client.request("GET", "/api/status")["reply_streams"]["abandoned"], "the stream to close")
        status = peers.process(sys.executable, "-m", "twisted_p2p", "status", "--data-dir", "server")
        assert status.wait_end() == 0
        assert "streams     2 open, 1 abandoned" in status.stdout
        with urllib.request.urlopen(server.open_page().rstrip("/") + "/metrics", timeout=TIMEOUT) as response:  # noqa: S310  # the test's own peer
            assert b'p2p_reply_streams{state="abandoned"} 1.0' in response.read()
        released.set()
        wait_until(lambda: not any(client.request("GET", "/api/status")["reply_streams"].values()), "the end")


def test_closing_cancels_an_async_handler_of_a_quiet_topic_and_sets_its_signal() -> None:
    async def main() -> None:
        ended: asyncio.Queue[bool] = asyncio.Queue()

        async def alarms(request: Direct) -> AsyncIterator[Any]:
            yield "subscribed"
            try:
                async for message in server.messages(topic="alarms"):
                    yield message
            finally:
                ended.put_nowait(request.closed.is_set())

        async with AsyncNetwork(genesis=True) as server, AsyncNetwork() as caller:
            server.on_direct(alarms)
            await caller.join_network("127.0.0.1", server.port, timeout=TIMEOUT)
            async with caller.ask_stream(server.peer, None, timeout=TIMEOUT) as stream:
                await anext(stream)
            assert await ended.get()

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))


@pytest.mark.parametrize("kind", ["works", "waits", "hangs"])
def test_closed_stream_keeps_its_slot_only_while_its_generator_works(pair, kind, monkeypatch) -> None:
    monkeypatch.setattr(handlers, "_BUSY_CHECKS", 3 if kind == "hangs" else 10**6)
    (server, caller), running, resumed = pair, [], threading.Event()
    gate = queue.Queue() if kind == "waits" else queue.SimpleQueue()  # the second blocks in C, like a model

    def generate(request):
        running.append(request)
        yield len(running)
        if request.value:
            resumed.set()
            gate.get()
        running.pop()

    server.on_direct(generate, concurrency=1)
    with caller.ask_stream(server.id, True) as stream:
        next(stream)
        assert resumed.wait(TIMEOUT)  # or the generator could be closed at its `yield`, and never block
    if kind == "works":
        threading.Timer(0.5, gate.put, [None]).start()
    assert [*caller.ask_stream(server.id, False, timeout=TIMEOUT)] == [1 if kind == "works" else 2]
    gate.put(None)


@pytest.mark.parametrize("read", [lambda feed: feed.recv(1), lambda feed: feed.makefile("rb").read(1)])
def test_closed_stream_that_waits_for_a_socket_frees_its_slot(pair, read, monkeypatch) -> None:
    monkeypatch.setattr(handlers, "_BUSY_CHECKS", 10**6)
    (server, caller), (feed, source) = pair, socket.socketpair()
    resumed = threading.Event()

    def follow(request):
        yield "first"
        if request.value:
            resumed.set()
            yield read(feed)

    server.on_direct(follow, concurrency=1)
    with feed, source:
        with caller.ask_stream(server.id, True) as stream:
            next(stream)
            assert resumed.wait(TIMEOUT)
        assert [*caller.ask_stream(server.id, False, timeout=TIMEOUT)] == ["first"]
