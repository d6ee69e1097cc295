"""Provides a portable `select.poll`, also where Python lacks it."""

import os
import select
import stat
import sys
from typing import Protocol


class DescriptorPoller(Protocol):
    """The interface of the object that `select.poll` returns."""

    def register(self, fd: int, eventmask: int, /) -> object:
        """Add a descriptor."""

    def poll(self, timeout: float | None = None, /) -> list[tuple[int, int]]:
        """Wait for up to `timeout` milliseconds, and return the ready descriptors with their events."""


POLLIN, POLLOUT = getattr(select, "POLLIN", 1), getattr(select, "POLLOUT", 4)
POLLHUP, POLLERR = getattr(select, "POLLHUP", 16), getattr(select, "POLLERR", 8)


class SelectPoll:
    """Emulates `select.poll`, which gevent and eventlet remove, and some Python builds for macOS lack."""

    def __init__(self) -> None:
        self._wanted: dict[int, int] = {}

    def register(self, fd: int, eventmask: int, /) -> None:
        """Add a descriptor."""
        # Only pipes and sockets signal a closed other end by being readable. Files and devices are readable anyway.
        if eventmask != POLLHUP or stat.S_IFMT(_mode(fd)) in (stat.S_IFIFO, stat.S_IFSOCK):
            self._wanted[fd] = eventmask

    def poll(self, timeout: float | None = None, /) -> list[tuple[int, int]]:
        """Wait for events, for up to `timeout` milliseconds."""
        writes = [file for file, events in self._wanted.items() if events == POLLOUT]
        # The write end of a pipe becomes "readable" when its reader has closed it.
        reads = [file for file, events in self._wanted.items() if events != POLLOUT]
        found = select.select(reads, writes, [], None if timeout is None else timeout / 1000)
        return [(file, self._wanted[file]) for ready in found for file in ready]


class DeviceSafePoll:
    """Uses `select.poll` until a device is registered, and `select` from then on.

    On macOS `poll` reports POLLNVAL at once for devices such as /dev/null and /dev/tty. `select` supports them, but
    only descriptors below 1,024.
    """

    def __init__(self, native: DescriptorPoller) -> None:
        self._native, self._select = native, SelectPoll()
        self._has_device = False

    def register(self, fd: int, eventmask: int, /) -> None:
        """Add a descriptor."""
        self._has_device |= stat.S_ISCHR(_mode(fd))
        self._native.register(fd, eventmask)
        self._select.register(fd, eventmask)

    def poll(self, timeout: float | None = None, /) -> list[tuple[int, int]]:
        """Wait for events, for up to `timeout` milliseconds."""
        return (self._select if self._has_device else self._native).poll(timeout)


def _mode(fd: int) -> int:
    """Return the `st_mode` of a descriptor, or 0 if it is closed."""
    try:
        return os.fstat(fd).st_mode
    except OSError:
        return 0


def make_poll() -> DescriptorPoller:
    """Create an empty poll object."""
    made: DescriptorPoller = getattr(select, "poll", SelectPoll)()
    return DeviceSafePoll(made) if sys.platform == "darwin" else made
