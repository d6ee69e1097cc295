"""The iterators that `Network.ask_stream` and `AsyncNetwork.ask_stream` return."""

import contextlib
import threading
from collections import deque
from collections.abc import Iterator
from typing import Any

from twisted.internet.defer import Deferred

from twisted_p2p.errors import AskError, P2PError
from twisted_p2p.nodes.replies.client import CONCURRENT_READ, WAIT_CANCELLED, ReplyStream
from twisted_p2p.threaded import asyncio_bridge, blocking_bridge
from twisted_p2p.threaded.node_thread import NodeThread
from twisted_p2p.threaded.reactor_thread import PendingCall


class _ThreadedReplyStream[ValueT = Any]:
    """Moves the items of a `ReplyStream` out of the reactor thread, a page at a time."""

    def __init__(self, node_thread: NodeThread, stream: ReplyStream[ValueT]) -> None:
        """Create the iterator. Applications call `ask_stream` instead."""
        self._node_thread, self._stream = node_thread, stream
        self._items: deque[ValueT] = deque()
        self._waiting = threading.Lock()
        self._error: P2PError | None = None
        self._is_ended = False

    @contextlib.contextmanager
    def _next_batch(self) -> Iterator[PendingCall[list[Any]]]:
        """Request a batch, for which the caller waits in the `with` block."""
        if self._error is not None:
            raise self._error
        if not self._waiting.acquire(blocking=False):
            raise RuntimeError(CONCURRENT_READ)
        try:
            yield self._node_thread.call_async(lambda _: Deferred.fromCoroutine(self._stream.next_batch()))
        except BaseException as error:
            # An interrupted wait may have lost a batch, so the stream must not continue.
            self._error = error if isinstance(error, P2PError) else AskError(WAIT_CANCELLED)
            self._stream.close_soon()
            raise
        finally:
            self._waiting.release()

    def _accept(self, batch: list[Any]) -> None:
        if batch and not self._is_ended:
            self._items.extend(batch)
        else:
            self._is_ended = True

    def close(self) -> None:
        """End the iteration, and make the other peer close its iterator. This method is thread-safe."""
        self._is_ended = True
        self._stream.close_soon()


class BlockingReplyStream[ValueT = Any](_ThreadedReplyStream[ValueT]):
    """An iterator over the items of a streamed reply, and a context manager that closes it."""

    def __iter__(self) -> BlockingReplyStream[ValueT]:
        return self

    def __next__(self) -> ValueT:
        """Block until the next item is available, and return it."""
        if not (self._items or self._is_ended):
            with self._next_batch() as call:
                self._accept(blocking_bridge.outcome(call))
        if self._is_ended:
            raise StopIteration
        return self._items.popleft()

    def __enter__(self) -> BlockingReplyStream[ValueT]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncReplyStream[ValueT = Any](_ThreadedReplyStream[ValueT]):
    """An asynchronous iterator over the items of a streamed reply, and a context manager that closes it."""

    def __aiter__(self) -> AsyncReplyStream[ValueT]:
        return self

    async def __anext__(self) -> ValueT:
        """Wait for the next item, and return it."""
        if not (self._items or self._is_ended):
            with self._next_batch() as call:
                self._accept(await asyncio_bridge.outcome(call))
        if self._is_ended:
            raise StopAsyncIteration
        return self._items.popleft()

    async def __aenter__(self) -> AsyncReplyStream[ValueT]:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
