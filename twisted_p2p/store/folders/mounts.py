"""Recognises mount points, including bind mounts from the same file system, which `os.path.ismount` misses."""

from __future__ import annotations

import os
import re


def listed_mount_points() -> set[str]:
    """Return the mount points that Linux lists, as absolute paths without links. Elsewhere, the set is empty."""
    try:
        with open("/proc/self/mountinfo", "rb") as file:
            escaped = [line.split(b" ")[4] for line in file]
    except OSError:
        return set()
    return {os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), each)) for each in escaped}
