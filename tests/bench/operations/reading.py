"""Reading the log: in Python, with `p2p follow`, and as server-sent events."""

import asyncio
import json
import subprocess
from collections.abc import Sequence

from tests.bench.broker import HOST, Broker
from tests.bench.meters import process_seconds
from tests.bench.operations.inputs import Record
from tests.bench.operations.programs import P2P, Daemon, spawn, start_peer
from tests.bench.operations.trial import TIMEOUT, Trial, take
from twisted_p2p import AsyncNetwork

MESSAGES, RIVAL_MESSAGES = 300_000, 100_000
RARE_EVERY = 100
"""One burst in this many has the topic "rare". The rows that read only this topic count all messages that they pass."""


def generate(trial: Trial, count: int) -> tuple[list[tuple[str, Sequence[Record]]], int]:
    """Return bursts with their topics, and the number of rare messages. The last burst is rare, so readers pass all."""
    bursts = trial.inputs.bursts(trial.inputs.records(count))
    topics = ["common" if number % RARE_EVERY else "rare" for number in reversed(range(len(bursts)))]
    pairs = list(zip(topics, bursts, strict=True))
    return pairs, sum(len(burst) for topic, burst in pairs if topic == "rare")


def follow(trial: Trial, count: int, *options: str) -> None:
    operation = " ".join(("p2p follow", *options))
    command = *P2P, "follow", "--data-dir", "a", "--after", "0", "--own", *options
    with trial.timed(operation, count):
        process = spawn(trial, *command, stdout=subprocess.PIPE)
        trial.read_items(process.stdout.read1, count)
    trial.report(operation, "CPU µs of the command", count, process_seconds(process.pid) / count * 1e6)
    process.kill()
    process.wait()


def measure(trial: Trial) -> None:
    count = trial.scaled(MESSAGES)
    bursts, rare = generate(trial, count)
    peer = start_peer(trial, "a")
    for topic, burst in bursts:
        peer.broadcast_all(burst, topic)
    peer.when_written()
    with trial.timed("messages()", count):
        take(peer.messages(after=0, own=True, timeout=TIMEOUT), count)
    with trial.timed("messages(topic)", count):
        take(peer.messages(after=0, own=True, topic="rare", timeout=TIMEOUT), rare)
    with trial.timed("subscribe(after)", count):
        take(peer.subscribe(">", after=0, own=True, timeout=TIMEOUT), count)
    peer.stop()

    async def read() -> None:
        async with AsyncNetwork(HOST, data_dir="a") as peer:
            with trial.timed("async messages()", count):
                messages = peer.messages(after=0, own=True, timeout=TIMEOUT)
                for _ in range(count):
                    await anext(messages)

    asyncio.run(read())
    daemon = Daemon(trial, "a", "--genesis")
    follow(trial, count)
    follow(trial, count, "--json")
    for operation, query, wanted in ("SSE", "", count), ("SSE with a topic", "&topic=rare", rare):
        with trial.timed(operation, count):
            trial.read_items(daemon.request("GET", f"/api/events?after=0&own=1{query}").read1, wanted)
        daemon.web.close()


def measure_rival(trial: Trial) -> None:
    import nats
    from nats.js.api import AckPolicy, ConsumerConfig

    count = trial.scaled(RIVAL_MESSAGES)
    bursts, rare = generate(trial, count)
    broker = trial.stack.enter_context(Broker(jetstream=True, folder="."))

    async def main() -> None:
        connection = await nats.connect(broker.url)
        stream = connection.jetstream()
        await stream.add_stream(name="log", subjects=["common", "rare"])
        for topic, burst in bursts:
            for record in burst[:-1]:
                await connection.publish(topic, json.dumps(record).encode())
            await stream.publish(topic, json.dumps(burst[-1]).encode())  # waits until the burst is stored
        for operation, subject, wanted in ("messages()", "", count), ("messages(topic)", "rare", rare):
            with trial.timed(operation, count):
                config = ConsumerConfig(ack_policy=AckPolicy.NONE)
                reader = await stream.pull_subscribe(subject, stream="log", config=config)
                while wanted:
                    for message in await reader.fetch(min(wanted, 1000), TIMEOUT):
                        json.loads(message.data)
                        wanted -= 1
        await connection.close()

    asyncio.run(main())
    trial.reuse("messages()", "subscribe(after)", "async messages()", "p2p follow", "p2p follow --json", "SSE")
    trial.reuse("messages(topic)", "SSE with a topic")
