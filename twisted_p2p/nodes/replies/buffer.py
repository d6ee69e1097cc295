"""The bounded buffer between the iterator of a streamed reply and the requests that pull its pages."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec
from twisted.python.failure import Failure

from twisted_p2p.errors import AskError, MessageTooBig
from twisted_p2p.nodes.messagecodec import GROUP_OVERHEAD
from twisted_p2p.nodes.replies.wire import ReplyPage

FIRST_PAGE_ITEMS, MAX_PAGE_ITEMS = 16, 8_192


class ReplyBuffer:
    """Holds about one page of encoded items. A producer in any thread fills it, and the reactor thread empties it.

    Args:
        encode: converts an item to JSON. Raises NotJSON, MessageTooBig.
        message_max: the size limit of a response.
        notify: called in the producer's thread when `take` has returned None and would now return a page or raise.

    Attributes:
        max_items: the number of items that fills a page.
        finished: set once the iterator has ended or failed, and no longer runs.
    """

    def __init__(self, encode: Callable[[Any], bytes], message_max: int, notify: Callable[[], object]) -> None:
        self.max_items = FIRST_PAGE_ITEMS
        self._encode, self._max_bytes, self._notify = encode, message_max - GROUP_OVERHEAD, notify
        self._lock = threading.Lock()
        self._items: deque[bytes] = deque()
        self._bytes = 0
        self.finished = threading.Event()
        self._is_awaited = False
        self._failure: Failure | None = None

    @property
    def is_full(self) -> bool:
        """Whether the producer must wait."""
        return len(self._items) >= self.max_items or self._bytes >= self._max_bytes

    def put(self, item: Any) -> None:
        """Append an item. Raises NotJSON, or AskError if it is too big."""
        try:
            encoded = self._encode(item)
        except MessageTooBig as error:
            raise AskError(
                f"An item of the streamed reply is {error.size} bytes as JSON; the limit is {error.limit}. "
                "The handler must yield smaller items."
            ) from None
        with self._lock:
            self._items.append(encoded)
            self._bytes += len(encoded) + 1
            is_awaited, self._is_awaited = self._is_awaited, False
        if is_awaited:
            self._notify()

    def finish(self, failure: Failure | None = None) -> None:
        """Record that the iterator has ended, or has failed. Only the first call counts."""
        with self._lock:
            if not self.finished.is_set():
                self._failure = failure
                self.finished.set()
            is_awaited, self._is_awaited = self._is_awaited, False
        if is_awaited:
            self._notify()

    def take(self) -> ReplyPage | Failure | None:
        """Return the next page; or the iterator's failure, after all its items; or None if there is nothing yet."""
        with self._lock:
            items, size = list[msgspec.Raw](), 0
            while self._items and (not items or size + len(self._items[0]) <= self._max_bytes):
                items.append(msgspec.Raw(self._items.popleft()))
                size += len(items[-1]) + 1
            self._bytes -= size
            is_done = self.finished.is_set() and self._failure is None and not self._items
            if items or is_done:
                return ReplyPage(items, is_done)
            self._is_awaited = not self.finished.is_set()
            return self._failure
