"""Supplies the queue that a peer's callbacks share, or that of the console, from live deliveries or from the log."""

import itertools
from collections import deque
from collections.abc import Callable, Sequence

import attrs

from twisted_p2p.core.actions import Gap
from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.pubsub.backfill import Backfill, BackfillQueue, SharedReader
from twisted_p2p.nodes.pubsub.queue import MAX_GAPS, QueueBarrier


@attrs.frozen
class LogProgress:
    """Tells the listener to store `cursor` as its position, once it has handled the gap before this entry.

    A `Gap` cannot do that itself: the same queue carries the gaps of subscriptions, which must not move this position.
    """

    cursor: int


class EventFeed:
    """Queues each message and each stored gap once, in the order of the log. Subclasses provide the queue.

    Attributes:
        backfill: set by `follow_log`.
    """

    def __init__(self, queue: BackfillQueue) -> None:
        self.queue = queue
        self.backfill: Backfill | None = None
        self._peer = ""
        self._reported: dict[Gap, None] = {}
        """The latest gaps that were queued, which the backfill may find in the log again."""

    def _enqueue_messages(self, messages: list[Message]) -> None:
        """Queue a batch: either this peer's own messages, or those of other peers."""
        raise NotImplementedError

    def _enqueue(self, event: Gap | LogProgress) -> None:
        raise NotImplementedError

    def follow_log(self, reader: SharedReader, cursor: int, own: bool) -> Backfill:
        """Continue after `cursor`, and leave messages in the log while the queue is full. Start the result."""
        self._peer = reader.peer
        self.backfill = Backfill(reader, self.queue, self._put_from_log, cursor, own)
        return self.backfill

    def admits(self, first: int, last: int) -> bool:
        """Return whether to queue the live items from cursor `first` to `last`. Otherwise the log supplies them."""
        return self.backfill is None or self.backfill.admits(first, last)

    def put_messages(self, messages: list[Message]) -> None:
        """Queue a batch that has just been delivered, unless it will follow from the log."""
        if self.admits(messages[0].cursor, messages[-1].cursor):
            self._enqueue_messages(messages)

    def pass_over(self, cursor: int) -> None:
        """Record that no listener wants the live messages up to `cursor`, so that a later one need not read them."""
        self.admits(cursor, cursor)

    def put_gap(self, gap: Gap) -> None:
        """Queue a gap that the node has just reported, unless it will follow in its place in the log."""
        if self.backfill is None or not gap.cursor:
            put_bounded(self._reported, gap, None, MAX_GAPS)
            self._enqueue(gap)
        elif self.admits(gap.cursor, gap.cursor):
            self._put_stored_gap(gap)

    def _put_from_log(self, items: Sequence[Message | Gap]) -> None:
        peer = self._peer
        for is_own, group in itertools.groupby(
            items, lambda each: None if isinstance(each, Gap) else each.origin == peer
        ):
            if is_own is not None:
                self._enqueue_messages([each for each in group if not isinstance(each, Gap)])
                continue
            for gap in group:
                if isinstance(gap, Gap):
                    self._put_stored_gap(gap)

    def _put_stored_gap(self, gap: Gap) -> None:
        if gap not in self._reported:
            put_bounded(self._reported, gap, None, MAX_GAPS)
            self._enqueue(gap)
        self._enqueue(LogProgress(gap.cursor))


class InlineFeed(EventFeed):
    """The feed of a `Node`, which consumes each item at once, or after the item that is being consumed.

    It is its own `BackfillQueue`.
    """

    is_empty, is_nearly_full = True, False

    def __init__(self, consume: Callable[[object], object]) -> None:
        super().__init__(self)
        self._consume = consume
        self._items: deque[object] = deque()
        self.is_consuming = False

    def post(self, item: list[Message] | Gap | LogProgress | QueueBarrier) -> None:
        """Consume an item."""
        self._items.append(item)
        if not self.is_consuming:
            self.is_consuming = True
            try:
                while self._items:
                    self._consume(self._items.popleft())
            finally:
                self.is_consuming = False

    def _enqueue_messages(self, messages: list[Message]) -> None:
        self.post(messages)

    def _enqueue(self, event: Gap | LogProgress) -> None:
        self.post(event)
