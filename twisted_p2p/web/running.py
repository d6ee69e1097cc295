"""Finds the control sockets of running peers.

The peer and the command `p2p` both use this module. It imports nothing that takes long, because the command is short.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from twisted_p2p.system import disk

SOCKET = "control"
"""The name of the socket in its folder. On systems without such sockets it is a file with a port and a token."""
HOST = "127.0.0.1"
BODY_MAX = 2 * 1024 * 1024
"""The most bytes that the body of a request may have: a message of the greatest size, with every character escaped."""
_STARTING = 5.0
"""Seconds after which a peer that has made its link listens on its socket."""
_PATH_MAX = 100
"""The longest path, in bytes, that every system accepts for a socket: Linux accepts 107, macOS 103."""
_NUMBERS = "/proc/self/fd"
"""On Linux, each open folder is found here by the number of its descriptor."""


def running_folder() -> Path:
    """The folder with a link for each peer of this user that runs, named NETWORK-PORT. It may be missing.

    Raises:
        RuntimeError: the user has no home.
    """
    from platformdirs import user_state_path

    return user_state_path("twisted-p2p", appauthor=False) / "running"


def programs_folder() -> Path:
    """Like `running_folder`, for peers that Python programs run. `p2p` looks here if no other peer is running.

    Raises:
        RuntimeError: the user has no home.
    """
    return running_folder().with_name("programs")


@contextlib.contextmanager
def socket_address(folder: Path) -> Iterator[str]:
    """The path of the socket in a folder, for `bind` and `connect`. It is valid while the context lasts.

    The path of a socket has to be short. If it is too long, this returns a short path to the same folder, on Linux.
    """
    if sys.platform == "win32":
        raise NotImplementedError
    path = str(folder / SOCKET)
    if len(os.fsencode(path)) <= _PATH_MAX:
        yield path
        return
    opened = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"{_NUMBERS}/{opened}/{SOCKET}"
    finally:
        os.close(opened)


def takes_socket(folder: Path) -> bool:
    """Whether there can be a socket in this folder. Not on Windows, nor on macOS if the path is too long."""
    if sys.platform == "win32":
        return False
    return len(os.fsencode(folder / SOCKET)) <= _PATH_MAX or os.path.exists(_NUMBERS)


def private_port_folder(folder: Path) -> Path:
    """Return the folder for the port file of a data directory that cannot hold private files, as on FAT and exFAT.

    Raises:
        RuntimeError: the user has no home.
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
def said_port(folder: Path, port: int, token: str) -> Iterator[None]:
    """Keep a file with the port and the token of a peer, in place of a socket, while the context lasts."""
    file = folder / SOCKET
    opened = disk.open_file(file, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        # The lock ends with the process. So a file that a killed peer has left is not taken for a running peer.
        disk.lock(opened)
        os.ftruncate(opened, 0)
        disk.write_at(opened, f"{port} {token}".encode(), 0)
        yield
    finally:
        os.close(opened)
        file.unlink(missing_ok=True)


def port_in(folder: Path) -> tuple[int, str] | None:
    """The port and the token in the file of `said_port`; None if there is a socket. Raises OSError if no peer runs."""
    file = _control_file(folder)
    if sys.platform != "win32" and not file.is_file():
        return None
    if not is_answered(folder):
        raise FileNotFoundError(folder)
    port, _, token = file.read_text(encoding="ascii").partition(" ")
    return int(port), token


def is_answered(folder: Path) -> bool:
    """Whether a peer seems to run in this folder: something listens on its socket, or the socket is of another user."""
    said = _control_file(folder)
    if sys.platform == "win32" or said.is_file():
        try:
            with open(said, "rb") as file:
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
            # The peer is running, but so busy that its queue of connections is full.
            return True
        except PermissionError:
            return True
        except OSError:
            return False
    return True


def make_entry(entry: Path, folder: Path) -> None:
    """Make a link to the folder of a peer. Raises FileExistsError, OSError."""
    if sys.platform != "win32":
        entry.symlink_to(folder.absolute(), target_is_directory=True)
    else:
        # On Windows only some users may make links, so a file with the path takes their place.
        with open(entry, "x", encoding="utf-8") as file:
            file.write(str(folder.absolute()))


def folder_of(entry: Path) -> Path:
    """The folder to which a link leads. If `entry` is a folder, it is that folder."""
    if sys.platform == "win32" and entry.is_file():
        return Path(entry.read_text(encoding="utf-8"))
    return entry.resolve()


def made_at(entry: Path) -> float:
    """When a link was made, in seconds since 1970; infinite if it no longer exists."""
    try:
        return entry.lstat().st_mtime
    except OSError:
        return float("inf")


def is_left_over(entry: Path) -> bool:
    """Whether a link without a running peer is old. A new one may belong to a peer that is just starting."""
    return time.time() - made_at(entry) > _STARTING


def remove_entry(entry: Path) -> None:
    """Remove a link, or the folder of a peer without a data directory. Never raises."""
    with contextlib.suppress(OSError):
        if entry.is_symlink() or (sys.platform == "win32" and entry.is_file()):
            entry.unlink()
        else:
            (entry / SOCKET).unlink(missing_ok=True)
            entry.rmdir()
