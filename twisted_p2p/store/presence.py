"""Tests whether a file exists, without taking an error for its absence.

`Path.exists`, `is_file` and `is_dir` return False for every OSError. A peer would then replace a key, or forget its
bans, because of a permission or a brief failure of its disk.
"""

import os
import stat

type _Path = str | os.PathLike[str]


def _mode_of(path: _Path, follows_links: bool = True) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follows_links).st_mode
    except FileNotFoundError, NotADirectoryError:
        return None


def is_present(path: _Path, follows_links: bool = True) -> bool:
    """Return whether a path exists. Raises OSError if that cannot be determined."""
    return _mode_of(path, follows_links) is not None


def is_regular_file(path: _Path) -> bool:
    """Return whether a path leads to a regular file. Raises OSError if that cannot be determined."""
    return stat.S_ISREG(_mode_of(path) or 0)


def may_be_present(path: _Path) -> bool:
    """Return False only if a path certainly does not exist. For callers whose next use of it reports the error."""
    try:
        return is_present(path)
    except OSError:
        return True
