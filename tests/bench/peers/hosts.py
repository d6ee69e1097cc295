"""Runs the rest of a small network in one process, and publishes on command.

    python tests/bench/peers/hosts.py ours PEERS
    python tests/bench/peers/hosts.py tls
    python tests/bench/peers/hosts.py nats PORT        publish through the NATS server at this port

It reports its port and the end of publishing as JSON lines (see `workers.py`). With `ours`, publishing ends when all
peers have the messages.
"""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from twisted.internet.defer import Deferred

from tests.bench.peers.workers import bursts, respond, serve_commands

TEXT = "x" * 100
BURST = 100
"""The number of messages published per turn."""


def ours(peers: int) -> None:
    """Run `peers` peers, and report the port once all have joined."""
    from twisted.internet import reactor
    from twisted.internet.defer import gatherResults

    from twisted_p2p import Node

    clock: Any = reactor
    genesis = Node(clock, genesis=True)
    genesis.startService()
    nodes = [genesis, *(Node(clock, join=[genesis.address]) for _ in range(peers - 1))]
    for node in nodes[1:]:
        node.startService()

    async def talk(count: int) -> None:
        ids = [""]
        async for numbers in bursts(clock, count, BURST, 0):
            ids = await nodes[-1].broadcast_all([TEXT for _ in numbers])
        await nodes[-1].who_has(ids[-1], timeout=None)
        respond(talk=True)

    serve_commands({"talk": lambda command: Deferred.fromCoroutine(talk(command["count"]))}, clock.stop)
    gatherResults([node.when_ready() for node in nodes]).addCallback(lambda _: respond(port=genesis.port))
    clock.run()


def tls() -> None:
    """Run a TLS server that sends lines to every client."""
    from twisted.internet import reactor, ssl
    from twisted.internet.protocol import Factory, Protocol

    clock: Any = reactor
    links = []

    class Link(Protocol):
        def connectionMade(self) -> None:
            links.append(self.transport)
            self.transport.write(b"welcome\n")

    def talk(command: dict[str, Any]) -> None:
        for link in links:
            link.write(b"%b\n" % TEXT.encode() * command["count"])
        respond(talk=True)

    key = ssl.KeyPair.generate(size=2048)
    certificate = key.selfSignedCert(1, CN="bench")
    port = clock.listenSSL(0, Factory.forProtocol(Link), certificate.options(), interface="127.0.0.1")
    serve_commands({"talk": talk}, clock.stop)
    respond(port=port.getHost().port)
    clock.run()


async def nats(port: int) -> None:
    """Run a publishing NATS client."""
    from nats import connect

    client = await connect(f"nats://127.0.0.1:{port}")
    respond(port=port)
    while line := await asyncio.to_thread(sys.stdin.readline):
        for _ in range(0, json.loads(line)["count"], BURST):
            for _ in range(BURST):
                await client.publish("all", TEXT.encode())
            await client.flush()
        respond(talk=True)


if __name__ == "__main__":
    if sys.argv[1] == "nats":
        asyncio.run(nats(int(sys.argv[2])))
    elif sys.argv[1] == "tls":
        tls()
    else:
        ours(int(sys.argv[2]))
