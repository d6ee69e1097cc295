"""Sets the exit code of twistd or twist, which have no interface for that."""

from __future__ import annotations

import atexit
import contextlib
import gc
import io
import os


def set_exit_code(code: int) -> None:
    """Make the process exit with `code` after its main program has returned.

    twistd catches a SystemExit from the reactor and prints it as a crash, and Python ignores one from an exit handler.
    That leaves `os._exit`, before which this function does the clean-up that Python would skip.
    """

    def end() -> None:
        atexit.unregister(end)
        atexit._run_exitfuncs()
        for each in gc.get_objects():
            if issubclass(type(each), io.TextIOWrapper | io.BufferedWriter | io.BufferedRandom):
                with contextlib.suppress(OSError, ValueError):  # the file is closed, or its reader has gone
                    if each.writable():
                        each.flush()
        os._exit(code)

    if code:
        atexit.register(end)
