"""Finds the newest log messages that match a client's filter, so that its stream can start with them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from twisted_p2p.core.actions import CURSOR_BITS, cursor_behind
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.errors import LogDamaged
from twisted_p2p.nodes.messages import Message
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


async def find_newest(node: Node, read: Callable[[int], MessageReader], count: int, after: int = 0) -> list[int]:
    """Return the cursors of up to `count` of the newest messages, oldest first.

    The log can only be read forwards, so this reads a window of the newest entries, and retries with a window ten times
    as large if it finds too few messages. It yields to the reactor between batches.

    Args:
        read: Returns a filtered reader that starts after a given cursor.
        after: Only messages after this cursor are considered.
    """
    look = INITIAL_WINDOW
    while True:
        log = node.shell.core.log
        first = max(log.first - 1, after >> CURSOR_BITS)
        begin = max(count_back(log, look), first)
        found = deque[int](maxlen=count)
        reader = read(max(after, cursor_behind(begin) if begin else 0))
        while True:
            try:
                items = await reader.next_batch(0)
            except LogDamaged:
                # The next batch begins with a Gap for the damaged part.
                continue
            if not items:
                break
            found.extend(item.cursor for item in items if isinstance(item, Message))
        if len(found) == count or begin == first or look == MAX_WINDOW:
            return [*found]
        look = min(10 * look, MAX_WINDOW)
