"""Waits for a thread in a way that a signal handler can repeat, and identifies the threads that must not block."""

from __future__ import annotations

import threading
import time

_POLL_INTERVAL = 0.01
_joins: set[tuple[int, threading.Thread]] = set()
"""The joins in progress: the id of the waiting thread, and the thread for which it waits."""
thread_state = threading.local()


def is_reactor_thread() -> bool:
    """Return whether the caller is in the thread of any `ReactorThread`, which must not block."""
    return getattr(thread_state, "runs_reactor", False)


def join_thread(thread: threading.Thread, timeout: float) -> bool:
    """Wait at most `timeout` seconds for a thread, and return whether it has ended.

    Before Python 3.13, `Thread.join` and `Thread.is_alive` briefly hold a lock once the thread has ended. A signal
    handler that interrupts them and joins the same thread would wait for the whole timeout, so a nested call polls.
    """
    key = (threading.get_ident(), thread)
    if key in _joins:
        end = time.monotonic() + timeout
        while thread in threading.enumerate() and time.monotonic() < end:
            time.sleep(_POLL_INTERVAL)
        return thread not in threading.enumerate()
    try:
        _joins.add(key)
        thread.join(timeout)
        return not thread.is_alive()
    finally:
        _joins.discard(key)
