"""Finds the newest messages in the log that a client wants, so that it can begin with them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from twisted_p2p.core.actions import CURSOR_BITS, cursor_behind
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.errors import LogDamaged
from twisted_p2p.nodes.messages import Message
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.reader import MessageReader

LOOK = 1_000
"""How many of the newest entries of the log are read at first."""
LOOK_MAX = 50_000
"""How many of them are searched at most. This takes a few seconds, in which the peer also does all else."""


def count_back(log: IMessageLog, count: int) -> int:
    """Return the number behind which the newest `count` entries begin. Jumps do not count."""
    number = log.last - count
    for before, after in reversed(log.jumps):
        if number < after:
            number -= after - before
    return number


async def find_newest(node: Node, read: Callable[[int], MessageReader], count: int, after: int = 0) -> list[int]:
    """The cursors of the newest messages, the oldest of them first. There may be fewer than `count`.

    A log can only be read forwards. So this reads the newest entries, and if they have too few of the messages, it
    begins again with ten times as many. The reactor does other things in between.

    Args:
        read: returns a reader that begins behind a cursor, and returns only what the client wants.
        after: what is not behind this cursor is not looked at.
    """
    look = LOOK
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
        if len(found) == count or begin == first or look == LOOK_MAX:
            return [*found]
        look = min(10 * look, LOOK_MAX)
