"""Finds the newest log messages that match a client's filter, so that its stream can start with them."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.actions import CURSOR_BITS, cursor_after
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.errors import LogDamaged
from twisted_p2p.nodes.messagecodec import Message
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.reader import MessageReader

INITIAL_WINDOW = 1_000
"""The number of log entries in the first search window."""
MAX_WINDOW = 50_000
"""The largest search window. Searching it takes a few seconds, without blocking the reactor."""


def count_back(log: IMessageLog, count: int) -> int:
    """Return the entry number after which the newest `count` entries start, allowing for jumps in the numbering."""
    number = log.last - count
    for before, after in reversed(log.jumps):
        if number < after:
            number -= after - before
    return number


class _CursorBatch(NamedTuple):
    """The cursors of the first and the last message of one batch of a reader, and the number of its messages."""

    first: int
    last: int
    size: int


@attrs.define(eq=False, repr=False)
class Newest:
    """Up to `limit` of the newest messages. Only batches are recorded, because the client chooses the limit."""

    _read: Callable[[int], MessageReader]
    _limit: int
    _batches: deque[_CursorBatch] = attrs.field(factory=deque)
    _size: int = 0

    def __len__(self) -> int:
        return min(self._size, self._limit)

    def add(self, cursors: list[int]) -> None:
        """Record the next batch, and forget those that have only older messages than the wanted ones."""
        self._batches.append(_CursorBatch(cursors[0], cursors[-1], len(cursors)))
        self._size += len(cursors)
        while self._batches and self._size - self._batches[0].size >= self._limit:
            self._size -= self._batches.popleft().size

    async def cursor_before(self, count: int) -> int | None:
        """Return the cursor after which the newest `count` messages begin; None if there are none."""
        skip = self._size - min(count, len(self))
        for batch in self._batches:
            if skip < batch.size:
                return await self._skip(batch, skip) - 1
            skip -= batch.size
        return None

    async def _skip(self, batch: _CursorBatch, count: int) -> int:
        """Return the cursor of the message that follows the first `count` of a batch."""
        found = list[int]()
        if count:
            async for cursors in _read_cursors(self._read(batch.first - 1)):
                found += [cursor for cursor in cursors if cursor <= batch.last]
                if cursors[-1] >= batch.last:
                    break
        # The log may have dropped the oldest messages meanwhile, so they are counted from the end.
        return found[max(0, len(found) - batch.size + count)] if found else batch.first


async def _read_cursors(reader: MessageReader) -> AsyncIterator[list[int]]:
    """Yield the cursors of the messages of each batch that has any, up to the end of the log."""
    while True:
        try:
            items = await reader.next_batch(0)
        except LogDamaged:
            # The next batch begins with a Gap for the damaged part.
            continue
        if not items:
            return
        if cursors := [item.cursor for item in items if isinstance(item, Message)]:
            yield cursors


async def find_newest(node: Node, read: Callable[[int], MessageReader], count: int, after: int = 0) -> Newest:
    """Find the newest messages. There may be fewer than `count`.

    The log can only be read forwards, so this reads a window of the newest entries, and retries with a window ten times
    as large if it finds too few messages. It yields to the reactor between batches.

    Args:
        read: Returns a filtered reader that starts after a given cursor.
        after: Only messages after this cursor are considered.
    """
    window = INITIAL_WINDOW
    while True:
        log = node.shell.core.log
        first = max(log.first - 1, after >> CURSOR_BITS)
        begin = max(count_back(log, window), first)
        found = Newest(read, count)
        async for cursors in _read_cursors(read(max(after, cursor_after(begin) if begin else 0))):
            found.add(cursors)
        if len(found) == count or begin == first or window == MAX_WINDOW:
            return found
        window = min(10 * window, MAX_WINDOW)
