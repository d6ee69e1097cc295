"""An indexer and an archive in virtual time, for the tests of `all_messages(after=offsets)`."""

from collections import Counter
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, execute, fail
from twisted.internet.task import LoopingCall, deferLater

from twisted_p2p import Gap, Message, Node, P2PError
from twisted_p2p.core.wire import read_bundle
from twisted_p2p.nodes.archive.damage import DamageLog
from twisted_p2p.nodes.archive.database import DatabaseUnavailable, open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork


class StepBudget:
    """Turns a livelock into an AssertionError, by limiting the steps in every ten seconds of virtual time.

    A step is a reading of the clock, so that a loop is also caught if it never returns to the event loop. The fuzzer
    needs about 1,000 steps in its busiest ten seconds.
    """

    def __init__(self, network: MemoryNetwork, limit: int = 10_000) -> None:
        self._world, self._limit = network.world, limit
        self._steps = Counter[float]()
        self._run_until = network.world.run_until
        network.world.seconds, network.world.run_until = self._read_clock, self._run_checked

    def _check(self, limit: int) -> None:
        if self._steps[self._world.now // 10] > limit:
            raise AssertionError(f"livelock: more than {limit:,} steps within 10 s, at {self._world.now:.3f}")

    def _read_clock(self) -> float:
        self._steps[self._world.now // 10] += 1
        self._check(2 * self._limit)  # A loop that yields is stopped earlier, where nothing catches the error.
        return self._world.now

    def _run_checked(self, condition: Callable[[], object], limit: float) -> bool:
        return self._run_until(lambda: self._check(self._limit) or condition(), limit)


class Indexer:
    """The loop of the archive guide. Its rows and offsets survive the process, like a database.

    Attributes:
        items: the messages and gaps, in the order in which they were applied.
        delay: the seconds that each item takes.
        budget: the number of items after which the process hangs, so that it can be killed inside a batch.
    """

    def __init__(self, network: MemoryNetwork, **options: Any) -> None:
        self._network, self._options = network, options
        self.items, self.errors = list[Message | Gap](), list[P2PError]()
        self.offsets = dict[str, int]()
        self.longest_delay = 0.0
        """The longest time that a message has taken from its sender to here."""
        self.delay, self.budget = 0.0, float("inf")
        self.on_item: Callable[[Any], object] | None = None
        self.done: Any = None

    @property
    def values(self) -> list[Any]:
        """The value of each message, and the seqs and the reason of each gap."""
        return [(each.first, each.last, each.reason) if isinstance(each, Gap) else each.value for each in self.items]

    def start(self, node: Node) -> Indexer:
        """Run the loop on a node, and call the reader again after each error."""
        self.node, self.reader = node, node.all_messages(after=self.offsets, **self._options)
        self.done = Deferred.fromCoroutine(self._run(self._network.clock(node)))
        return self

    async def _run(self, clock: Any) -> None:
        while True:
            try:
                async for item in self.reader:
                    if self.budget <= 0:
                        return
                    self._apply(item)
                    if self.delay:
                        await pause(clock, self.delay)
                return
            except P2PError as error:
                self.errors.append(error)
                await pause(clock, 5)

    def _apply(self, item: Any) -> None:
        self.budget -= 1
        if self.on_item is not None:
            self.on_item(item)
        if isinstance(item, Message):
            self.longest_delay = max(self.longest_delay, self._network.world.now - item.time)
        if isinstance(item, Message | Gap):
            self.items.append(item)
        self.offsets[item.stream] = item.offset


class Feed:
    """Broadcasts the current time `rate` times per second."""

    def __init__(self, network: MemoryNetwork, node: Node, rate: float, topic: str = "tick") -> None:
        self._loop = LoopingCall(lambda: node.broadcast(network.world.now, topic) and None)
        self._loop.clock = network.clock(node)
        self._loop.start(1 / rate)

    def stop(self) -> None:
        self._loop.stop()


class LaggingArchive:
    """A real archive whose writes can be held up while it serves readers. Its database survives a restart."""

    def __init__(self, network: MemoryNetwork, node: Node) -> None:
        self._network = network
        self.database = open_sqlite(":memory:", "p2p")
        self.fault = ""
        """What is wrong with the readers' connection to the database: "refused" or "hanging"."""
        self.delay = 0.0
        """The seconds that each query of a reader takes."""
        self.requests = 0
        self._hanging = list[Deferred[Any]]()
        self._start(node)

    def _start(self, node: Node) -> None:
        self.node, self._held = node, None
        self.writer = ArchiveWriter(node, self.database, self._network.world, self._call, print)
        progress_of = self.writer.progress_of
        server = PageServer(self.database, self._read, lambda: self.writer.is_filling, progress_of=progress_of)
        server.on_suspect = DamageLog(node).check
        node.directs.set_internal_handler(TOPIC, server.answer)
        self.writer.start()

    def _call(self, function: Callable[[], Any]) -> Deferred[Any]:
        if self._held is None:
            return execute(function)
        self._held.append(Deferred().addCallback(lambda _: function()))
        return self._held[-1]

    def _read(self, function: Callable[[], Any]) -> Deferred[Any]:
        self.requests += 1
        if self.fault == "refused":
            return fail(DatabaseUnavailable("connection refused"))
        if self.fault == "hanging":
            self._hanging.append(Deferred().addCallback(lambda _: function()))
            return self._hanging[-1]
        return deferLater(self._network.world, self.delay, function) if self.delay else execute(function)

    def recover(self) -> None:
        """End the `fault`."""
        self.fault, hanging, self._hanging = "", self._hanging, []
        for query in hanging:
            query.callback(None)

    def sql(self, statement: str, *values: object) -> list[Any]:
        with self.database._writing():
            return self.database._execute(statement, *values)

    def lag(self) -> None:
        """Hold up the writer's calls of the database."""
        self._held = []

    def catch_up(self) -> None:
        """Let the writer continue."""
        held, self._held = self._held, None
        for call in held or ():
            if not call.called:
                call.callback(None)

    def kill(self) -> None:
        self.writer.stop()
        self._network.kill(self.node)

    def restart(self) -> None:
        self._start(self._network.restart(self.node))

    def close(self) -> None:
        self.writer.stop()
        self.database.close()

    def positions(self) -> set[tuple[str, int, int]]:
        """Return the origin, epoch and seq of each stored bundle."""
        bundles = map(read_bundle, self.database.page(0, 10**9).lines)
        return {(each.origin, each.epoch, each.seq) for each in bundles}
