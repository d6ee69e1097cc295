"""Blocking and asyncio iterators over a node's message log, which several threads or tasks can share."""

import asyncio
import contextlib
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, cast

from twisted.internet.defer import Deferred

from twisted_p2p.errors import NotRunning
from twisted_p2p.net.after_fork import FORKED_CHILD_ERROR, check_for_fork
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.reader import Item
from twisted_p2p.threaded.node_thread import NodeThread
lazy from twisted_p2p.nodes.archive.history_reader import HistoryProgress, HistoryReader
lazy from twisted_p2p.nodes.reader import MessageReader

Batch = Future["list[Item]"]


class ThreadSafeReader:
    """Wraps a reader that runs in the reactor thread, and hands each of its items to exactly one consumer."""

    def __init__(
        self, node_thread: NodeThread, make: Callable[[Node], MessageReader | HistoryReader[Any]], timeout: float | None
    ) -> None:
        """Start reading.

        Args:
            make: creates the reader, in the reactor thread.
            timeout: seconds without an item after which the iteration ends; None means no limit.
        """
        self.node_thread, self._timeout = node_thread, timeout
        self._reader: Future[Any] = node_thread.call_sync(make)[0]
        self._lock = threading.RLock()
        self._items: deque[Item] = deque()
        self._pending_batch: Batch | None = None
        """The batch that has been requested from the reader, if any."""

    def next(self, waited: Batch | None = None) -> Item | Batch | None:
        """Return the next item, or None at the end.

        If no item is available yet, return a Future instead. Wait until it is done, and pass it to the next call.

        Raises:
            LogError, P2PError: the reader failed. Only one of the waiting consumers gets the error.
        """
        check_for_fork()
        if self.node_thread.thread.is_inherited:
            raise NotRunning(FORKED_CHILD_ERROR)
        with self._lock:
            if self._pending_batch is not None and self._pending_batch.done():
                coming, self._pending_batch = self._pending_batch, None
                self._items.extend(_items_of(coming))
                if not self._items:
                    return None
            elif waited is not None and waited.exception() is None and not waited.result():
                return None
            if self._items:
                return self._items.popleft()
            if self._pending_batch is None:
                self._pending_batch = self._request_batch()
            return self._pending_batch

    def _request_batch(self) -> Batch:
        try:
            return self.node_thread.thread.call(
                lambda: Deferred.fromCoroutine(self._reader.result().next_batch(self._timeout))
            )
        except (NotRunning, SystemExit) as error:
            failed: Batch = Future()
            failed.set_exception(error)
            return failed

    def close(self) -> None:
        """Close the reader, which ends the iteration for all waiting consumers."""
        self._reader.add_done_callback(self._close)

    def _close(self, reader: Future[Any]) -> None:
        if reader.exception() is None:
            with contextlib.suppress(NotRunning, SystemExit):
                self.node_thread.thread.call_sync(reader.result().close)


def _items_of(batch: Batch) -> list[Item]:
    try:
        return batch.result()
    except NotRunning, SystemExit:
        return []  # the peer was stopped


class Messages[ItemT = Item]:
    """An iterator of messages and gaps, returned by `Network.messages`.

    Several threads can share the iterator. Each item then goes to only one of them.
    """

    def __init__(
        self,
        reading: ThreadSafeReader,
        reports: deque[HistoryProgress] | None = None,
        progress: Callable[[HistoryProgress], object] | None = None,
    ) -> None:
        """Create the iterator. Only `Network` should call this.

        Args:
            reports: holds the reader's latest progress report.
            progress: called with that report before the next item is returned.
        """
        self._reading, self._reports, self._progress = reading, reports, progress

    def __iter__(self) -> Messages[ItemT]:
        return self

    def __next__(self) -> ItemT:
        """Block until the next message or gap is available, and return it."""
        self._reading.node_thread.check_thread()
        found = self._reading.next()
        while isinstance(found, Future):
            try:
                found.result()
            except BaseException as error:
                if not found.done() or found.exception() is not error:
                    raise  # a signal handler interrupted the wait
            found = self._reading.next(found)
        if found is None:
            raise StopIteration
        if self._reports and self._progress is not None:
            self._progress(self._reports.pop())
        return cast("ItemT", found)

    def close(self) -> None:
        """Stop reading, which ends any loop over this iterator."""
        self._reading.close()

    def __del__(self) -> None:
        self.close()


class AsyncMessages[ItemT = Item]:
    """An asynchronous iterator of messages and gaps, returned by `AsyncNetwork.messages`.

    Cancelling a wait loses no item. Several tasks can share the iterator. Each item then goes to only one of them.
    """

    def __init__(self, reading: ThreadSafeReader) -> None:
        """Create the iterator. Only `AsyncNetwork` should call this."""
        self._reading = reading

    def __aiter__(self) -> AsyncMessages[ItemT]:
        return self

    async def __anext__(self) -> ItemT:
        """Wait for the next message or gap, and return it."""
        found = self._reading.next()
        while isinstance(found, Future):
            waited = asyncio.wrap_future(found)
            # Retrieve the exception so that asyncio does not log it as unhandled; `next` raises it.
            waited.add_done_callback(lambda done: done.cancelled() or done.exception())
            await asyncio.wait([waited])
            found = self._reading.next(found)
        if found is None:
            raise StopAsyncIteration
        return cast("ItemT", found)

    def close(self) -> None:
        """Stop reading, which ends any loop over this iterator."""
        self._reading.close()

    def __del__(self) -> None:
        self.close()
