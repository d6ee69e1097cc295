"""Runs one benchmark peer, which reads commands from stdin and writes responses to stdout.

    python tests/bench/peers/peer.py SYSTEM NUMBER FOLDER [TREE]

TREE is the checkout from which to import `twisted_p2p`, if it is not this one.
"""

import importlib
import os
import sys
import time
from collections.abc import Callable, Sequence
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))
if sys.argv[4:]:
    sys.path.insert(0, sys.argv[4])
    importlib.import_module("twisted_p2p")
    del sys.path[0]  # import `tests` from this checkout

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from tests.bench.peers.profiles import uncompressed
from tests.bench.peers.workers import ADDRESS_VARIABLE, RETENTION_VARIABLE, bursts, due_times, respond, serve_commands
from tests.bench.results.ledger import Ledger, binary, text
from tests.bench.systems import FIRST_LATE_PEER, System

if TYPE_CHECKING:
    from tests.bench.peers.relay import BareRelay

_origin = attrgetter("origin")


class NodeAdapter:
    """Adapts a `Node` to the interface of `BareRelay`."""

    def __init__(self, reactor: Any, number: int, on_texts: Callable[[str, list[str]], object], **options: Any) -> None:
        from twisted_p2p import Node

        self.bundles = self.frames = 0
        self._took, self._known, self._wanted = on_texts, 1, 0
        self._complete: Deferred[None] = Deferred()
        self.node = node = Node(reactor, genesis=number == 0, **options)
        self._count(node)
        node.on_messages(self._messages)
        node.on_change(self._changed)
        node.startService()
        self.port, self._is_genesis = node.port, number == 0

    def _count(self, node: Any) -> None:
        """Count the frames and bundles that the shell handles."""
        shell = node.shell
        links = getattr(shell, "connections", shell)  # older commits have no `connections`
        name = "on_lines_received" if hasattr(links, "on_lines_received") else "lines_received"  # its name up to 1.1.0
        received = getattr(links, name)

        def lines_received(link: Any, lines: list[bytes]) -> None:
            self.frames += len(lines)
            received(link, lines)

        def on_action(action: Any) -> None:
            self.bundles += len(getattr(action, "bundles", ()))

        setattr(links, name, lines_received)
        shell.listeners.append(on_action)

    @property
    def duplicates(self) -> int:
        """The number of duplicate bundles received."""
        return int(self.node.shell.core.turn.counts["duplicate"])

    @property
    def has_evicted(self) -> bool:
        """Whether the log has dropped its oldest entry."""
        log = self.node.shell.core.log
        return bool(log.first - 1 > sum(after - before for before, after in log.jumps if after < log.first))

    def _messages(self, messages: list[Any]) -> None:
        for origin, each in groupby(messages, _origin):
            self._took(origin, [message.message for message in each])

    def _changed(self, changed: Any) -> None:
        self._known += {"JOINED": 1, "LEFT": -1, "FAILED": -1, "FORGOTTEN": -1}.get(changed.kind.name, 0)
        self._check_known()

    def _check_known(self) -> None:
        if self._known == self._wanted and not self._complete.called:
            self._complete.callback(None)

    def join(self, ports: Sequence[int], genesis: str) -> Deferred[None]:
        """Join through the genesis peer's address. The Deferred fires when all peers are known."""
        self._wanted = len(ports)
        if not self._is_genesis:
            self.node.join_network(genesis, ports[0])
        self._check_known()
        return self._complete

    def broadcast(self, texts: list[str]) -> Deferred[Any]:
        """Publish the texts in one turn. The Deferred fires when the network has accepted them."""
        return self.node.broadcast_all(texts)


def make(
    reactor: Any, system: System, number: int, folder: Path, on_texts: Callable[..., object]
) -> NodeAdapter | BareRelay:
    """Create a peer of the given system."""
    sync = system.synchronous
    if system.kind == "bare":
        # Imported here because the relay uses internal names, which an older TREE may lack.
        from tests.bench.peers.relay import BareRelay

        path = folder / f"{number}.sqlite"
        return BareRelay(reactor, number, on_texts, tls=system.tls, signed=system.signed, synchronous=sync, path=path)
    options: dict[str, Any] = {"plaintext": not system.tls}
    if ADDRESS_VARIABLE in os.environ:
        from twisted_p2p.core.ip_ranges import is_public

        options.update(interface=os.environ[ADDRESS_VARIABLE], config=uncompressed())
        options |= {"open": True} if is_public(options["interface"]) else {}
    if RETENTION_VARIABLE in os.environ:
        from twisted_p2p import LAN

        options["config"] = attrs.evolve(
            options.get("config", LAN), retention_bytes=int(os.environ[RETENTION_VARIABLE])
        )
    if sync is not None:
        options.update(data_dir=folder / f"{number}", synchronous=sync)
    if number >= FIRST_LATE_PEER:
        from twisted_p2p import History

        options["history"] = History()
    return NodeAdapter(reactor, number, on_texts, **options)


def work(system: System, number: int, folder: Path) -> None:
    """Run the peer, and execute commands until stdin closes."""
    from twisted.internet import reactor

    clock: Any = reactor
    ledger = Ledger()
    peer = make(clock, system, number, folder, ledger.take)
    published = 0

    async def publish(command: dict[str, Any]) -> None:
        nonlocal published
        size, plan = command["size"], (command[name] for name in ("count", "burst", "rate"))
        payload, window = binary if command.get("is_binary") else text, command.get("window", 1)
        async for numbers in bursts(clock, *plan):
            texts = [payload(published + each, size) for each in range(len(numbers))]
            published += len(texts)
            accepted = peer.broadcast(texts)
            if (numbers.start // command["burst"] + 1) % window == 0:
                await accepted

    async def offer(command: dict[str, Any]) -> None:
        nonlocal published
        for due in due_times(**command["schedule"]):
            await deferLater(clock, max(0.0, due - time.monotonic()), lambda: None)
            published += 1
            await peer.broadcast([text(published - 1, command["size"])])

    def report_usage(command: dict[str, Any]) -> None:
        respond(
            usage=True,
            cpu=time.process_time(),
            bundles=peer.bundles,
            frames=peer.frames,
            duplicates=peer.duplicates,
            got=ledger.got,
            wrong=ledger.wrong,
            last=ledger.last,
        )

    def join(command: dict[str, Any]) -> None:
        ports = command["ports"]
        joined = (
            peer.join(ports, command.get("genesis", "127.0.0.1")) if isinstance(peer, NodeAdapter) else peer.join(ports)
        )
        joined.addCallback(lambda _: respond(join=time.monotonic()))

    def reset(command: dict[str, Any]) -> None:
        ledger.reset(command["timed"])
        respond(reset=True)

    handlers: dict[str, Callable[[dict[str, Any]], object]] = {
        "join": join,
        "reset": reset,
        "publish": lambda command: Deferred.fromCoroutine(publish(command)),
        "offer": lambda command: Deferred.fromCoroutine(offer(command)),
        "usage": report_usage,
        "has_evicted": lambda command: respond(has_evicted=isinstance(peer, NodeAdapter) and peer.has_evicted),
        "delays": lambda command: respond(delays=ledger.delays),
    }
    serve_commands(handlers, clock.stop)
    respond(port=peer.port)
    clock.run()


if __name__ == "__main__":
    work(System(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3]))
