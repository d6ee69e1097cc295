"""One end of the request benchmark, written as an application would use each API.

    python rpc_peer.py Node|AsyncNetwork|Network|NetworkSlots DATA_DIR
    python rpc_peer.py NATS CERTIFICATE

The first line of stdin has the `port` to connect to and the responder's id, `peer`, which is empty for the responder
itself. Each further line is a run for the caller. The program imports nothing from `tests`, so that PYTHONPATH can
select any version of twisted_p2p.
"""

import asyncio
import json
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

HOST, TOPIC = "127.0.0.1", "echo"
VALUE = {"sensor": "s1", "text": "x" * 80}
NATS_TIMEOUT = 30.0
"""Seconds, as in the default timeout of `ask`."""


def report(**fields: object) -> None:
    """Send one line to the benchmark."""
    print(json.dumps(fields), flush=True)


def shares(run: dict[str, Any]) -> Iterator[int]:
    """Yield the number of requests for each of a run's concurrent loops."""
    return (len(range(first, run["count"], run["concurrency"])) for first in range(run["concurrency"]))


def calls_of(peer: Any, responder: str) -> dict[str, Callable[[], Any]]:
    """Return a function that sends one request, for each method."""
    return {"ask": partial(peer.ask, responder, VALUE, TOPIC), "ask_any": partial(peer.ask_any, VALUE, TOPIC)}


async def serve_runs(
    calls: dict[str, Callable[[], Any]], gather: Callable[..., Awaitable[Any]], in_thread: Callable[..., Awaitable[str]]
) -> None:
    """Time each run that arrives on stdin, with the given event loop's functions for concurrency and for threads."""

    async def repeat(call: Callable[[], Any], count: int) -> None:
        for _ in range(count):
            assert await call() == VALUE

    while line := await in_thread(sys.stdin.readline):
        run, began = json.loads(line), time.perf_counter()
        await gather(*(repeat(calls[run["method"]], count) for count in shares(run)))
        report(seconds=time.perf_counter() - began)


def run_node(folder: str, port: int, responder: str) -> None:
    """Use `Node` in the global reactor."""
    from twisted.internet import defer, task, threads

    from twisted_p2p import Node

    def gather(*loops: Any) -> Any:
        return defer.gatherResults([defer.Deferred.fromCoroutine(loop) for loop in loops])

    async def main(reactor: Any) -> None:
        node = Node(reactor, genesis=not responder, data_dir=folder)
        node.startService()
        if responder:
            await node.join_network(HOST, port)
        else:
            node.on_direct(lambda request: request.value, topic=TOPIC)
        report(port=node.port, peer=node.peer)
        await serve_runs(calls_of(node, responder), gather, threads.deferToThread)

    task.react(main)


async def run_async_network(folder: str, port: int, responder: str) -> None:
    """Use `AsyncNetwork`, with a coroutine as the handler."""
    from twisted_p2p import AsyncNetwork

    async def echo(request: Any) -> Any:
        return request.value

    async with AsyncNetwork(genesis=not responder, data_dir=folder) as peer:
        if responder:
            await peer.join_network(HOST, port)
        else:
            peer.on_direct(echo, topic=TOPIC)
        report(port=peer.port, peer=peer.peer)
        await serve_runs(calls_of(peer, responder), asyncio.gather, asyncio.to_thread)


def run_network(folder: str, port: int, responder: str, **options: int) -> None:
    """Use `Network`, with a thread for each concurrent loop."""
    from twisted_p2p import Network

    def repeat(call: Callable[[], Any], count: int) -> None:
        for _ in range(count):
            assert call() == VALUE

    with Network(genesis=not responder, data_dir=folder) as peer:
        if responder:
            peer.join_network(HOST, port)
        else:
            peer.on_direct(lambda request: request.value, topic=TOPIC, **options)
        report(port=peer.port, peer=peer.peer)
        for run in map(json.loads, sys.stdin):
            began = time.perf_counter()
            with ThreadPoolExecutor(run["concurrency"]) as pool:
                list(pool.map(partial(repeat, calls_of(peer, responder)[run["method"]]), shares(run)))
            report(seconds=time.perf_counter() - began)


async def run_nats(certificate: str, port: int, responder: str) -> None:
    """Use nats-py with TLS and a queue group. Both ends encode and decode JSON, as peers do."""
    import nats

    client = await nats.connect(f"tls://{HOST}:{port}", tls=ssl.create_default_context(cafile=certificate))

    async def echo(message: Any) -> None:
        await message.respond(json.dumps(json.loads(message.data)).encode())

    async def request() -> Any:
        return json.loads((await client.request(TOPIC, json.dumps(VALUE).encode(), NATS_TIMEOUT)).data)

    if not responder:
        await client.subscribe(TOPIC, queue="workers", cb=echo)
        await client.flush()
    report(port=port, peer="queue group")
    await serve_runs({"request": request}, asyncio.gather, asyncio.to_thread)


def main() -> None:
    """Run the program for the API that the command line names."""
    api, path = sys.argv[1:]
    programs: dict[str, Callable[..., Any]] = {
        "Node": run_node,
        "AsyncNetwork": run_async_network,
        "Network": run_network,
        "NetworkSlots": partial(run_network, concurrency=32),
        "NATS": run_nats,
    }
    address = json.loads(sys.stdin.readline())
    if coroutine := programs[api](path, address["port"], address["peer"]):
        asyncio.run(coroutine)


if __name__ == "__main__":
    main()
