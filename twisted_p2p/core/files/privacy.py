"""The permission bits that a copy of a private file or directory must not have."""

import stat
from typing import Literal

Privacy = Literal[0, 0o007, 0o077]
"""No bits for a public path, those of other users, or those of the group and other users."""


def privacy_of(mode: int) -> Privacy:
    """Return the permission bits that a copy of a file or directory with this `st_mode` must not have."""
    access = 0o055 if stat.S_ISDIR(mode) else 0o044
    return 0 if mode & access & 0o007 else 0o007 if mode & access & 0o070 else 0o077


def read_privacy(value: object) -> Privacy:
    """Return the privacy that another peer has stated. An unknown value means none."""
    return 0o007 if value == 0o007 else 0o077 if value == 0o077 else 0
