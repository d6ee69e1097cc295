"""Runs clean-up hooks in forked child processes, which inherit sockets and files that they must not use."""

import ctypes
import os
import weakref
from collections.abc import Callable
from typing import Any

from twisted_p2p.system import machine
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

FORKED_CHILD_ERROR = (
    "This peer runs in the parent process and cannot be used in a forked child. Start a new peer after the fork."
)
"""The error message for a call in a child process to a peer of its parent."""

_fork_hooks: weakref.WeakKeyDictionary[Any, Callable[[Any], object]] = weakref.WeakKeyDictionary()
_known_pid = os.getpid()


def register_fork_hook[T](owner: T, hook: Callable[[T], object]) -> None:
    """Call `hook(owner)` in each forked child process, before any other code runs there.

    The registration ends when the owner is garbage-collected. Only the forking thread survives in the child. Locks that
    other threads held at the fork stay locked forever, so `hook` must replace them.
    """
    _fork_hooks[owner] = hook


def stays_with_parent(reactor: IPeerReactor) -> bool:
    """Return whether a reactor stays with the parent process. Call this in the child.

    A daemon forks before its reactor runs, so its reactor continues in the child.
    """
    return getattr(reactor, "running", False) is True


def check_for_fork() -> None:
    """Run the hooks if the process id has changed. Some servers fork in C without notifying Python."""
    if os.getpid() != _known_pid:
        _run_fork_hooks()


def leak_object(inherited: object) -> None:
    """Prevent an object from ever being freed, even at interpreter exit.

    Freeing an SQLite connection closes it, and a child must not close a connection of its parent.
    """
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(inherited))


def _run_fork_hooks() -> None:
    global _known_pid  # process-wide state
    _known_pid = os.getpid()
    for owner, hook in [*_fork_hooks.items()]:
        hook(owner)


machine.after_fork(_run_fork_hooks)
