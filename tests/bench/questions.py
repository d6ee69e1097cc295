"""A question to a neighbour, beside a PING to it and beside NATS' request and reply, in one run.

    python tests/bench/questions.py [--rounds 5] [--count 2000] [--size 100] [--write docs/reference/performance.md:questions]

Each of them is asked by one process and answered by another, one question after the other; in each round all take their
turn. `ping` is the round trip of a sign of life on the same link, and `echo` that of a line over a bare encrypted
connection: no less can be done. NATS needs `nats-server` (Debian has it) and `pip install nats-py`; without them it is
left out, which is said.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.protocol import Factory, Protocol

from tests.bench.meters import machine
from tests.bench.report import write
from tests.bench.workers import Worker, obey, say

WARM = 200
"""Questions before anything is measured."""
PINGS = 1500
"""The most that are measured: a peer that sends more than 2,000 at once loses its link."""
PATIENCE = 10.0
"""Seconds for an answer: what hangs must fail."""
Ask = Callable[[str], Any]


async def measure(ask: Ask, count: int, size: int) -> list[float]:
    """Seconds that each question took, in increasing order; each answer is the question."""
    text, taken = "x" * size, []
    for number in range(WARM + count):
        began = time.perf_counter()
        answer = await ask(text)
        if number >= WARM:
            taken.append(time.perf_counter() - began)
        assert answer == text, answer
    return sorted(taken)


# --- the bare round trip


class Echo(Protocol):
    """Sends lines, and gets them back; at the other end it gives them back."""

    transport: Any

    def __init__(self, answers: bool) -> None:
        self.answers, self.tail, self.waiting = answers, b"", Deferred[str]()

    def connectionMade(self) -> None:
        """As our links do."""
        self.transport.setTcpNoDelay(True)

    def dataReceived(self, data: bytes) -> None:
        """Only whole lines."""
        self.tail += data
        if self.tail.endswith(b"\n"):
            line, self.tail = self.tail, b""
            if self.answers:
                self.transport.write(line)
            else:
                self.waiting.callback(line[:-1].decode())

    def ask(self, text: str) -> Deferred[str]:
        """Send it; fires with what comes back."""
        self.waiting = Deferred()
        self.transport.write(text.encode() + b"\n")
        return self.waiting


def _factory(reactor: Any, protocol: Protocol, dials: bool) -> Any:
    from twisted_p2p.net.tls import Credentials, TLSFactory
    from twisted_p2p.store.identity import Ed25519Signer

    factory: Any = Factory.forProtocol(lambda: protocol)  # type: ignore[arg-type]  # Twisted calls it, no more
    factory.noisy = False
    return TLSFactory(reactor, Credentials(Ed25519Signer()), dials, factory, print)


def echo(reactor: Any, folder: Path, port: int) -> tuple[int, Callable[[], Any]]:
    """One end: it listens, or asks whoever does."""
    if not port:
        listening = reactor.listenTCP(0, _factory(reactor, Echo(True), False), interface="127.0.0.1")
        return listening.getHost().port, lambda: None

    async def connected() -> Ask:
        asker = Echo(False)
        await TCP4ClientEndpoint(reactor, "127.0.0.1", port).connect(_factory(reactor, asker, True))
        return asker.ask

    return 0, connected


# --- ours


def ours(reactor: Any, folder: Path, port: int, is_ping: bool = False) -> tuple[int, Callable[[], Any]]:
    """One peer with the default settings: it answers, or asks whoever does."""
    from twisted_p2p import Node

    node = Node(reactor, genesis=not port, data_dir=folder / f"peer{port}")
    node.on_direct(lambda question: question.message)
    node.startService()

    async def connected() -> Ask:
        await node.join_network("127.0.0.1", port)
        if is_ping:
            return lambda text: ping(node, text)
        other = next(entry["peer"] for entry in node.nodes_in_network if entry["peer"] != node.peer)
        return lambda text: node.ask(other, text)

    return node.port, connected


def ping(node: Any, text: str) -> Deferred[str]:
    """Fires with the text once a PING to its only neighbour is answered."""
    answered = Deferred[str]()

    def call(core: Any, now: float) -> Any:
        [link] = core.overlay.active.values()
        core._begin(now)
        core.links.pings.ask(link, lambda: node.shell.clock.callLater(0, answered.callback, text))
        return core._end(None)

    node.shell.run(call)
    return answered.addTimeout(PATIENCE, node.shell.clock)


# --- NATS


async def nats(url: str, count: int, size: int) -> list[float]:
    """The same through a broker: two clients, of which one answers in a process of its own."""
    import nats as library

    client = await library.connect(url)

    async def ask(text: str) -> str:
        return (await client.request("questions", text.encode(), timeout=10)).data.decode()

    try:
        return await measure(ask, count, size)
    finally:
        await client.close()


async def nats_answers(url: str) -> None:
    """Answer until standard input ends."""
    import nats as library

    client = await library.connect(url)

    async def answer(message: Any) -> None:
        await message.respond(message.data)

    await client.subscribe("questions", cb=answer)
    await client.flush()
    say(port=0)
    await asyncio.to_thread(sys.stdin.read)
    await client.close()


def ask_nats(count: int, size: int) -> list[float]:
    """Start a broker for it alone."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    url = f"nats://127.0.0.1:{port}"
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(["nats-server", "-a", "127.0.0.1", "-p", str(port)], **quiet) as broker:  # type: ignore[call-overload]
        try:
            end = time.monotonic() + 10
            while time.monotonic() < end:
                with socket.socket() as probe:
                    if not probe.connect_ex(("127.0.0.1", port)):
                        break
                time.sleep(0.05)
            answerer = Worker(__file__, "--work", "nats", url)
            answerer.hear("port")
            try:
                return asyncio.run(nats(url, count, size))
            finally:
                answerer.end()
        finally:
            broker.terminate()


# --- the run


ENDS: dict[str, Callable[[Any, Path, int], tuple[int, Callable[[], Any]]]] = {
    "echo": echo,
    "ping": partial(ours, is_ping=True),
    "ours": ours,
}


def work(system: str, folder: Path, port: int) -> None:
    """One of the two processes: with a port it asks."""
    from twisted.internet import reactor

    clock: Any = reactor
    own, connected = ENDS[system](clock, folder, port)

    async def taken(command: dict[str, Any]) -> None:
        say(taken=await measure(await connected(), command["count"], command["size"]))

    obey({"taken": lambda command: Deferred.fromCoroutine(taken(command)).addErrback(_end)}, clock.stop)
    say(port=own)
    clock.run()


def _end(failure: Any) -> None:
    failure.printTraceback(sys.stderr)
    raise SystemExit(1)


def play(system: str, count: int, size: int) -> list[float]:
    """Seconds of each question, asked by one process of another."""
    with tempfile.TemporaryDirectory() as folder:
        answerer = Worker(__file__, "--work", system, folder, 0)
        asker = Worker(__file__, "--work", system, folder, answerer.hear("port")["port"])
        try:
            taken: list[float] = asker.ask(do="taken", count=count, size=size)["taken"]
        finally:
            asker.end()
            answerer.end()
    return taken


def table(found: dict[str, list[list[float]]]) -> str:
    """Medians of the rounds."""
    trip = median(taken[len(taken) // 2] for taken in found["ping"])
    lines = ["| | p50 ms | p99 ms | p50, of the ping |", "|---|---|---|---|"]
    for name, rounds in found.items():
        half, most = (median(taken[int(len(taken) * part)] for taken in rounds) for part in (0.5, 0.99))
        lines.append(f"| {name} | {half * 1000:.2f} | {most * 1000:.2f} | {half / trip:.1f} |")
    return "\n".join(lines) + "\n"


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure, and print or write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--count", type=int, default=2000, help="questions in a round")
    parser.add_argument("--size", type=int, default=100, help="characters of a question")
    parser.add_argument("--write", metavar="FILE:MARK", help="put the table between these marks of a document")
    options = parser.parse_args(arguments)
    plays: dict[str, Callable[[int, int], list[float]]] = {system: partial(play, system) for system in ENDS}
    plays["ping"] = lambda count, size: play("ping", min(count, PINGS), size)
    if shutil.which("nats-server") and find_spec("nats"):
        plays["NATS"] = ask_nats
    else:
        print("NATS is left out: there is no nats-server, or no nats-py.", file=sys.stderr)
    found: dict[str, list[list[float]]] = {name: [] for name in plays}
    for _ in range(options.rounds):
        for name, one in plays.items():
            found[name].append(one(options.count, options.size))
    text = f"{table(found)}\n{options.size} characters, {options.rounds} rounds of {options.count}, {machine()}."
    print(text)
    if options.write:
        write(options.write, text)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--work"]:
        if sys.argv[2] == "nats":
            asyncio.run(nats_answers(sys.argv[3]))
        else:
            work(sys.argv[2], Path(sys.argv[3]), int(sys.argv[4]))
    else:
        main()
