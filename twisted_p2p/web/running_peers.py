"""The per-user registry of running peers, and access to their control sockets.

Both the peer and the `p2p` command use this module. It avoids slow imports, so that the command starts quickly.
"""

import contextlib
import hashlib
import os
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path

lazy from platformdirs import user_state_path

from twisted_p2p.system import disk

SOCKET = "control"
"""The file name of the control socket. Without Unix sockets, it is a port file that holds a TCP port and a token."""
HOST = "127.0.0.1"
BODY_FACTOR = 8
"""A request body may be this many times `message_max`, which allows for every character to be escaped."""
# A test compares these message sizes with those of the core, which the `p2p` command does not import.
BODY_MAX = BODY_FACTOR * 2**18
"""The maximum size of a request body in bytes, unless `message_max` is raised."""
LARGEST_BODY = BODY_FACTOR * 2**23
"""The limit in bytes that a client applies, because it does not know the peer's `message_max`."""
GROUP_WAIT = 30.0
"""Seconds for which a request waits for a group that is joining, except for messages and RPC, which have a timeout."""
_STARTUP_GRACE = 5.0
"""Seconds that a peer may take to start listening after it creates its registry entry."""
_PATH_MAX = 100
"""The longest portable Unix socket path in bytes. Linux accepts 107 and macOS 103."""
_PROC_FD_FOLDER = "/proc/self/fd"
"""On Linux, this gives a short path to any open folder."""


def running_folder() -> Path:
    """Return the registry folder, which has one NETWORK-PORT entry per running peer of this user. It may not exist.

    Raises:
        RuntimeError: The user has no home directory.
    """
    return user_state_path("twisted-p2p", appauthor=False) / "running"


def programs_folder() -> Path:
    """Return the registry of peers embedded in Python programs. `p2p` uses it if no other peer is running.

    Raises:
        RuntimeError: The user has no home directory.
    """
    return running_folder().with_name("programs")


@contextlib.contextmanager
def socket_address(folder: Path) -> Iterator[str]:
    """Yield a path to the folder's socket for `bind` or `connect`. It is valid only inside the context.

    Socket paths are limited in length, so a long path is replaced by an equivalent short path on Linux.
    """
    if sys.platform == "win32":
        raise NotImplementedError
    path = str(folder / SOCKET)
    if len(os.fsencode(path)) <= _PATH_MAX:
        yield path
        return
    opened = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"{_PROC_FD_FOLDER}/{opened}/{SOCKET}"
    finally:
        os.close(opened)


def supports_socket(folder: Path) -> bool:
    """Return whether a Unix socket can be addressed in this folder: never on Windows, nor on macOS for a long path."""
    if sys.platform == "win32":
        return False
    return len(os.fsencode(folder / SOCKET)) <= _PATH_MAX or os.path.exists(_PROC_FD_FOLDER)


def private_port_folder(folder: Path) -> Path:
    """Return the folder for the port file of a data directory that cannot hold private files, as on FAT and exFAT.

    Raises:
        RuntimeError: The user has no home directory.
    """
    return running_folder().with_name("ports") / hashlib.sha256(os.fsencode(folder_of(folder))).hexdigest()[:32]


def _control_file(folder: Path) -> Path:
    """Return the path of a peer's socket or port file, which may not exist."""
    file = folder_of(folder) / SOCKET
    if not os.path.lexists(file):
        with contextlib.suppress(RuntimeError):
            private = private_port_folder(folder) / SOCKET
            if os.path.exists(private):
                return private
    return file


@contextlib.contextmanager
def publish_port_file(folder: Path, port: int, token: str) -> Iterator[None]:
    """Keep a locked file with the peer's port and token in place of the socket, for the duration of the context."""
    file = folder / SOCKET
    opened = disk.open_file(file, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        # The lock is released when the process exits, so a stale file is not mistaken for a running peer.
        disk.lock(opened)
        os.ftruncate(opened, 0)
        disk.write_at(opened, f"{port} {token}".encode(), 0)
        yield
    finally:
        os.close(opened)
        file.unlink(missing_ok=True)


def read_port_file(folder: Path) -> tuple[int, str] | None:
    """Return the port and token from the port file, or None if there is none. Raises OSError if the peer is stopped."""
    file = _control_file(folder)
    if sys.platform != "win32" and not file.is_file():
        return None
    if not is_peer_running(folder):
        raise FileNotFoundError(folder)
    port, _, token = file.read_text(encoding="ascii").partition(" ")
    return int(port), token


def is_peer_running(folder: Path) -> bool:
    """Return whether a peer appears to be running in this folder. Another user's socket counts as running."""
    control_file = _control_file(folder)
    if sys.platform == "win32" or control_file.is_file():
        try:
            with open(control_file, "rb") as file:
                disk.lock(file.fileno(), is_shared=True)
        except BlockingIOError:
            return True
        except OSError:
            pass
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            with socket_address(folder) as address:
                probe.connect(address)
        except BlockingIOError:
            # The peer is running, but its listen backlog is full.
            return True
        except PermissionError:
            return True
        except OSError:
            return False
    return True


def make_entry(entry: Path, folder: Path) -> None:
    """Create a registry entry that links to a peer's folder. Raises FileExistsError, OSError."""
    if sys.platform != "win32":
        entry.symlink_to(folder.absolute(), target_is_directory=True)
    else:
        # Symbolic links need privileges on Windows, so write the path to a file instead.
        with open(entry, "x", encoding="utf-8") as file:
            file.write(str(folder.absolute()))


def folder_of(entry: Path) -> Path:
    """Return the folder that a registry entry refers to. An entry that is a folder refers to itself."""
    if sys.platform == "win32" and entry.is_file():
        return Path(entry.read_text(encoding="utf-8"))
    return entry.resolve()


def entry_created_at(entry: Path) -> float:
    """Return the Unix time at which an entry was created, or infinity if it no longer exists."""
    try:
        return entry.lstat().st_mtime
    except OSError:
        return float("inf")


def is_stale_entry(entry: Path) -> bool:
    """Return whether an entry without a running peer is stale. A recent entry may belong to a peer that is starting."""
    return time.time() - entry_created_at(entry) > _STARTUP_GRACE


def remove_entry(entry: Path) -> None:
    """Remove a registry entry, which is a folder for a peer without a data directory. Never raises."""
    with contextlib.suppress(OSError):
        if entry.is_symlink() or (sys.platform == "win32" and entry.is_file()):
            entry.unlink()
        else:
            (entry / SOCKET).unlink(missing_ok=True)
            entry.rmdir()
