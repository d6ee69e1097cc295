"""Runs one NATS client, which accepts the same commands as `peer.py`.

    python tests/bench/peers/natsclient.py SYSTEM NUMBER URL CERTIFICATE

Each client publishes on its own subject and subscribes to those of all clients. With JetStream, all subjects belong to
one stream on disk, which each client reads through an ordered consumer.
"""

import asyncio
import json
import ssl
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import OutboundBufferLimitError

from tests.bench.peers.workers import due_times, respond
from tests.bench.results.ledger import Ledger, binary, text
from tests.bench.systems import System

STREAM, SUBJECTS = "bench", "b.*"


class Participant:
    """Publishes and receives the benchmark's messages through a connected client."""

    def __init__(self, client: Client, number: int, jetstream: bool) -> None:
        self.ledger = Ledger()
        self._client, self._subject = client, SUBJECTS.replace("*", str(number))
        self._jetstream = client.jetstream() if jetstream else None
        self._send: Any = client.publish if self._jetstream is None else self._jetstream.publish_async
        self._received: defaultdict[str, list[str | bytes]] = defaultdict(list)
        self._published = 0

    async def create_stream(self) -> None:
        """Create the stream, if JetStream is in use."""
        if self._jetstream is not None:
            await self._jetstream.add_stream(name=STREAM, subjects=[SUBJECTS], storage="file")

    async def subscribe(self) -> None:
        """Subscribe to all publishers, and wait until the server has processed the subscription."""
        if self._jetstream is None:
            await self._client.subscribe(SUBJECTS, cb=self._on_message)
        else:
            await self._jetstream.subscribe(SUBJECTS, cb=self._on_message, stream=STREAM, ordered_consumer=True)
        await self._client.flush()

    async def _on_message(self, message: Msg) -> None:
        # The other systems pass batches to the ledger. Checking each message separately would add CPU time to NATS.
        if message.subject == self._subject:  # JetStream ignores `no_echo`
            return
        if not self._received:
            asyncio.get_running_loop().call_soon(self._check_received)
        data = message.data
        self._received[message.subject].append(data.decode() if data.endswith(b"---") else data)

    def _check_received(self) -> None:
        for subject, texts in self._received.items():
            self.ledger.take(subject, texts)
        self._received.clear()

    async def publish(
        self, count: int, size: int, burst: int, rate: float, is_binary: bool = False, window: int = 0
    ) -> None:
        """Publish `count` messages in bursts, at `rate` messages per second, or at full speed if it is 0.

        Only the client library applies backpressure: it limits its send buffer and the unacknowledged messages.
        `window` is therefore ignored.
        """
        start = time.monotonic()
        for first in range(0, count, burst):
            await asyncio.sleep(max(0.0, start + first / rate - time.monotonic()) if rate else 0)
            for _ in range(min(burst, count - first)):
                payload = binary(self._published, size) if is_binary else text(self._published, size).encode()
                await self._send(self._subject, payload)
                self._published += 1

    async def offer(self, schedule: dict[str, Any], size: int) -> None:
        """Publish each message of a schedule when it is due, or as soon afterwards as backpressure allows."""
        for due in due_times(**schedule):
            await asyncio.sleep(max(0.0, due - time.monotonic()))
            while True:
                try:
                    await self._send(self._subject, text(self._published, size).encode())
                    break
                except OutboundBufferLimitError:  # the client is reconnecting, and its buffer is full
                    await asyncio.sleep(1)
            self._published += 1


async def log_error(error: Exception) -> None:
    """Log a connection error in one line, because an overloaded server causes many."""
    print(f"NATS client: {error!r}", file=sys.stderr)


async def work(system: System, number: int, url: str, certificate: str) -> None:
    """Connect to the server, and execute commands until stdin closes."""
    context = ssl.create_default_context(cafile=certificate) if system.tls else None
    client = await nats.connect(url, tls=context, no_echo=True, error_cb=log_error)
    participant = Participant(client, number, jetstream=system.synchronous is not None)
    ledger = participant.ledger
    if number == 0:
        await participant.create_stream()
    commands = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    offers = []  # asyncio keeps only weak references to tasks
    respond(port=0)
    async for line in commands:
        command = json.loads(line)
        match command.pop("do"):
            case "join":
                await participant.subscribe()
                respond(join=time.monotonic())
            case "reset":
                ledger.reset(command["timed"])
                respond(reset=True)
            case "publish":
                await participant.publish(**command)
            case "offer":
                offers.append(asyncio.create_task(participant.offer(**command)))
            case "usage":
                counters = {"bundles": ledger.got, "frames": ledger.got, "duplicates": 0}
                respond(
                    usage=True,
                    cpu=time.process_time(),
                    got=ledger.got,
                    wrong=ledger.wrong,
                    last=ledger.last,
                    reconnects=client.stats["reconnects"],
                    **counters,
                )
            case "delays":
                respond(delays=ledger.delays)
    await client.close()


if __name__ == "__main__":
    asyncio.run(work(System(sys.argv[1]), int(sys.argv[2]), sys.argv[3], sys.argv[4]))
