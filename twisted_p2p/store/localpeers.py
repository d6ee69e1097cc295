"""Lists the peers of this user that run on this machine, so that they find each other without an address.

Each peer has a file there with its address, and keeps it locked. A lock ends with its process, so a file without one is
what a killed peer has left.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from collections.abc import Container
from pathlib import Path

from platformdirs import user_state_path

from twisted_p2p.store.datadir import folder_name
from twisted_p2p.system import disk

MOST = 16
"""How many others are named. Any of them leads to the whole network."""
_LONGEST = 300
"""Bytes that a file has at most."""


class Here:
    """The list, and the place of one peer in it. Where the list can't be written or read, nobody is in it.

    Args:
        folder: where the files are; by default in the folder for the state of this user's programs.
    """

    def __init__(self, folder: Path | None = None) -> None:
        self._folder = folder
        self._own: Path | None = None
        self._lock = -1

    def _files(self, network: str) -> tuple[Path, str]:
        """The folder, and how the names of the files for a network begin. Raises OSError, RuntimeError."""
        folder = self._folder or user_state_path("twisted-p2p", appauthor=False) / "here"
        if not folder.is_absolute():
            raise FileNotFoundError(folder)
        return folder, folder_name(network, "")

    def enter(self, network: str, mark: str, address: tuple[str, int]) -> None:
        """Put a peer into the list.

        Args:
            mark: a word that only peers with the same network key have.
            address: where programs on this machine reach the peer.
        """
        with contextlib.suppress(OSError, RuntimeError):
            folder, begin = self._files(network)
            disk.make_folder(folder)
            own = folder / f"{begin}{address[1]}-{secrets.token_hex(4)}"
            self._lock = disk.open_file(own, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
            self._own = own
            disk.lock(self._lock)
            disk.write_at(self._lock, f"{address[0]} {address[1]} {mark}".encode(), 0)

    def others(self, network: str, marks: Container[str]) -> list[tuple[str, int]]:
        """The addresses of the other peers of a network that have one of these marks, the latest first.

        This removes what killed peers have left.
        """
        found = list[tuple[float, str, int]]()
        with contextlib.suppress(OSError, RuntimeError):
            folder, begin = self._files(network)
            for file in folder.glob("*"):
                if file != self._own and file.name.startswith(begin) and file.name.count("-") == begin.count("-") + 1:
                    with contextlib.suppress(OSError, ValueError):
                        host, port, mark = _read(file)
                        if mark in marks:
                            found.append((file.stat().st_mtime, host, int(port)))
        return [(host, port) for _, host, port in sorted(found, reverse=True)[:MOST]]

    def leave(self) -> None:
        """Take the peer off the list."""
        if self._own is not None:
            with contextlib.suppress(OSError):
                self._own.unlink()
        self.forsake()

    def forsake(self) -> None:
        """Leave the place in the list to the process that has it: this one is its child, and must not keep the lock."""
        lock, self._lock, self._own = self._lock, -1, None
        if lock >= 0:
            os.close(lock)


def _read(file: Path) -> list[str]:
    """The host, the port and the mark in a file. Raises OSError if no peer has the file locked."""
    with file.open("rb") as opened:
        try:
            disk.lock(opened.fileno(), is_shared=True)
        except BlockingIOError:
            return opened.read(_LONGEST).decode("ascii").split()
    file.unlink()
    raise FileNotFoundError(file)
