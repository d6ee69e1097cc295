"""Inspects this process and its parents, so that errors can name what holds a lock or a port."""

import contextlib
import os
import socket
import stat
from collections.abc import Iterator
from typing import Any

lazy import psutil

PARENT_ADVICE = (
    "Your program's start-up code may have run again. With Flask's debug mode, turn the reloader off "
    '(use_reloader=False). With multiprocessing, start the peer only under `if __name__ == "__main__":`'
)
"""The usual causes and remedies if a parent process holds the port or the data directory."""

_FOLDER = "/dev/fd"
_WILDCARD_HOSTS = ("0.0.0.0", "::")  # noqa: S104  # only compared, never bound


def is_open_twice(descriptor: int) -> bool:
    """Return whether this process also has the file of `descriptor` open through another descriptor."""
    here = os.fstat(descriptor)
    return any(number != descriptor and os.path.samestat(found, here) for number, found in _open_descriptors())


def is_listening(interface: str, port: int) -> bool:
    """Return whether a listening socket of this process conflicts with `interface` and `port`."""
    for number, found in _open_descriptors():
        if stat.S_ISSOCK(found.st_mode):
            with contextlib.suppress(OSError), socket.socket(fileno=os.dup(number)) as sock:
                name = sock.getsockname()
                accepts = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
                if accepts and isinstance(name, tuple) and _conflicts(name, interface, port):
                    return True
    return False


def is_parent(pid: int) -> bool:
    """Return whether a process is an ancestor of this process that runs the same interpreter."""
    return any(parent.pid == pid for parent in _python_parents())


def listening_parent(interface: str, port: int) -> int:
    """Return the pid of such an ancestor whose listening socket conflicts with `interface` and `port`, or else 0."""
    for parent in _python_parents():
        with contextlib.suppress(psutil.Error, OSError):
            for each in parent.net_connections("tcp"):
                if each.status == psutil.CONN_LISTEN and _conflicts(each.laddr, interface, port):
                    return int(parent.pid)
    return 0


def _python_parents() -> Iterator[Any]:
    """Yield the ancestors with this process's executable. A fork server or a launcher may be in between."""
    with contextlib.suppress(psutil.Error, OSError):
        own = psutil.Process()
        for parent in own.parents():
            with contextlib.suppress(psutil.Error):
                if parent.exe() == own.exe():
                    yield parent


def _conflicts(bound: tuple[Any, ...], interface: str, port: int) -> bool:
    host, bound_port = bound[:2]
    return bound_port == port and (host == interface or host in _WILDCARD_HOSTS or interface in _WILDCARD_HOSTS)


def _open_descriptors() -> Iterator[tuple[int, os.stat_result]]:
    """Yield each open descriptor with its `fstat` result."""
    with contextlib.suppress(OSError):
        for name in os.listdir(_FOLDER):
            # The descriptor that listed the folder is already closed.
            with contextlib.suppress(OSError, ValueError):
                yield int(name), os.fstat(int(name))
