"""Waits for a thread in a way that a signal handler can repeat, and identifies the threads that must not block."""

from __future__ import annotations

import threading
import time

_POLL_INTERVAL = 0.002
thread_state = threading.local()


def is_reactor_thread() -> bool:
    """Return whether the caller is in the thread of any `ReactorThread`, which must not block."""
    return getattr(thread_state, "runs_reactor", False)


def join_thread(thread: threading.Thread, timeout: float) -> bool:
    """Wait at most `timeout` seconds for a thread, and return whether it has ended.

    This polls, because `Thread.join` raises for a thread that another one has created but not yet started.
    """
    end = time.monotonic() + timeout
    while thread in threading.enumerate() and time.monotonic() < end:
        time.sleep(_POLL_INTERVAL)
    return thread not in threading.enumerate()
