"""Measure the cost of opening and holding a connection, with and without TLS.

    python tests/bench/handshakes.py [--count 640] [--rounds 3] [--json]

Clients perform the peer handshake with one peer, 32 at a time, and both ends run in one process. A connection counts
once both ends are authenticated. Memory is the growth of the process while `--count` connections stay open. Rely on the
ratios rather than the absolute figures, which come from one run on one machine.
"""

import argparse
import json
import re
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench.meters import machine

AT_ONCE = 32
KINDS = ("plaintext", "tls")


def resident() -> int:
    """Return the resident memory of this process, in bytes."""
    return int(re.findall(r"VmRSS:\s+(\d+) kB", Path("/proc/self/status").read_text(encoding="utf-8"))[0]) * 1024


def measure(count: int, is_plain: bool) -> dict[str, float]:
    """Open and close `count` connections, and then open as many that stay open."""
    from twisted.internet import reactor
    from twisted.internet.defer import Deferred, gatherResults
    from twisted.internet.endpoints import TCP4ClientEndpoint
    from twisted.internet.interfaces import IHandshakeListener
    from twisted.internet.protocol import Factory, Protocol
    from zope.interface import implementer

    from twisted_p2p.core import wire
    from twisted_p2p.core.directory.reachability_format import LEVEL
    from twisted_p2p.net.service import PeerService
    from twisted_p2p.net.tls import TLSCredentials, TLSFactory
    from twisted_p2p.settings import Settings
    from twisted_p2p.store.identity import Ed25519Signer, Ed25519Verifier

    service = PeerService(reactor, Settings(plaintext=is_plain))
    service.start()
    signer, verifier, nonce = Ed25519Signer(), Ed25519Verifier(), "0" * 32
    data = wire.record_bytes("p2p", signer.peer, 1, "alive", "127.0.0.1", 1, f"p2p={LEVEL}")
    record = wire.Record(signer.peer, 1, "alive", "127.0.0.1", 1, signer.sign(data), f"p2p={LEVEL}")
    hello = wire.encode(wire.Hello(wire.VERSION, "p2p", record, nonce, False)) + b"\n"

    @implementer(IHandshakeListener)
    class Client(Protocol):
        """Sends HELLO, and verifies the peer's identity."""

        transport: Any

        def __init__(self) -> None:
            self.received = b""
            self.made: Deferred[Client] = Deferred()

        def connectionMade(self) -> None:
            if is_plain:
                self.transport.write(hello)

        def handshakeCompleted(self) -> None:
            self.transport.write(hello)

        def dataReceived(self, data: bytes) -> None:
            self.received += data
            lines = self.received.split(b"\n")[:-1]
            if self.made.called or len(lines) < 1 + is_plain:
                return
            theirs: Any = wire.decode(lines[0])
            assert verifier.verify(theirs.record.peer, theirs.record.signed_bytes("p2p"), theirs.record.sig)
            if is_plain:
                proof: Any = wire.decode(lines[1])
                signed = wire.proof_bytes("p2p", theirs.record.peer, signer.peer, nonce, theirs.nonce)
                assert verifier.verify(theirs.record.peer, signed, proof.sig)
                own = wire.proof_bytes("p2p", signer.peer, theirs.record.peer, theirs.nonce, nonce)
                self.transport.write(wire.encode(wire.Proof(signer.sign(own))) + b"\n")
            self.made.callback(self)

    credentials = TLSCredentials(signer)

    async def connect() -> list[Any]:
        plain: Any = Factory.forProtocol(Client)
        factory: Any = plain if is_plain else TLSFactory(reactor, credentials, True, plain, print)
        endpoint = TCP4ClientEndpoint(reactor, *service.address)
        made: Any = await gatherResults([endpoint.connect(factory) for _ in range(AT_ONCE)])
        clients = [getattr(each, "wrappedProtocol", each) for each in made]
        return list(await gatherResults([client.made for client in clients]))

    found: dict[str, float] = {}

    async def run() -> None:
        await connect()
        begun, at = time.process_time(), time.monotonic()
        for _ in range(0, count, AT_ONCE):
            for client in await connect():
                client.transport.abortConnection()
        found["ms"] = (time.process_time() - begun) / count * 1000
        found["a_second"] = count / (time.monotonic() - at)
        before, kept = resident(), []
        for _ in range(0, count, AT_ONCE):
            kept += await connect()
        found["KiB"] = (resident() - before) / len(kept) / 1024

    def stop(_: object) -> None:
        reactor.stop()

    reactor.callWhenRunning(lambda: Deferred.fromCoroutine(run()).addBoth(stop))
    reactor.run()
    return found


def main() -> None:
    """Measure each transport in its own process, and print the medians."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, default=640)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--work", choices=KINDS, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.work:
        print(json.dumps(measure(options.count, options.work == "plaintext")))
        return
    runs: dict[str, list[dict[str, float]]] = {kind: [] for kind in KINDS}
    for _ in range(options.rounds):
        for kind, found in runs.items():
            command = [sys.executable, __file__, "--work", kind, "--count", str(options.count)]
            found.append(json.loads(subprocess.run(command, check=True, capture_output=True, text=True).stdout))
    medians = {kind: {what: median(one[what] for one in found) for what in found[0]} for kind, found in runs.items()}
    if options.json:
        print(json.dumps({"machine": machine(), "medians": medians, "runs": runs}))
        return
    print(f"{'':10}{'ms of CPU':>11}{'per second':>11}{'KiB each':>11}   both ends together ({machine()})")
    for kind, row in medians.items():
        print(f"{kind:10}{row['ms']:11.2f}{row['a_second']:11,.0f}{row['KiB']:11.1f}")


if __name__ == "__main__":
    main()
