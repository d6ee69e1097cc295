"""A sender, real archives and mock archives in virtual time."""

import base64
import contextlib
import sqlite3
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, execute
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.archive.test_several import Archive
from tests.nodes.pull.misbehaviours import Dialect
from twisted_p2p import LAN, Gap, History, Node, P2PError
from twisted_p2p.nodes.archive import page_server
from twisted_p2p.nodes.archive.database import ArchiveDatabase, open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer, pack
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork

CONFIG = attrs.evolve(LAN, retention_count=5)
_EMPTY_PAGE = {"size": len(pack([])), "data": base64.b64encode(pack([])).decode()}


def _nothing(request: Any) -> Any:
    count = len(request.get("ranges", ()))
    return {"last": count, "total": count, "held": [], **_EMPTY_PAGE}


def _everything(request: Any) -> Any:
    return _nothing(request) | {"held": [["f" * 64, 1, 1, 2**52]] if request.get("behind") == ["", 0, 0] else []}


def dialect_of(database: ArchiveDatabase) -> Dialect:
    """Return the replies of an archive with this database."""
    server = PageServer(database, execute)

    def honest(request: Any) -> Deferred[Any]:
        return server.answer(Direct(request, "a" * 64, TOPIC, 0.0, True))

    def endless(request: Any) -> Any:
        if "after" not in request:
            epoch = request["behind"][1] + 1 if "behind" in request else 1
            return _nothing(request) | {"held": [["f" * 64, epoch, 1, 2**20]]}
        cursors = {"last": request["after"] + 1, "total": request["after"] + 2}
        return honest({"after": 0}).addCallback(lambda page: page | cursors)

    return Dialect(TOPIC, honest, _nothing, _everything, endless, lambda request: "behind" not in request)


def gaps_of(archive: Archive) -> list[int]:
    """Return the numbers whose bundles are listed in `p2p_gaps`, as often as they are listed."""
    with contextlib.closing(sqlite3.connect(archive.path)) as database:
        found = database.execute("SELECT first, last FROM p2p_gaps ORDER BY first").fetchall()
    return [seq - 1 for first, last in found for seq in range(first, last + 1)]


class Reading:
    """Reads the whole history, and calls the reader again after each error.

    Attributes:
        numbers, lost: the numbers that were delivered, and those that were reported as gaps.
        order: both together, as they came.
    """

    def __init__(self, network: MemoryNetwork, node: Node) -> None:
        self.reader = node.all_messages()
        self.numbers, self.lost, self.order = list[int](), list[int](), list[int]()
        self.errors = list[P2PError]()
        self.done = Deferred.fromCoroutine(self._read(network))

    async def _read(self, network: MemoryNetwork) -> None:
        while True:
            try:
                items = await self.reader.next_batch()
            except P2PError as error:
                self.errors.append(error)
                await pause(network.world, 1)
                continue
            if not items:
                return
            for item in items:
                found = [*range(item.first - 1, item.last)] if isinstance(item, Gap) else [item.message]
                (self.lost if isinstance(item, Gap) else self.numbers).extend(found)
                self.order += found


class ArchiveCase(SynchronousTestCase):
    """One sender broadcasts the numbers from 0, each in its own bundle. The logs keep five of them."""

    def begin(self, seed: int = 0, config: Any = CONFIG, **options: Any) -> None:
        """Start a new network."""
        self.patch(page_server, "PAGE_BYTES", 2_000)
        self.network = MemoryNetwork(seed, config=config, **options)
        self.sender, self.sent = self.network.node(), 0
        self.history = open_sqlite(":memory:", "p2p")
        """All that was sent, for the mock archives."""
        self.addCleanup(self.history.close)
        self._lines = self.sender.lines(0)

    def send(self, count: int, interval: float = 0.05) -> None:
        """Broadcast the next numbers."""
        for _ in range(count):
            self.sender.broadcast(self.sent)
            self.sent += 1
            self.network.advance(interval)
            self.history.add(self.network.result(self._lines.next_batch()))

    def archive_node(self) -> Node:
        """Add a node that claims to be an archive."""
        return self.network.node(about={"roles": "archive"}, history=History())

    def mock(self, reply: Callable[[Any], Any] | None = None) -> Node:
        """Add a mock archive. By default it serves all that was sent."""
        node, handler = self.archive_node(), reply or dialect_of(self.history).honest
        node.directs.set_internal_handler(TOPIC, lambda direct: handler(direct.message))
        self.network.result(node.when_ready())
        self.network.advance(1)
        return node

    def archive(self) -> Archive:
        """Add a real archive."""
        return Archive(self.network, self.archive_node(), self.mktemp(), self.addCleanup)

    def read(self, node: Node | None = None) -> Reading:
        """Read the whole history, by default at a new node."""
        return Reading(self.network, node or self.network.node())

    def wait_for(self, condition: Callable[[], object], seconds: float) -> None:
        """Advance until the condition holds, or fail."""
        for _ in range(int(seconds)):
            if condition():
                break
            self.network.advance(1)
        self.assertTrue(condition(), f"not within {seconds} s")
