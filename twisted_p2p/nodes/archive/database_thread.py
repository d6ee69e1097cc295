"""Runs blocking database calls sequentially in a worker thread, so that the reactor never blocks."""

import queue
import threading
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_p2p.system.threads import new_thread
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

BlockingCall = Callable[[Callable[[], Any]], Deferred[Any]]
"""Runs a blocking database function, and returns a Deferred of its result or exception."""


class DatabaseWorker:
    """Calls functions in a dedicated thread.

    The thread is never joined: the process must be able to exit even if the database never responds.

    Args:
        close: Closes the database. It is called after `stop`, as soon as no function is running.
    """

    def __init__(self, reactor: IPeerReactor, close: Callable[[], object]) -> None:
        self._reactor, self._close = reactor, close
        self._calls: queue.SimpleQueue[tuple[Callable[[], Any], Deferred[Any]] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._is_stopped = self._is_busy = False
        new_thread(self._work, name="p2p archive").start()

    def call[T](self, function: Callable[[], T]) -> Deferred[T]:
        """Queue a function, and return a Deferred of its result."""
        called: Deferred[T] = Deferred()
        self._calls.put((function, called))
        return called

    def stop(self) -> None:
        """Discard the queued calls, and the result of the running call."""
        with self._lock:
            self._is_stopped = True
            if not self._is_busy:  # the process may exit before the thread wakes
                self._close()
        self._calls.put(None)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            with self._lock:
                if self._is_stopped:
                    return
                self._is_busy = True
            function, called = call
            try:
                result = function()
            except Exception:  # noqa: BLE001  # the Deferred passes it to the caller
                result = Failure()
            # After `stop`, the reactor may be gone. Waking it would write to a file descriptor that may have been
            # reused.
            with self._lock:
                self._is_busy = False
                if self._is_stopped:
                    self._close()
                else:
                    self._reactor.callFromThread(called.callback, result)
