"""Dictionaries: writes, reads and synchronisation; the asynchronous APIs; and opening one beside other dictionaries."""

import asyncio
import contextlib
import json
import time
from collections.abc import Callable, Coroutine
from itertools import islice, pairwise
from typing import Any

from twisted.internet import defer, task

from tests.bench.broker import HOST
from tests.bench.operations.inputs import Record
from tests.bench.operations.programs import P2P, run, start_peer, start_redis
from tests.bench.operations.trial import TIMEOUT, WRITTEN, Trial
from twisted_p2p import AsyncNetwork, Node

KEYS, ASYNC_KEYS, SINGLE_WRITES, OTHER_WRITES = 100_000, 50_000, 5000, 200_000
OPENINGS = 3
TICK_SECONDS = 0.001

Entries = dict[str, Record]


def generate(trial: Trial, keys: int) -> tuple[Entries, Entries]:
    """Return the entries for a bulk update, and the first of them for single writes."""
    entries = trial.inputs.entries(trial.scaled(keys))
    return entries, dict(islice(entries.items(), trial.scaled(SINGLE_WRITES)))


def changed(trial: Trial, entries: Entries) -> Entries:
    """Return other values for the same keys."""
    return dict(zip(entries, trial.inputs.records(len(entries)), strict=True))


def encoded(entries: Entries) -> dict[str, str]:
    return {key: json.dumps(value) for key, value in entries.items()}


def with_node(folder: str, use: Callable[[Any, Node], Coroutine[Any, Any, None]]) -> None:
    """Run `use` with the global reactor and a started node. A process can do this only once."""

    async def main(reactor: Any) -> None:
        node = Node(reactor, interface=HOST, data_dir=folder, genesis=True)
        node.startService()
        try:
            await node.when_ready()
            await use(reactor, node)
        finally:
            await node.stopService()

    try:
        task.react(lambda reactor: defer.Deferred.fromCoroutine(main(reactor)))
    except SystemExit as end:
        if end.code:
            raise


def measure(trial: Trial) -> None:
    entries, few = generate(trial, KEYS)
    updates, count, last = changed(trial, entries), len(entries), next(reversed(entries))
    first = start_peer(trial, "a")
    shared = first.dictionary("d")
    with trial.timed("set", len(few)):
        for key in few:
            shared[key] = updates[key]
        first.when_written()
    with trial.timed("update", count, WRITTEN):
        shared.update(entries)
        first.when_written()
        shared.when_complete(TIMEOUT)  # includes the work that follows the commit
    with trial.timed("get", count):
        for key in entries:
            shared[key]
    with trial.timed("items", count):
        assert len(dict(shared.items())) == count
    with trial.timed("first sync", count):
        second = start_peer(trial, "b", first.port)
        copy = second.dictionary("d")
        copy.when_complete(TIMEOUT)
    assert dict(copy.items()) == entries
    with trial.timed("replicated update", count):
        shared.update(updates)
        trial.wait_until(lambda: copy[last] == updates[last], "the last write")
    assert dict(copy.items()) == updates
    second.stop()
    with trial.timed("p2p get", count):
        run(*P2P, "get", "d", "--data-dir", "a")
    first.stop()
    with trial.timed("reopen", count):
        first = start_peer(trial, "a")
        shared = first.dictionary("d")
        assert len(shared) == count
    with trial.timed("clear", count, WRITTEN):
        shared.clear()
        first.when_written()
        shared.when_complete(TIMEOUT)
    assert not shared


def measure_rival(trial: Trial) -> None:
    import redis

    entries, few = generate(trial, KEYS)
    updates, count, port = changed(trial, entries), len(entries), start_redis(trial)
    client = redis.Redis(HOST, port)
    client.config_set("repl-diskless-sync-delay", 0)
    with trial.timed("set", len(few)):
        for key in few:
            client.hset("d", key, json.dumps(updates[key]))
    with trial.timed("update", count):
        client.hset("d", mapping=encoded(entries))
    with trial.timed("get", len(few)):
        for key in few:
            json.loads(client.hget("d", key))
    with trial.timed("items", count):
        assert len({key: json.loads(value) for key, value in client.hgetall("d").items()}) == count
    with trial.timed("first sync", count):
        replica = redis.Redis(HOST, start_redis(trial, "replica"))
        replica.replicaof(HOST, port)
        trial.wait_until(lambda: replica.info("replication")["master_link_status"] == "up", "the replica")
    with trial.timed("replicated update", count):
        client.hset("d", mapping=encoded(updates))
        assert client.wait(1, int(TIMEOUT * 1000)) == 1
    replica.replicaof("no", "one")
    with trial.timed("p2p get", count):
        run("redis-cli", "-p", str(port), "hgetall", "d")
    run("redis-cli", "-p", str(port), "shutdown")

    def is_loaded() -> bool:
        with contextlib.suppress(redis.BusyLoadingError):
            return client.hlen("d") == count
        return False

    with trial.timed("reopen", count):
        client = redis.Redis(HOST, start_redis(trial))
        trial.wait_until(is_loaded, "Redis to load its file")
    with trial.timed("clear", count):
        client.hdel("d", *client.hkeys("d"))


def measure_async(trial: Trial) -> None:
    entries, few = generate(trial, ASYNC_KEYS)
    few = changed(trial, few)

    async def use_asyncio() -> None:
        async with AsyncNetwork(HOST, data_dir="a") as peer:
            shared = await peer.dictionary("d")
            with trial.timed("AsyncDictionary, await set", len(few)):
                for key, value in few.items():
                    await shared.set(key, value)
                await peer.when_written()
            with trial.timed("AsyncDictionary, update", len(entries), WRITTEN):
                shared.update(entries)
                await shared.set("last", 1)
                await peer.when_written()
                await shared.when_complete(TIMEOUT)
            assert len(shared) == len(entries) + 1

    async def use_twisted(reactor: Any, node: Node) -> None:
        shared = node.dictionary("d")
        with trial.timed("NodeDictionary, await set", len(few)):
            for key, value in few.items():
                await shared.set(key, value)
        with trial.timed("NodeDictionary, update", len(entries), WRITTEN):
            shared.update(entries)
            await shared.set("last", 1)
            await shared.when_complete(TIMEOUT)
        assert len(shared) == len(entries) + 1

    asyncio.run(use_asyncio())
    with_node("b", use_twisted)


def measure_async_rival(trial: Trial) -> None:
    import redis.asyncio

    entries, few = generate(trial, ASYNC_KEYS)
    few, port = changed(trial, few), start_redis(trial)

    async def main() -> None:
        async with redis.asyncio.Redis(host=HOST, port=port) as client:
            with trial.timed("AsyncDictionary, await set", len(few)):
                for key, value in few.items():
                    await client.hset("d", key, json.dumps(value))
            with trial.timed("AsyncDictionary, update", len(entries)):
                await client.hset("d", mapping=encoded(entries))

    asyncio.run(main())
    for name in "await set", "update":
        trial.reuse(f"AsyncDictionary, {name}", f"NodeDictionary, {name}")


def measure_opening(trial: Trial) -> None:
    # Keys are overwritten, because small tables are quicker to fill. The log still has every write.
    entries = trial.inputs.entries(trial.scaled(OTHER_WRITES // 10))
    updates = [entries, *(changed(trial, entries) for _ in range(9))]
    writes, peer = len(entries) * len(updates), start_peer(trial, "a")
    others = [peer.dictionary(name) for name in ("readings", "scores", "sessions")]
    for number, update in enumerate(updates):
        others[number % len(others)].update(update)
    peer.when_written()
    for other in others:
        other.when_complete(TIMEOUT)
    with trial.timed("a new dictionary", OPENINGS, beside=writes):
        for number in range(OPENINGS):
            peer.dictionary(f"game-{number}").when_complete(TIMEOUT)
    peer.stop()

    async def time_turns(reactor: Any, node: Node) -> None:
        await task.deferLater(reactor, 0.5)  # lets the work of the start finish
        ticks: list[float] = []
        ticker = task.LoopingCall(lambda: ticks.append(time.monotonic()))
        ticker.start(TICK_SECONDS)
        for number in range(OPENINGS):
            await node.dictionary(f"match-{number}").when_complete(TIMEOUT)
            await task.deferLater(reactor, 10 * TICK_SECONDS)  # so that a tick separates two openings
        ticker.stop()
        longest = max(later - earlier for earlier, later in pairwise(ticks))
        trial.report("Node.dictionary", "longest reactor turn, ms", writes, longest * 1000)

    with_node("a", time_turns)


def measure_opening_rival(trial: Trial) -> None:
    import redis

    client, count = redis.Redis(HOST, start_redis(trial)), trial.scaled(SINGLE_WRITES)
    client.hset("readings", mapping=encoded(trial.inputs.entries(trial.scaled(OTHER_WRITES))))
    with trial.timed("a new dictionary", count):
        for number in range(count):
            client.hset(f"game-{number}", "score", 1)
