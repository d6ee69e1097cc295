"""Locks that the main thread shares with a reactor thread, and that a signal handler must not hold while it waits.

A signal handler runs in the main thread, possibly while that holds a lock. If the handler then waits for a reactor
thread that needs the lock, both would wait forever. A long wait therefore releases each `releasable_lock`, and fails if
it holds an `exclusive_lock`. Both are plain RLocks, so that taking them costs nothing extra.
"""

import contextlib
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from twisted_p2p.errors import P2PError

# A WeakKeyDictionary cannot be copied while another thread changes it.
_releasable: dict[weakref.ref[Any], weakref.WeakMethod[Callable[[], object]] | None] = {}
_exclusive: dict[weakref.ref[Any], str] = {}


def releasable_lock(on_regained: Callable[[], object] | None = None) -> threading.RLock:
    """Return a lock whose holder tolerates that other threads take it between any two statements.

    Args:
        on_regained: a method of the lock's owner, called when the interrupted holder has the lock again.
    """
    lock = threading.RLock()
    _releasable[weakref.ref(lock, _releasable.pop)] = None if on_regained is None else weakref.WeakMethod(on_regained)
    return lock


def exclusive_lock(operation: str) -> threading.RLock:
    """Return a lock that is never released early. `operation` names what its holder does, for the error message."""
    lock = threading.RLock()
    _exclusive[weakref.ref(lock, _exclusive.pop)] = operation
    return lock


def _held[T](locks: dict[weakref.ref[Any], T]) -> list[tuple[Any, T]]:
    """Return the locks that the caller holds, with their values, if it could be a signal handler."""
    if threading.current_thread() is not threading.main_thread():
        return []
    # `_is_owned` is what `threading.Condition` requires of an RLock.
    return [(lock, value) for ref, value in locks.copy().items() if (lock := ref()) is not None and lock._is_owned()]


@contextlib.contextmanager
def locks_released() -> Iterator[None]:
    """Release, for the `with` block, each `releasable_lock` that the code interrupted by a signal handler holds."""
    with contextlib.ExitStack() as stack:
        for lock, method in _held(_releasable):
            if method is not None and (on_regained := method()) is not None:
                stack.callback(on_regained)
            while lock._is_owned():
                stack.callback(lock.acquire)
                lock.release()
        yield


def check_exclusive_locks() -> None:
    """Raise P2PError if the code interrupted by a signal handler holds an `exclusive_lock`."""
    for _, operation in _held(_exclusive):
        raise P2PError(
            f"This call cannot wait for the network, because its signal handler interrupted {operation}. It may still "
            "take effect. Set a flag or call sys.exit() in the handler, and make the call afterwards."
        )
