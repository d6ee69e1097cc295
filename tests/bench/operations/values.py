"""Kinds of values, groups, direct messages, streamed replies and encryption, between two peers in one process."""

import asyncio
import dataclasses
import json
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import numpy

from tests.bench.broker import HOST, Broker
from tests.bench.operations.inputs import Record, batches
from tests.bench.operations.programs import start_peer
from tests.bench.operations.trial import TIMEOUT, Trial, take
from twisted_p2p import AsyncNetwork

RECORDS, DIRECT_MESSAGES, BLOBS, FLOAT_LISTS = 50_000, 10_000, 500, 100


@dataclasses.dataclass
class Array:
    dtype: str
    shape: list[int]
    data: bytes


@dataclasses.dataclass
class Reading:
    sensor: str
    number: int
    value: float
    tags: list[str]


class Values:
    """The inputs of this area."""

    def __init__(self, trial: Trial) -> None:
        random, text = trial.inputs.random, trial.inputs.text
        generator = numpy.random.default_rng(random.getrandbits(32))
        self.blobs = [random.randbytes(65_536) for _ in range(trial.scaled(BLOBS))]
        self.arrays = [generator.random(16_000) for _ in self.blobs]
        self.floats = [generator.random(5000).tolist() for _ in range(trial.scaled(FLOAT_LISTS))]
        self.plaintexts = {"encrypt 100 B": [blob[:100] for blob in self.blobs], "encrypt 64 KiB": self.blobs}
        count = trial.scaled(RECORDS)
        self.readings = [Reading(text(2), number, random.gauss(0, 100), text(2).split()) for number in range(count)]
        self.records = trial.inputs.records(count)


def transfer(trial: Trial, operation: str, peers: Sequence[Any], values: Sequence[Any], kind: Any = None) -> None:
    sender, receiver = peers
    limits = {"max_messages": len(values), "max_bytes": 1 << 32, "timeout": TIMEOUT}
    with receiver.subscribe("t", type=kind, **limits) as messages, trial.timed(operation, len(values)):
        sender.broadcast_all(values, "t")
        take(messages, len(values))


async def stream_with_asyncio(trial: Trial, records: list[Record]) -> None:
    async def reply(request: object) -> AsyncIterator[Record]:
        for record in records:
            yield record

    async with AsyncNetwork(HOST) as server, AsyncNetwork(HOST) as client:
        server.on_direct(reply, topic="records")
        await client.join_network(*server.address)
        with trial.timed("async stream of records", len(records)):
            assert len([1 async for _ in client.ask_stream(server.id, None, "records")]) == len(records)


def measure(trial: Trial) -> None:
    values, sender = Values(trial), start_peer(trial)
    receiver = start_peer(trial, join=sender.port)
    peers = sender, receiver
    transfer(trial, "records", peers, values.records)
    transfer(trial, "dataclasses", peers, values.readings, Reading)
    transfer(trial, "64 KiB of bytes", peers, values.blobs)
    arrays = [Array(array.dtype.str, list(array.shape), array.tobytes()) for array in values.arrays]
    transfer(trial, "128 kB of NumPy", peers, arrays, Array)
    transfer(trial, "5,000 floats", peers, values.floats)
    groups = [peer.group("g") for peer in peers]
    for group in groups:
        group.join_network()
    transfer(trial, "records in a group", groups, values.records)
    direct, handled = values.records[: trial.scaled(DIRECT_MESSAGES)], list[None]()
    receiver.on_direct(lambda request: handled.append(None), topic="direct")
    with trial.timed("send(wait=False)", len(direct)):
        for record in direct:
            sender.send(receiver.id, record, "direct", wait=False)
        trial.wait_until(lambda: len(handled) == len(direct), "the direct messages")
    streams = {"stream of records": values.records, "stream of 64 KiB": values.blobs}
    sender.on_direct(lambda request: (item for item in streams[request.value]), topic="stream")
    for operation, items in streams.items():
        with trial.timed(operation, len(items)):
            assert sum(1 for _ in receiver.ask_stream(sender.id, operation, "stream")) == len(items)
    for operation, plaintexts in values.plaintexts.items():
        with trial.timed(operation, len(plaintexts)):
            for plaintext in plaintexts:
                receiver.decrypt(sender.id, sender.encrypt(receiver.id, plaintext))
    receiver.stop()
    sender.stop()
    asyncio.run(stream_with_asyncio(trial, values.records))


def measure_rival(trial: Trial) -> None:
    import nats
    from nacl.public import Box, PrivateKey

    values, broker = Values(trial), trial.stack.enter_context(Broker(folder="."))
    as_json = (lambda value: json.dumps(value).encode()), json.loads
    rows: list[tuple[str, Sequence[Any], Callable[[Any], bytes], Callable[[bytes], Any]]] = [
        ("records", values.records, *as_json),
        ("64 KiB of bytes", values.blobs, bytes, bytes),
        ("128 kB of NumPy", values.arrays, numpy.ndarray.tobytes, numpy.frombuffer),
        ("5,000 floats", values.floats, *as_json),
    ]

    async def main() -> None:
        sender, receiver = await nats.connect(broker.url), await nats.connect(broker.url)
        subscription = await receiver.subscribe("t")
        await receiver.flush()
        for operation, items, encode, decode in rows:
            with trial.timed(operation, len(items)):
                for batch in batches(items, 100):
                    for item in batch:
                        await sender.publish("t", encode(item))
                    for _ in batch:
                        decode((await subscription.next_msg(TIMEOUT)).data)
        await sender.close()
        await receiver.close()

    asyncio.run(main())
    trial.reuse("records", "dataclasses", "records in a group", "send(wait=False)")
    trial.reuse("records", "stream of records", "async stream of records")
    trial.reuse("64 KiB of bytes", "stream of 64 KiB")
    alice, bob = PrivateKey.generate(), PrivateKey.generate()
    for operation, plaintexts in values.plaintexts.items():
        with trial.timed(operation, len(plaintexts)):
            for plaintext in plaintexts:
                Box(bob, alice.public_key).decrypt(Box(alice, bob.public_key).encrypt(plaintext))
