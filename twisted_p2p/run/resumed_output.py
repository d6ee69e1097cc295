"""Writes a peer's events to standard output, and continues where the previous run stopped."""

from collections.abc import Callable, Iterator

from twisted_p2p.nodes.codec.messages import as_repeated
from twisted_p2p.nodes.listener_queue import EventBacklog
from twisted_p2p.nodes.node import Node, internals_of
from twisted_p2p.nodes.pubsub.event_feed import LogProgress
lazy from twisted_p2p.nodes.listener_queue import Item, TimedItem
lazy from twisted_p2p.store.delivery_positions import DeliveryPosition

_ATOMIC_WRITE = 4096
"""The bytes that Linux writes to a pipe whole or not at all (PIPE_BUF), so that an exit splits no line."""


class ResumedOutput:
    """Advances a position after each write. Lines whose write may have succeeded come again marked as repeated.

    Args:
        render: returns the text of an item, with one element for each message if the item is a list.
        write: writes whole lines, and returns whether that has succeeded.
    """

    def __init__(
        self, position: DeliveryPosition, render: Callable[[float, Item], list[bytes]], write: Callable[[bytes], bool]
    ) -> None:
        self._position, self._render, self._write = position, render, write
        self._has_failed = False
        """Whether a write has failed. The position then stays before its messages, so that the next run shows them."""

    def write(self, entries: list[TimedItem]) -> bool:
        """Write events, and return whether all of them were written."""
        is_written, block, last = True, b"", 0
        for text, cursor in self._texts(entries):
            if block and len(block) + len(text) > _ATOMIC_WRITE:
                is_written &= self._write_block(block, last)
                block = b""
            block, last = block + text, max(last, cursor)
        return self._write_block(block, last) and is_written

    def _texts(self, entries: list[TimedItem]) -> Iterator[tuple[bytes, int]]:
        """Yield the text of each event, with its cursor or 0."""
        is_repeated = self._position.is_repeated
        for at, item in entries:
            if isinstance(item, list):
                marked = [as_repeated(each) if is_repeated(each.cursor, each.time) else each for each in item]
                yield from zip(self._render(at, marked), (each.cursor for each in item), strict=True)
            else:
                yield b"".join(self._render(at, item)), item.cursor if isinstance(item, LogProgress) else 0

    def _write_block(self, block: bytes, cursor: int) -> bool:
        self._position.mark_until(cursor)
        is_written = self._write(block)
        self._has_failed |= not is_written
        if not self._has_failed:
            self._position.finish_until(cursor)
        return is_written


def resume_output(
    node: Node, backlog: EventBacklog, render: Callable[[float, Item], list[bytes]], write: Callable[[bytes], bool]
) -> ResumedOutput | None:
    """Let the backlog of a listening node continue at its stored position. Return None without a data directory."""
    resumptions = internals_of(node).resumptions
    position = None if resumptions is None else backlog.resume(resumptions)
    return None if position is None else ResumedOutput(position, render, write)
