"""The exit codes of the `p2p` command, and a way to set that of twistd or twist, which have no interface for it."""

import atexit
import contextlib
import gc
import io
import os

EXIT_SUCCESS, EXIT_FAILURE, EXIT_USAGE, EXIT_NO_PEER = 0, 1, 2, 3
EXIT_INTERRUPTED = 130
"""The exit code after Ctrl-C: 128 plus the signal number, as in shells."""


class _FinalExit:
    """An exit handler that acts when it is released, which CPython does after it has called all handlers."""

    def __init__(self, code: int) -> None:
        self._code, self._is_exiting = code, False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if not self._is_exiting:
            return
        for each in gc.get_objects():
            if issubclass(type(each), io.TextIOWrapper | io.BufferedWriter | io.BufferedRandom):
                with contextlib.suppress(OSError, ValueError):  # the file is closed, or its reader has gone
                    if each.writable():
                        each.flush()
        os._exit(self._code)


def set_exit_code(code: int) -> None:
    """Make the process exit with `code` after its main program has returned.

    twistd catches a SystemExit from the reactor and prints it as a crash, and Python ignores one from an exit handler.
    That leaves `os._exit`, which is called after the exit handlers have run and open files have been flushed.
    """
    if code:
        atexit.register(_FinalExit(code))
