"""An encrypted copy of the messages that a process holds for named channels, which outlives that process.

Uvicorn ends its workers without running exit handlers, so they cannot pass their messages on. Each holder therefore
appends them to a locked file in the folder of the local registry. Another process of the site takes over a file that is
no longer locked.

A message is removed from the file before any reader can get it, so no task runs twice. The file is not synced, and
could lose that removal in a power failure. Its key therefore depends on the machine's boot.
"""

import contextlib
import hmac
import os
import secrets
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from twisted_p2p.contrib.process_peer import warn
from twisted_p2p.net.after_fork import register_fork_hook
from twisted_p2p.store.local_discovery import LocalPeerRegistry
from twisted_p2p.system import disk, machine

SLACK_BYTES = 2**20
"""By how much a file may exceed twice its size after the last rewrite."""
_LEFTOVER_AGE = 86_400.0
"""Seconds after which the unlocked file of another site, key or boot is deleted."""
_PREFIX = "held."
_LENGTH_BYTES = 4
_Record = tuple[list[tuple[int, str, float, bytes]], list[int]]
"""The added messages, each after its serial, its channel and the Unix time of its expiry; and the removed serials."""


class HeldMessage(bytes):
    """An encoded message that has a copy in the file until it expires at the Unix time `until`."""

    serial: int
    channel: str
    until: float


class HeldFile:
    """The file of one process and prefix. It exists only while it has messages. All methods are thread-safe.

    Args:
        secret: The same in all processes that may take over each other's messages, and unknown to all others.
    """

    def __init__(self, secret: bytes) -> None:
        key = hmac.digest(secret, f"held messages {machine.boot_id()}".encode(), "sha256")
        self._box, self._prefix = SecretBox(key), f"{_PREFIX}{hmac.digest(key, b'name', 'sha256').hex()[:16]}."
        self._registry, self._lock = LocalPeerRegistry(), threading.RLock()
        self._messages: dict[int, HeldMessage] = {}
        self._serial = self._cleared = self._size = self._max_size = 0
        self._path, self._file = Path(), -1
        register_fork_hook(self, type(self)._close)  # A child would keep the lock after its parent has ended.

    def add(self, channel: str, message: bytes, lifetime: float) -> HeldMessage:
        """Store a message that expires in `lifetime` seconds."""
        held = HeldMessage(message)
        with self._lock:
            self._serial += 1
            held.serial, held.channel, held.until = self._serial, channel, time.time() + lifetime
            self.restore([held])
        return held

    def restore(self, messages: Iterable[bytes]) -> None:
        """Store removed messages again, in their former places. Others than `HeldMessage`s are ignored."""
        with self._lock:
            if held := [each for each in messages if isinstance(each, HeldMessage) and each.serial > self._cleared]:
                self._messages.update((each.serial, each) for each in held)
                self._write(held, [])

    def remove(self, messages: Iterable[bytes]) -> None:
        """Remove messages, because a reader may get them now."""
        with self._lock:
            serials = [each.serial for each in messages if isinstance(each, HeldMessage)]
            if serials := [each for each in serials if self._messages.pop(each, None) is not None]:
                self._write([], serials)

    def remove_expired(self) -> None:
        """Remove the messages that have expired."""
        with self._lock:
            now = time.time()
            self.remove([each for each in self._messages.values() if each.until <= now])

    def clear(self) -> None:
        """Remove all messages for good, including those of the processes that have ended."""
        with self._lock:
            self._cleared = self._serial
            self.remove([*self._messages.values()])
        self.take_over()

    def _write(self, added: list[HeldMessage], removed: list[int]) -> None:
        if self._size >= self._max_size or not self._messages:
            self._delete()
        try:
            if is_new := self._file < 0:
                now = time.time()
                self._messages = {serial: each for serial, each in self._messages.items() if each.until > now}
                if not self._messages:
                    return
                self._create()
                added, removed = [*self._messages.values()], []
            record: _Record = [(each.serial, each.channel, each.until, bytes(each)) for each in added], removed
            encrypted = self._box.encrypt(msgspec.msgpack.encode(record))
            data = len(encrypted).to_bytes(_LENGTH_BYTES) + encrypted
            while data:
                written = disk.write_at(self._file, data, self._size)
                self._size, data = self._size + written, data[written:]
            if is_new:
                self._max_size = 2 * self._size + SLACK_BYTES
        except (OSError, OverflowError) as error:
            self._delete()  # It may lack a removal.
            warn("Cannot store the held messages, so they are lost if this process ends abruptly: %s", error)

    def _create(self) -> None:
        error = OSError("This user has no folder for them.")
        for folder in self._registry.folders(creates=True):
            try:
                self._path = folder / f"{self._prefix}{secrets.token_hex(8)}"
                self._file = disk.open_file(self._path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
            except OSError as cause:
                error = cause
            else:
                disk.lock(self._file)
                return
        raise error

    def _delete(self) -> None:
        if self._file >= 0:
            with contextlib.suppress(OSError):
                _erase(self._file, self._path)
        self._close()

    def _close(self) -> None:
        file, self._file, self._size = self._file, -1, 0
        if file >= 0:
            os.close(file)

    def take_over(self) -> list[tuple[str, bytes, float]]:
        """Delete the files of ended processes. Return each of their messages with its channel and remaining seconds."""
        found = list[tuple[str, bytes, float]]()
        for folder in self._registry.folders(creates=False):
            for path in folder.glob(f"{_PREFIX}*"):
                with contextlib.suppress(OSError):  # Its holder is alive, or another process was faster.
                    found += self._parse(self._take(path))
        return found

    def _take(self, path: Path) -> bytes:
        status = path.stat()
        # The holder of an empty file may not have locked it yet.
        is_wanted = status.st_size and path.name.startswith(self._prefix)
        if path == self._path or not (is_wanted or time.time() > status.st_mtime + _LEFTOVER_AGE):
            return b""
        with open(disk.open_file(path, os.O_RDWR), "r+b", buffering=0) as file:
            disk.lock(file.fileno())
            content = file.read()
            _erase(file.fileno(), path)
        return content

    def _parse(self, content: bytes) -> Iterator[tuple[str, bytes, float]]:
        messages, at = dict[int, tuple[str, float, bytes]](), 0
        with contextlib.suppress(CryptoError, msgspec.DecodeError):  # The holder has ended in the middle of a write.
            while at < len(content):
                start = at + _LENGTH_BYTES
                at = start + int.from_bytes(content[at:start])
                added, removed = msgspec.msgpack.decode(self._box.decrypt(content[start:at]), type=_Record)
                messages.update((serial, (channel, until, message)) for serial, channel, until, message in added)
                for serial in removed:
                    messages.pop(serial, None)
        now = time.time()
        return ((channel, message, until - now) for _, (channel, until, message) in sorted(messages.items()))


def _erase(file: int, path: Path) -> None:
    os.ftruncate(file, 0)  # Another process may have opened it already, and gets the lock next.
    with contextlib.suppress(OSError):
        path.unlink()
