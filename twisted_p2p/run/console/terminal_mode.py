"""Switches a Unix terminal between its normal mode and the mode that a line editor needs."""

import contextlib
import signal
import sys
import termios
import threading
from collections.abc import Iterator
from typing import Any

from twisted_p2p.run.console.stdin import is_in_background

assert sys.platform != "win32"  # makes the type checker skip this file on Windows

_LOCAL_FLAGS, _CONTROL_CHARACTERS = 3, 6
"""Indexes into the result of `termios.tcgetattr`."""
_LINE_DISCIPLINE = termios.ICANON | termios.ECHO | termios.IEXTEN


class TerminalMode:
    """Turns off a terminal's own echo and line editing. Any thread may call the methods, and none waits for output.

    Unlike raw mode, this leaves Ctrl-C, Ctrl-Z, Ctrl-S and the quit key to the terminal, so they work even while the
    editor is blocked in a write.
    """

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._lock = threading.RLock()  # a signal handler may interrupt `release`
        self._normal: list[Any] | None = None
        self._editing: list[Any] | None = None
        self._releases = 0

    def acquire(self) -> bool:
        """Set the editing mode, unless the terminal is released, closed or another job's. Return whether it is set."""
        with self._lock, contextlib.suppress(termios.error):
            if self._releases or is_in_background(self._fd):
                return False
            mode = termios.tcgetattr(self._fd)
            # A shell resets the mode when SIGSTOP stops its job, so an earlier call proves nothing.
            if mode[_LOCAL_FLAGS] & _LINE_DISCIPLINE:
                self._normal = termios.tcgetattr(self._fd)
                mode[_LOCAL_FLAGS] &= ~_LINE_DISCIPLINE
                mode[_CONTROL_CHARACTERS][termios.VMIN], mode[_CONTROL_CHARACTERS][termios.VTIME] = 1, 0
                termios.tcsetattr(self._fd, termios.TCSANOW, mode)
                self._editing = termios.tcgetattr(self._fd)
            return True
        return False

    def release(self) -> None:
        """Restore the normal mode, unless another job has set its own since. `acquire` fails from now on."""
        # If Ctrl-Z has stopped a wrapper script first, this process is in the background already.
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
        with self._lock, contextlib.suppress(termios.error):
            self._releases += 1
            normal, self._normal = self._normal, None
            if normal is not None and (not is_in_background(self._fd) or termios.tcgetattr(self._fd) == self._editing):
                termios.tcsetattr(self._fd, termios.TCSANOW, normal)
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)

    @contextlib.contextmanager
    def released(self) -> Iterator[None]:
        """Release the terminal for the duration of a block."""
        self.release()
        try:
            yield
        finally:
            with self._lock:
                self._releases -= 1
