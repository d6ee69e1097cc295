"""Measures the memory and the descriptors that this process uses."""

import contextlib
import sys


def process_usage() -> dict[str, float]:
    """Return `resident_memory` in bytes and `open_fds`, which are handles on Windows. Omit what cannot be read."""
    found: dict[str, float] = {}
    # A process without a free descriptor can neither import a module nor read /proc.
    with contextlib.suppress(OSError, ImportError):
        import psutil

        with contextlib.suppress(psutil.Error):
            process = psutil.Process()
            found["resident_memory"] = process.memory_info().rss
            if sys.platform == "win32":
                found["open_fds"] = process.num_handles()
            else:
                found["open_fds"] = process.num_fds()
    return found
