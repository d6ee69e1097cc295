"""A queue with a limit, and a thread that empties it, for listeners that may be slower than the node."""

from __future__ import annotations

import collections
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

import attrs
import msgspec
from twisted.logger import Logger

from twisted_p2p.core.actions import Changed, Fork, Gap
from twisted_p2p.net.boundedlog import RateLimitedLog

if TYPE_CHECKING:
    from twisted_p2p.nodes.direct import Direct
    from twisted_p2p.nodes.messages import Message

QUEUED_MAX = 100_000
"""How many messages may wait for a slow listener: what a busy network sends in a quarter of a minute."""
QUEUED_BYTES = 64 * 1024 * 1024
"""How many bytes of JSON these messages may have."""
_NEWS_MAX = 100_000
"""How many entries that are no messages may wait: several for each peer of a very large network."""


@attrs.frozen
class Place:
    """Marks that all messages up to this cursor have been passed on."""

    cursor: int


@attrs.frozen
class Mark:
    """Marks a place in the queue. Whoever empties the queue calls `reached` when it comes to this place."""

    reached: Callable[[], object]


if TYPE_CHECKING:
    Item = list[Message] | Direct | Gap | Fork | Changed | Place | Mark | str
    TimedItem = tuple[float, Item]


class Backlog:
    """Passes on what happens at a node, to a listener in another thread.

    A node can't wait for its listeners, so it drops messages while the queue is full. Instead, the listener gets
    a Gap for each stream.

    Attributes:
        dropped: how many messages were dropped.
        abandoned: nobody waits for this queue any more, so the listener should return soon.
    """

    log = Logger()

    def __init__(
        self,
        consume: Callable[[list[TimedItem]], object],
        seconds: Callable[[], float],
        name: str,
        batch: int = 64,
        limit: int = QUEUED_MAX,
        limit_bytes: int = QUEUED_BYTES,
    ) -> None:
        """Make the queue; `start` starts its thread.

        Args:
            consume: the listener. It is called in the thread with up to `batch` entries: each is an item, and the time
                at which it was put into the queue.
            seconds: returns the time, in seconds since 1970.
            name: what the thread does, for the log and for debuggers.
            limit: how many messages may wait, with those that the listener is handling.
            limit_bytes: how many bytes of JSON they may have.
        """
        self._consume = consume
        self._seconds = seconds
        self._name = name
        self._batch = batch
        self._limit, self._limit_bytes = limit, limit_bytes
        self._entries: collections.deque[tuple[TimedItem, int, int]] = collections.deque()
        self._held = self._bytes = self._news = 0
        self._lost: dict[tuple[str, int], Gap] = {}
        """What was dropped and is not reported yet, by stream."""
        self._changed = threading.Condition()
        self._closed = False
        self._thread: threading.Thread | None = None
        self._limited_log = RateLimitedLog(self.log)
        self.dropped = 0
        self.abandoned = False

    def start(self) -> None:
        """Start the thread. Raises RuntimeError if the system refuses one.

        Call this only after a daemon has forked: the child has no other threads than the one that has forked.
        """
        # From Python 3.13 on a thread that was made before a fork can't be started after it, either.
        self._thread = threading.Thread(target=self._run, name=f"p2p {self._name}", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:
            self._thread = None
            raise

    def messages(self, messages: list[Message]) -> None:
        """Put messages that have arrived together into the queue, or note that they are lost."""
        size = len(msgspec.json.encode([message.message for message in messages]))
        with self._changed:
            if self._lost or self._is_full():
                self._drop(messages)
            else:
                self._append(messages, len(messages), size)

    def direct(self, direct: Direct) -> bool:
        """Put a message to this peer only into the queue. Returns whether there was room for it."""
        size = len(msgspec.json.encode(direct.message))
        with self._changed:
            if self._lost or self._is_full():
                return False
            self._append(direct, 1, size)
        return True

    @property
    def is_full(self) -> bool:
        """Whether something that is put into the queue now would be dropped."""
        with self._changed:
            return bool(self._lost) or self._is_full() or self._news >= _NEWS_MAX

    def _is_full(self) -> bool:
        return self._held >= self._limit or self._bytes >= self._limit_bytes

    def put(self, item: Gap | Fork | Changed | Place | str) -> None:
        """Put something into the queue that is no message."""
        with self._changed:
            is_full = self._news >= _NEWS_MAX
            if isinstance(item, Gap) and (is_full or (item.origin, item.epoch) in self._lost):
                # The listener gets one gap for this stream, after the messages that wait.
                self._lose(item.origin, item.epoch, item.first, item.last)
            elif is_full:
                self.dropped += 1
            else:
                self._append(item, 0, 0)

    def mark(self, reached: Callable[[], object]) -> None:
        """Put a Mark into the queue. Somebody waits for it, so there is always room."""
        with self._changed:
            self._append(Mark(reached), 0, 0)

    @property
    def is_own_thread(self) -> bool:
        """Whether the caller is the listener itself, in the thread of the queue."""
        return threading.current_thread() is self._thread

    def close(self, timeout: float) -> int:
        """Let the listener handle what waits, for at most `timeout` seconds, and end the thread.

        If the listener itself calls this, it does not wait, and everything that waits is dropped.

        Returns:
            How many messages were dropped.
        """
        with self._changed:
            self._closed = True
            self._changed.notify()
        thread = self._thread
        if thread is not None and threading.current_thread() is not thread:
            thread.join(timeout)
        with self._changed:
            self.abandoned = thread is not None and thread.is_alive()
            left = sum(count for _, count, _ in self._entries)
            self._entries.clear()
            self._lost.clear()
        self.dropped += left
        return left

    def _append(self, item: Item, count: int, size: int) -> None:
        self._entries.append(((self._seconds(), item), count, size))
        self._held += count
        self._bytes += size
        self._news += not count
        self._changed.notify()

    def _drop(self, messages: list[Message]) -> None:
        if not self._lost:
            self._limited_log.critical("The {name} are too slow: messages are being dropped.", name=self._name)
        self.dropped += len(messages)
        for message in messages:
            self._lose(message.origin, message.epoch, message.seq, message.seq)

    def _lose(self, origin: str, epoch: int, first: int, last: int) -> None:
        """Note that the bundles from `first` to `last` of a stream are lost."""
        known = self._lost.get((origin, epoch))
        self._lost[origin, epoch] = Gap(origin, epoch, first if known is None else known.first, last)

    def _run(self) -> None:
        while True:
            taken = self._take()
            if not taken:
                return
            try:
                self._consume([entry for entry, _, _ in taken])
            except BaseException:  # noqa: BLE001  # without this thread nothing would ever be passed on again
                self._limited_log.failure("The {name} have failed", name=self._name)
            with self._changed:
                for _, count, size in taken:
                    self._held -= count
                    self._bytes -= size
                    self._news -= not count

    def _take(self) -> list[tuple[TimedItem, int, int]]:
        """The next entries, as soon as there are any. An empty list: the queue is closed, and nothing waits."""
        with self._changed:
            while not (self._entries or self._lost or self._closed):
                self._changed.wait()
            if not self._entries:
                # Everything that came before the gaps has been passed on.
                for gap in self._lost.values():
                    self._append(gap, 0, 0)
                self._lost.clear()
            return [self._entries.popleft() for _ in range(min(self._batch, len(self._entries)))]
