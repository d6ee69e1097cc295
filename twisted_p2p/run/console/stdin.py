"""Reads standard input in a thread."""

import collections
import os
import select
import sys
import threading
from collections.abc import Callable
from typing import Protocol

from twisted.internet.interfaces import IReactorFromThreads

from twisted_p2p.system import machine
from twisted_p2p.system.polling import POLLERR, POLLHUP, POLLIN, make_poll
from twisted_p2p.system.threads import new_thread

CHUNK_SIZE = 16 * 1024
"""The number of bytes per read. Each chunk is broadcast before the next is read."""
_FOREGROUND_POLL_INTERVAL = 1.0
"""Seconds between checks of whether a background job (`p2p run &`) has moved to the foreground."""
_LINUX_TERMINAL_MAX = 4095
"""The line limit of a Linux terminal in canonical mode, in bytes; see termios(3). `fpathconf` reports too little."""


class InputSource(Protocol):
    """A source of console input.

    Attributes:
        is_terminal: Whether a user types the input.
        line_max: The length in bytes at which the terminal truncates lines, or None if there is no limit.
    """

    is_terminal: bool
    line_max: int | None

    def start(self, chunk: Callable[[bytes], object]) -> None:
        """Set the callback that receives the input. It runs in the reactor thread, and receives b"" at EOF."""

    def request_chunk(self) -> None:
        """Read one more chunk and pass it to the callback."""

    def stop(self) -> list[bytes]:
        """Stop reading, and return the chunks that were read but not yet delivered."""

    def is_in_background(self) -> bool:
        """Return whether the source is a terminal whose input currently goes to another job."""


class StdinReader:
    """Reads a file descriptor in a thread.

    This works for terminals, pipes and files, and avoids non-blocking mode, which would affect every process that
    shares the descriptor.
    """

    def __init__(self, reactor: IReactorFromThreads, fd: int = 0) -> None:
        self._reactor = reactor
        self._fd = fd
        self.is_terminal = os.isatty(fd)
        self.line_max = _line_max(fd)
        self._chunks: collections.deque[bytes] = collections.deque()
        self._wanted = threading.Semaphore(0)
        self._wake: tuple[int, int] | None = None
        self._is_in_blocking_read = False
        self._thread = new_thread(self._run, name="p2p stdin")

    def start(self, chunk: Callable[[bytes], object]) -> None:
        self._on_chunk = chunk
        self._wake = os.pipe()
        self._thread.start()

    def request_chunk(self) -> None:
        self._wanted.release()

    def stop(self) -> list[bytes]:
        if self._wake is None:
            return []
        os.close(self._wake[1])
        self._wanted.release()
        # The thread is slow to exit only if it is blocked in a read: either another process consumed the data that poll
        # reported, or an uninterruptible read has no input.
        self._thread.join(0.1 if self._is_in_blocking_read else 1.0)
        if not self._thread.is_alive():
            os.close(self._wake[0])
        self._wake = None
        left = [*self._chunks]
        self._chunks.clear()
        return left

    def _run(self) -> None:
        assert self._wake is not None
        wake = self._wake[0]
        data: bytes | None = None
        while data != b"":
            self._wanted.acquire()
            data = self._read(wake)
            if data is None:
                return
            self._chunks.append(data)
            self._reactor.callFromThread(self._deliver_chunk)

    def _read(self, wake: int) -> bytes | None:
        """Return the next chunk, b"" at EOF, or None if `stop` is called first."""
        if sys.platform == "win32":
            return self._read_uninterruptibly()
        poll = make_poll()
        poll.register(self._fd, POLLIN)
        # Nothing is written to the wake-up pipe; `stop` signals by closing its write end.
        poll.register(wake, POLLHUP)
        while True:
            ready = dict(poll.poll())
            # In the background, reading from the terminal would stop the whole process (SIGTTIN).
            if self._fd in ready and not self.is_in_background():
                try:
                    data = os.read(self._fd, CHUNK_SIZE)
                except BlockingIOError:
                    continue
                except OSError:
                    return b""
                # Ctrl-D only ends the current line. Reading continues unless the terminal has hung up.
                is_open = not ready[self._fd] & (POLLHUP | POLLERR) and os.isatty(self._fd)
                return data or (b"\n" if is_open else b"")
            if wake in ready or select.select([wake], [], [], _FOREGROUND_POLL_INTERVAL)[0]:
                return None

    def _read_uninterruptibly(self) -> bytes:
        """Read on a platform where a blocking read cannot be interrupted."""
        self._is_in_blocking_read = True
        try:
            return machine.read(self._fd, CHUNK_SIZE)
        except OSError:
            return b""
        finally:
            self._is_in_blocking_read = False

    def is_in_background(self) -> bool:
        return is_in_background(self._fd)

    def _deliver_chunk(self) -> None:
        if self._chunks:
            self._on_chunk(self._chunks.popleft())


def is_in_background(fd: int) -> bool:
    """Return whether `fd` is a terminal whose input currently goes to another job."""
    if sys.platform == "win32":
        return False
    try:
        return os.isatty(fd) and os.tcgetpgrp(fd) != os.getpgrp()
    except OSError:
        # This is not the controlling terminal (as after su -c), so reading it does not raise SIGTTIN.
        return False


def _line_max(fd: int) -> int | None:
    """Return the length at which a terminal truncates a typed line, or None if there is no such limit."""
    if sys.platform == "win32" or not os.isatty(fd):
        return None
    return (_LINUX_TERMINAL_MAX if sys.platform == "linux" else os.fpathconf(fd, "PC_MAX_CANON")) - 1
