"""Reads everything from the first message on: first from archives, then from the log, each message once."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING

import attrs
import msgspec
from twisted.logger import Logger

from twisted_p2p.core.actions import Bundle, Gap
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.errors import P2PError, PeerAway
from twisted_p2p.nodes.archive.asking import PAUSE, Asker, BadArchive, Signed
from twisted_p2p.nodes.archive.merging import Merger
from twisted_p2p.nodes.archive.pages import FILLING, WRONG, Answer
from twisted_p2p.nodes.archive.ranges import Range
from twisted_p2p.nodes.files.waiting import pause
from twisted_p2p.nodes.messages import Message, decode, visible
from twisted_p2p.nodes.wording import is_same

if TYPE_CHECKING:
    from twisted_p2p.nodes.node import Node
    from twisted_p2p.nodes.reader import Item, MessageReader

__all__ = ["BadArchive", "HistoryProgress", "HistoryReader", "NoArchive"]

LATE = 5.0
"""Seconds that an archive may take to store a message. What was said just before this peer joined comes so late."""
STREAMS_MAX = 1_000_000
"""Streams that an archive may have: the reader keeps a number for each."""
_EVER = 1e12
"""An age in seconds that no message in a log has."""


class HistoryProgress(msgspec.Struct, frozen=True):
    """How much of an archive has been read: `done` of `total` bundles."""

    done: int
    total: int

    def __str__(self) -> str:
        return f"{self.done:,} of {self.total:,} ({self.done / max(1, self.total):.0%})"


class NoArchive(PeerAway):
    __doc__ = "There is no archive in this network that can be reached: p2p archive starts one."


def before_log(node: Node) -> list[Range]:
    """Of each stream that a node knows, the bundles before those that its log has."""
    core = node.shell.core
    begins = core.log.history(0.0, _EVER, None)
    return [
        Range(stream[0], stream[1], 1, begins.get(stream, core.positions.of(stream)) - 1)
        for stream in sorted(core.positions.streams())
    ]


@attrs.define(eq=False, repr=False)
class HistoryReader:
    """Reads messages and gaps from the first message of the network on. `Node.all_messages` returns it.

    It first reads an archive, and gets from the others what that one lacks. It checks the sender's signature of each
    bundle: an archive can leave out messages, but not invent any. These messages have the cursor 0. Then it reads this
    peer's log, whose cursors work with `messages(after=cursor)`.
    """

    log = Logger()  # public API, for subclasses

    _node: Node
    _own: bool
    _topic: str | None
    _progress: Callable[[HistoryProgress], object]
    _as_lines: bool = False
    """Whether each bundle is one message, whose value is its signed line, as of `Node.lines`."""
    _have: dict[Stream, int] = attrs.field(factory=dict, init=False)
    """The last seq of each stream that was given, or told as a gap."""
    _given: int = attrs.field(default=0, init=False)
    """How many bundles archives have brought."""
    _asker: Asker = attrs.field(init=False)
    _merger: Merger = attrs.field(init=False)
    _archive: str = attrs.field(default="", init=False)
    """The archive that is read page by page."""
    _after: dict[str, int] = attrs.field(factory=dict, init=False)
    """The number of the last bundle that was read in each archive."""
    _compared: set[str] = attrs.field(factory=set, init=False)
    """The archives that have nothing beyond what was given, or are being read page by page."""
    _deadline: float = attrs.field(default=math.inf, init=False)
    """Until when the reader waits for messages that the archives have not stored yet."""
    _has_asked_for_rest: bool = attrs.field(default=False, init=False)
    """Whether all archives were asked for the bundles that were still missing then."""
    _parts: AsyncIterator[list[Item]] | None = attrs.field(default=None, init=False)
    """What `_history` gives; None: it has not begun, or has failed."""
    _live: MessageReader | None = attrs.field(default=None, init=False)
    """Reads the log of this peer, once the archives have been read."""
    _items: deque[Item] = attrs.field(factory=deque, init=False)
    _closed: bool = attrs.field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self._asker = Asker(self._node)
        self._merger = Merger(self._asker)

    @property
    def cursor(self) -> int:
        """The cursor of the last item from this peer's log; 0 while an archive is being read."""
        return 0 if self._live is None else self._live.cursor

    @property
    def is_live(self) -> bool:
        """Whether the archive has been read, so that the items now come from this peer's log."""
        return self._live is not None

    def close(self) -> None:
        """Close the reader. Calls that are waiting for it get nothing more."""
        self._closed = self._asker.is_over = True
        if self._live is not None:
            self._live.close()

    def __aiter__(self) -> HistoryReader:
        return self

    async def __anext__(self) -> Item:
        """The next message or gap, as soon as there is one. Raises what `next_batch` raises."""
        if not self._items:
            self._items.extend(await self.next_batch())
        if not self._items:
            raise StopAsyncIteration
        return self._items.popleft()

    async def next_batch(self, timeout: float | None = None) -> list[Item]:
        """Return some messages and gaps. The list is empty once the reader has been closed or has ended.

        Args:
            timeout: once the archive has been read, return an empty list after so many seconds without an item.
        Raises:
            PeerAway: there is no archive.
            P2PError: no archive has answered; the next call tries again.
        """
        while not self._closed:
            if self._live is None:
                items = await self._next_part()
            else:
                found = await self._live.next_batch(timeout)
                if not found:
                    break
                items = [item for each in found for item in self._not_given(each)]
            if items:
                return items
        return []

    # --- archives

    async def _next_part(self) -> list[Item]:
        """What archives have next; after the last of it the log is read."""
        if self._parts is None:
            self._parts = self._history()
        try:
            return await self._parts.__anext__()
        except StopAsyncIteration:
            return []
        except BaseException as error:
            # An iterator that has failed has ended. The next one goes on from where this one was.
            self._parts = None
            if self._closed and isinstance(error, P2PError):
                return []
            raise

    async def _history(self) -> AsyncIterator[list[Item]]:
        """All that archives have, and at the end the gaps: what none of them has."""
        clock = self._node.shell.clock
        if self._node.is_joining:
            await self._node.when_ready()
        while not self._closed:
            bundles, answer = await self._ask_any()
            async for part in self._merger.complete(bundles, self._have, self._archive):
                yield self._take_all(part)
            self._after[self._archive] = answer.last
            if bundles or answer.last < answer.total:
                continue
            self._compared.add(self._archive)
            others = [peer for peer in self._asker.archives() if peer not in self._compared]
            if others:
                async for part in self._beyond(others[0]):
                    yield self._take_all(part)
                continue
            self._deadline = min(self._deadline, clock.seconds() + LATE)
            lacking = self._lacking()
            if lacking and clock.seconds() < self._deadline:
                await pause(clock, PAUSE)
            elif lacking and not self._has_asked_for_rest:
                self._has_asked_for_rest = True
                async for part in self._merger.fetch(lacking, self._archive):
                    yield self._take_all(part)
                    # Meanwhile the log has gone on, and the archive may be behind again.
                    self._deadline = clock.seconds() + LATE
            else:
                # There was no other turn of the event loop since the answer came. So nothing is missed in between: all
                # that arrives from now on is in the log.
                yield self._go_live(lacking)
                return

    def _go_live(self, lacking: Sequence[Range]) -> list[Item]:
        """Read the log from now on; the gaps before it."""
        node = self._node
        self._live = node.lines(0) if self._as_lines else node.messages(after=0, own=self._own, topic=self._topic)
        self._have.update({(origin, epoch): last for origin, epoch, _, last in lacking})
        return [Gap(*each) for each in lacking if self._is_wanted(each.origin)]

    def _lacking(self) -> list[Range]:
        """What was said before our log begins, and has not come from an archive."""
        found = [each._replace(first=self._have.get(each[:2], 0) + 1) for each in before_log(self._node)]
        return [each for each in found if each.size > 0]

    async def _ask_any(self) -> tuple[list[Signed], Answer]:
        """The next page of the archive at hand, or of another one. Raises P2PError where none answers."""
        archives = self._asker.archives()
        if self._archive and self._archive not in self._asker.bad:
            # It may be away just now, to be started again.
            archives = [self._archive, *(peer for peer in archives if peer != self._archive)]
        error: P2PError = NoArchive()
        for archive in archives:
            try:
                bundles, answer = await self._asker.page(archive, self._after.get(archive, 0))
            except P2PError as other:
                # That an archive will have all soon is the best that can be said.
                error = error if str(error) == FILLING else other
                continue
            if len(self._have) > STREAMS_MAX:
                raise self._asker.blame(archive, f"more than {STREAMS_MAX:,} streams")
            self._archive = archive
            self._progress(HistoryProgress(answer.last, max(answer.last, answer.total)))
            return bundles, answer
        raise error

    # --- what one archive lacks

    async def _beyond(self, archive: str) -> AsyncIterator[list[Signed]]:
        """What another archive has, and was not given yet."""
        self._compared.add(archive)
        lacking, size = list[Range](), 0
        try:
            async for held in self._asker.held(archive):
                for each in held:
                    first = max(each.first, self._have.get((each.origin, each.epoch), 0) + 1)
                    if first <= each.last:
                        lacking.append(each._replace(first=first))
                        size += lacking[-1].size
                if size > self._given:
                    # The archives that were read have less than half of all messages. Pages give the others in the
                    # order in which they arrived, and ranges do not.
                    self._archive = archive
                    return
        except P2PError as error:
            if str(error) == WRONG:
                self._archive = archive
            return
        async for part in self._merger.fetch(lacking, archive):
            yield part

    # --- what is given

    def _is_wanted(self, origin: str) -> bool:
        return self._own or origin != self._node.peer

    def _take_all(self, bundles: Sequence[Signed]) -> list[Item]:
        return [item for line, bundle in bundles for item in self._take(line, bundle)]

    def _take(self, line: bytes, bundle: Bundle) -> list[Item]:
        """The messages of a bundle, if they were not given yet, behind the gap before it, if there is one."""
        stream = bundle.origin, bundle.epoch
        last, self._have[stream] = self._have.get(stream, 0), max(self._have.get(stream, 0), bundle.seq)
        if bundle.seq <= last:
            return []
        self._given += 1
        if not self._is_wanted(bundle.origin):
            return []
        items: list[Item] = [Gap(*stream, last + 1, bundle.seq - 1)] if bundle.seq > last + 1 else []
        if self._as_lines:
            return [*items, Message(line, 0.0, *stream, bundle.seq, "", replayed=True)]
        messages = decode(bundle)
        for message in visible(messages) if self._topic is None else messages:
            if self._topic is None or is_same(message.topic, self._topic):
                items.append(msgspec.structs.replace(message, cursor=0))
        return items

    def _not_given(self, item: Item) -> list[Item]:
        """What of an item of the log was not in an archive, too."""
        last = self._have.get((item.origin, item.epoch), 0)
        if isinstance(item, Message):
            return [item] if item.seq > last else []
        return [attrs.evolve(item, first=max(item.first, last + 1))] if item.last > last else []
