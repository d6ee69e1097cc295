"""A bounded queue of log writes, so that a paused terminal or a full pipe cannot block a reactor."""

import atexit
import contextlib
import threading
from collections import deque
from collections.abc import Callable

from twisted_p2p.net.after_fork import check_for_fork, register_fork_hook
from twisted_p2p.system.signal_locks import releasable_lock
from twisted_p2p.system.threads import new_thread

MAX_QUEUED = 10_000
"""Log records that may wait for a blocked output."""
MAX_QUEUED_CHARACTERS = 4 * 1024 * 1024
FLUSH_TIMEOUT = 2.0
"""Seconds that `flush` waits for a blocked output."""

Write = Callable[[], object]


class LogQueue:
    """Performs writes in order, in a thread that exists only while writes are pending.

    When the queue is full, new records are dropped until it is empty again. It is flushed at interpreter exit.

    Args:
        write_notice: called in that thread with a warning about dropped records, at their position in the log.
    """

    def __init__(self, write_notice: Callable[[str], object]) -> None:
        self._write_notice = write_notice
        self._reset()
        register_fork_hook(self, LogQueue._reset)
        atexit.register(self.flush)

    def _reset(self) -> None:
        """Start empty. After a fork, the pending records are the parent's to write."""
        # The lock is reentrant, because signal handlers and finalizers log too.
        self._lock = releasable_lock()
        self._pending: deque[tuple[Write, int]] = deque()
        self._characters = self._dropped = 0
        self._thread: threading.Thread | None = None
        self._is_stalled = False

    def put(self, write: Write, characters: int) -> None:
        """Queue the write of a record of this size, or drop it if the queue is full."""
        check_for_fork()
        with self._lock:
            if self._dropped or len(self._pending) >= MAX_QUEUED or self._characters >= MAX_QUEUED_CHARACTERS:
                self._dropped += 1
                return
            self._pending.append((write, characters))
            self._characters += characters
            if self._thread is not None:
                return
            thread = self._thread = new_thread(self._run, name="p2p log")
        try:
            thread.start()
        except RuntimeError:
            # The system refuses a thread. Blocking is better than losing the log of that situation.
            self._run()

    def flush(self, timeout: float = FLUSH_TIMEOUT) -> None:
        """Wait until the queue is empty. After one timeout, further calls return at once until it has emptied."""
        check_for_fork()
        thread = self._thread
        if thread is None or thread is threading.current_thread() or self._is_stalled:
            return
        with contextlib.suppress(RuntimeError):  # another thread is about to start it
            thread.join(timeout)
            with self._lock:
                self._is_stalled = self._thread is thread

    def _run(self) -> None:
        while (write := self._take()) is not None:
            # A failure of the log cannot be logged, and must not end this thread.
            with contextlib.suppress(BaseException):
                write()

    def _take(self) -> Write | None:
        with self._lock:
            if self._pending:
                write, characters = self._pending.popleft()
                self._characters -= characters
                return write
            if self._dropped:
                text = f"{self._dropped} log records were dropped because the output was blocked."
                self._dropped = 0
                return lambda: self._write_notice(text)
            self._thread, self._is_stalled = None, False
            return None
