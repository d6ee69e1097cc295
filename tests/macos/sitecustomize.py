"""Emulates macOS on Linux: `PYTHONPATH=tests/macos:. python -m twisted_p2p run`.

It sets `sys.platform`, removes the features that macOS lacks, and implements `kqueue` and the system calls that we use
on top of their Linux counterparts. This runs the package's macOS code paths, but not the real kernel's behaviour. File
names stay case-sensitive.
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import platform
import select
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

# The module with the build configuration of the Linux Python.
built = f"_sysconfigdata_{sys.abiflags}_linux_{sys.implementation._multiarch}"
os.environ.setdefault("_PYTHON_SYSCONFIGDATA_NAME", built)
sys.platform = "darwin"
sys.modules["_scproxy"] = ModuleType("_scproxy")  # system proxy settings, for urllib
sys.modules["_scproxy"].__dict__.update(_get_proxies=dict, _get_proxy_settings=dict)
del time.CLOCK_BOOTTIME
fcntl.F_FULLFSYNC = 51
platform.mac_ver = lambda: ("15.0", ("", "", ""), "arm64")  # PyInstaller parses it on import
for name in ("getxattr", "setxattr", "listxattr", "removexattr", "fdatasync", "posix_fadvise", "posix_fallocate"):
    delattr(os, name)

# --- select

_epoll, _poll = select.epoll, select.poll
READ, WRITE, ADD, DELETE, ENDED = -1, -2, 0x1, 0x2, 0x8000
_IN, _OUT, _GONE = select.EPOLLIN, select.EPOLLOUT, select.EPOLLHUP | select.EPOLLERR
for name in [name for name in dir(select) if name.lower().startswith("epoll")]:
    delattr(select, name)


class kevent:
    """Emulates `select.kevent`."""

    def __init__(self, ident: Any, filter: int = READ, flags: int = ADD, fflags: int = 0, data: int = 0) -> None:
        self.ident = ident if isinstance(ident, int) else ident.fileno()
        self.filter, self.flags, self.fflags, self.data = filter, flags, fflags, data


class kqueue:
    """Emulates `select.kqueue`, with the read and write filters."""

    def __init__(self) -> None:
        self._epoll, self._filters = _epoll(), dict[int, set[int]]()
        self.fileno, self.close = self._epoll.fileno, self._epoll.close

    def control(self, changes: Any, most: int, timeout: float | None = None) -> list[kevent]:
        """Apply the changes, and wait for up to `most` events."""
        for change in changes or ():
            self._change(change.ident, change.filter, change.flags)
        found = []
        for file, mask in self._epoll.poll(timeout, most) if most else ():
            ended = ENDED if mask & _GONE else 0
            for filter, ready in ((READ, _IN), (WRITE, _OUT)):
                if filter in self._filters[file] and mask & (ready | _GONE):
                    found.append(kevent(file, filter, ended))
        return found[:most]

    def _change(self, file: int, filter: int, flags: int) -> None:
        before = self._filters.get(file, set())
        if flags & DELETE and filter not in before:
            raise OSError(errno.ENOENT, "No such file or directory")
        after = self._filters[file] = before - {filter} if flags & DELETE else before | {filter}
        mask = _IN * (READ in after) | _OUT * (WRITE in after)
        if not after:
            self._epoll.unregister(file)
            return
        try:
            self._epoll.register(file, mask)
        except FileExistsError:
            self._epoll.modify(file, mask)


select.kqueue, select.kevent = kqueue, kevent
select.KQ_FILTER_READ, select.KQ_FILTER_WRITE = READ, WRITE
select.KQ_EV_ADD, select.KQ_EV_DELETE, select.KQ_EV_EOF = ADD, DELETE, ENDED


class poll:
    """Emulates `select.poll` of macOS, which never reports a descriptor with an empty event mask, even on hang-up.

    It reports POLLNVAL for devices such as /dev/null.
    """

    def __init__(self) -> None:
        self._poll, self._devices = _poll(), list[int]()
        self.unregister = self._poll.unregister

    def poll(self, timeout: float | None = None) -> list[tuple[int, int]]:
        """Wait for events, for up to `timeout` milliseconds."""
        return [(file, select.POLLNVAL) for file in self._devices] or self._poll.poll(timeout)

    def register(self, file: Any, events: int = select.POLLIN | select.POLLPRI | select.POLLOUT) -> None:
        """Add a descriptor."""
        number = file if isinstance(file, int) else file.fileno()
        if events and os.path.realpath(f"/proc/self/fd/{number}") in ("/dev/null", "/dev/tty"):
            self._devices.append(number)
        elif events:
            self._poll.register(file, events)


select.poll = poll

import socket  # noqa: E402  # imported late, because `selectors` inspects `select` on import

del socket.SO_PEERCRED
socket.TCP_NOTSENT_LOWAT = 25  # The number on Linux, where some builds of Python lack it.

# psutil selects its C extension by the platform, and only the one for Linux is installed.
# ctypes.util looks up functions of the platform's loader.
sys.platform = "linux"
with contextlib.suppress(ImportError):
    import ctypes.util

    import psutil  # noqa: F401
sys.platform = "darwin"

# --- system calls

_CDLL = ctypes.CDLL
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id").read_bytes().strip()


class CDLL(_CDLL):
    """The C library, extended with the functions that only macOS has."""

    def sysctlbyname(self, name: bytes, text: Any, size: Any, new: None, new_size: ctypes.c_size_t) -> int:
        """Provide kern.bootsessionuuid, the only sysctl that the package reads. It changes with each boot."""
        if name != b"kern.bootsessionuuid" or size._obj.value <= len(_BOOT_ID):
            return -1
        text.value, size._obj.value = _BOOT_ID, len(_BOOT_ID) + 1
        return 0


ctypes.CDLL = CDLL

# --- file system

_LINUX_PATHS = "/proc/", "/sys/", "/dev/full", "/dev/shm"


def _check_path(event: str, arguments: tuple[Any, ...]) -> None:
    """Refuse the paths that only Linux has, and new names that are not UTF-8, as APFS does."""
    if event not in ("open", "os.mkdir", "os.listdir", "os.scandir") or arguments[0] is None:
        return
    path = "" if isinstance(arguments[0], int) else os.fsdecode(arguments[0])
    if path.startswith(_LINUX_PATHS) and not _is_called_by_psutil():
        raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    is_created = event == "os.mkdir" or (event == "open" and arguments[2] & os.O_CREAT)
    if is_created and any("\udc80" <= char <= "\udcff" for char in path):
        raise OSError(errno.EILSEQ, "Illegal byte sequence", path)


def _is_called_by_psutil() -> bool:
    """Its Linux version reads /proc, where the one for macOS makes system calls."""
    return any(frame.f_globals.get("__package__") == "psutil" for frame, _ in traceback.walk_stack(sys._getframe()))


def _hide_linux_paths(check: Callable[..., bool]) -> Callable[..., bool]:
    """Wrap a function that looks for a path without an audit event."""

    def wrapper(path: Any, *arguments: Any, **options: Any) -> bool:
        is_hidden = str(path).startswith(_LINUX_PATHS) and not _is_called_by_psutil()
        return not is_hidden and check(path, *arguments, **options)

    return wrapper


sys.addaudithook(_check_path)
os.access, os.path.exists = _hide_linux_paths(os.access), _hide_linux_paths(os.path.exists)
os.path.isdir = _hide_linux_paths(os.path.isdir)
