"""Runs clean-up hooks in forked child processes, which inherit sockets and files that they must not use."""

from __future__ import annotations

import ctypes
import os
import weakref
from collections.abc import Callable
from typing import Any, TypeVar

from twisted_p2p.system import machine

T = TypeVar("T")

ELSEWHERE = (
    "This peer runs in the parent process and cannot be used in a forked child. Start a new peer after the fork."
)
"""The error message for a call in a child process to a peer of its parent."""

_forsaking: weakref.WeakKeyDictionary[Any, Callable[[Any], object]] = weakref.WeakKeyDictionary()
_process = os.getpid()


def in_children(owner: T, forsake: Callable[[T], object]) -> None:
    """Call `hook(owner)` in each forked child process, before any other code runs there.

    The registration ends when the owner is garbage-collected. Only the forking thread survives in the child. Locks that
    other threads held at the fork stay locked forever, so `hook` must replace them.
    """
    _forsaking[owner] = forsake


def is_left_behind(reactor: Any) -> bool:
    """Return whether a reactor stays with the parent process. Call this in the child.

    A daemon forks before its reactor runs, so its reactor continues in the child.
    """
    return getattr(reactor, "running", False) is True


def notice() -> None:
    """Run the hooks if the process id has changed. Some servers fork in C without notifying Python."""
    if os.getpid() != _process:
        _forked()


def keep_for_ever(inherited: object) -> None:
    """Prevent an object from ever being freed, even at interpreter exit.

    Freeing an SQLite connection closes it, and a child must not close a connection of its parent.
    """
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(inherited))


def _forked() -> None:
    global _process  # process-wide state
    _process = os.getpid()
    for owner, forsake in [*_forsaking.items()]:
        forsake(owner)


machine.after_fork(_forked)
