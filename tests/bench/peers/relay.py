"""The baseline: a minimal relay built on the same libraries, which bounds the achievable performance.

The peers form a static tree, and each forwards every line to all neighbours except its source. The lines of one read
are written together and logged in one transaction. The messages of a turn share a line and a signature, which every
peer verifies. There is no protocol: no membership, failure detection, repair or retransmission, and buffers for slow
peers are unbounded.

Each node of the tree has three children, and its log is an SQLite database. Messages have no id, title or timestamp.
"""

import sqlite3
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twisted_p2p.net.tls import TLSCredentials, TLSFactory
from twisted_p2p.store.identity import Ed25519Signer, Ed25519Verifier

CHILDREN = 3
"""The children per tree node. A real peer has about as many eager links."""
PAUSE = 0.001
"""Seconds until a publisher with congested links retries."""


class Line(msgspec.Struct):
    """A batch of texts from one publisher."""

    origin: str
    seq: int
    sig: str
    texts: msgspec.Raw


_decode = msgspec.json.Decoder(Line).decode
_decode_texts = msgspec.json.Decoder(list[str]).decode
_encode = msgspec.json.Encoder().encode


class Log:
    """Stores lines in one SQLite table, without indexes or retention."""

    def __init__(self, path: Path, synchronous: str) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._database = sqlite3.connect(path, isolation_level=None)
        self._database.execute("PRAGMA journal_mode = WAL")
        self._database.execute(f"PRAGMA synchronous = {synchronous}")
        self._database.execute("CREATE TABLE entries (number INTEGER PRIMARY KEY, line BLOB)")

    def append(self, lines: Sequence[bytes]) -> None:
        """Insert the lines and commit."""
        self._database.execute("BEGIN")
        self._database.executemany("INSERT INTO entries (line) VALUES (?)", [(line,) for line in lines])
        self._database.execute("COMMIT")


class Link(Protocol):
    """A connection between two bare relays."""

    transport: Any

    def __init__(self, relay: BareRelay) -> None:
        self.relay, self.tail, self.paused = relay, b"", False

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.registerProducer(self, True)
        self.relay.linked(self)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.relay.links.pop(self, None)

    def pauseProducing(self) -> None:
        self.paused = True

    def resumeProducing(self) -> None:
        self.paused = False

    def stopProducing(self) -> None:
        """Do nothing; `connectionLost` cleans up."""

    def dataReceived(self, data: bytes) -> None:
        """Pass complete lines to the relay."""
        lines = (self.tail + data).split(b"\n")
        self.tail = lines.pop()
        if lines:
            self.relay.receive(lines, self)


class BareRelay:
    """A peer of the bare relay.

    Args:
        number: The peer's index in the tree.
        on_texts: Called with a publisher and its texts.
        tls, signed: Whether lines are encrypted, and whether they are signed and verified.
        synchronous: SQLite's setting for the log at `path`, or None for no log.
    """

    def __init__(
        self,
        reactor: Any,
        number: int,
        on_texts: Callable[[str, list[str]], object],
        *,
        tls: bool,
        signed: bool,
        synchronous: str | None,
        path: Path,
    ) -> None:
        self.reactor, self.number, self.on_texts, self.signed = reactor, number, on_texts, signed
        self.links: dict[Link, None] = {}
        self.bundles = self.frames = 0
        self.duplicates = 0
        self._signer, self._verifier = Ed25519Signer(), Ed25519Verifier()
        self._credentials = TLSCredentials(self._signer) if tls else None
        self._log = None if synchronous is None else Log(path, synchronous)
        self._seq = 0
        self._wanted = -1
        """The number of links once all peers have joined, or -1 before `join` is called."""
        self._joined: Deferred[None] = Deferred()
        self.port: int = reactor.listenTCP(0, self._factory(False), interface="127.0.0.1").getHost().port

    def _factory(self, dials: bool) -> Any:
        factory: Any = Factory.forProtocol(lambda: Link(self))  # type: ignore[arg-type]  # Twisted only calls it
        factory.noisy = False
        if self._credentials is None:
            return factory
        return TLSFactory(self.reactor, self._credentials, dials, factory, print)

    def join(self, ports: Sequence[int]) -> Deferred[Any]:
        """Connect to the parent, and wait for the children."""
        dials = [ports[(self.number - 1) // CHILDREN]] if self.number else []
        first = CHILDREN * self.number + 1
        self._wanted = len(dials) + len(range(first, min(first + CHILDREN, len(ports))))
        made = [TCP4ClientEndpoint(self.reactor, "127.0.0.1", port).connect(self._factory(True)) for port in dials]
        self._check_joined()
        return gatherResults([*made, self._joined])

    def linked(self, link: Link) -> None:
        """Register a new connection."""
        self.links[link] = None
        self._check_joined()

    def _check_joined(self) -> None:
        if len(self.links) == self._wanted and not self._joined.called:
            self._joined.callback(None)

    def receive(self, lines: list[bytes], source: Link) -> None:
        """Verify, log, forward and deliver the lines."""
        taken: list[tuple[str, list[str]]] = []
        for line in lines:
            frame = _decode(line)
            if self.signed:
                data = b"%b %d %b" % (frame.origin.encode(), frame.seq, bytes(frame.texts))
                if not self._verifier.verify(frame.origin, data, frame.sig):
                    raise ValueError("invalid signature")
            taken.append((frame.origin, _decode_texts(frame.texts)))
        self._forward(lines, source)
        self.bundles += len(lines)
        self.frames += len(lines)
        for origin, texts in taken:
            self.on_texts(origin, texts)

    def _forward(self, lines: list[bytes], source: Link | None) -> None:
        if self._log is not None:
            self._log.append(lines)
        data = b"\n".join([*lines, b""])
        for link in self.links:
            if link is not source:
                link.transport.write(data)

    def broadcast(self, texts: list[str]) -> Deferred[Any]:
        """Publish the texts in one line. The Deferred fires in the next turn, or once the links have drained."""
        raw, origin = _encode(texts), self._signer.peer
        self._seq += 1
        sig = self._signer.sign(b"%b %d %b" % (origin.encode(), self._seq, raw)) if self.signed else ""
        self._forward([_encode(Line(origin, self._seq, sig, msgspec.Raw(raw)))], None)
        return deferLater(self.reactor, 0, self._when_drained)

    def _when_drained(self) -> Deferred[Any] | None:
        if any(link.paused for link in self.links):
            return deferLater(self.reactor, PAUSE, self._when_drained)
        return None
