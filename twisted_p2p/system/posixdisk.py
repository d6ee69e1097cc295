"""Files, folders and locks, as Linux, macOS and other Unixes have them."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import sys
from pathlib import Path

assert sys.platform != "win32"  # so the type checker skips this file there

NO_WAIT = os.O_NONBLOCK
"""For `open_file`: never wait, as one would for the other end of a pipe."""
NO_LINK = os.O_NOFOLLOW
"""For `open_file`: raise OSError where there is a link in place of the file."""


def open_file(path: str | os.PathLike[str], flags: int, mode: int = 0o777) -> int:
    """Open a file, as `os.open` does; others may rename and remove it meanwhile. Raises OSError.

    Args:
        mode: who may use a file that is made: 0o600 is its owner alone.
    """
    return os.open(path, flags, mode)


def read_at(file: int, length: int, begin: int) -> bytes:
    """Read from a place in a file, in any thread."""
    return os.pread(file, length, begin)


def write_at(file: int, data: bytes | memoryview, begin: int) -> int:
    """Write to a place in a file, in any thread. Returns how many bytes were taken."""
    return os.pwrite(file, data, begin)


def set_mode(file: int, mode: int) -> None:
    """Give an open file this mode, also where the umask of this process has taken some of it away."""
    os.fchmod(file, mode)


def make_folder(folder: Path) -> None:
    """Make a folder for its owner alone, and those above it as usual; one that is there stays as it is."""
    if not folder.is_dir():
        folder.parent.mkdir(parents=True, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
        folder.chmod(0o700)


def user() -> int:
    """Who runs this process, as `st_uid` of a file says it."""
    return os.geteuid()


def lock(file: int, is_shared: bool = False) -> None:
    """Lock an open file for as long as it is open. Raises BlockingIOError where somebody else has locked it."""
    fcntl.flock(file, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def unlock(file: int) -> None:
    """Let others lock an open file."""
    fcntl.flock(file, fcntl.LOCK_UN)


def sync(file: int) -> None:
    """Wait until an open file is on the disk, also after a power failure."""
    if sys.platform == "darwin":
        # `fsync` leaves it in the disk's own cache there. Not each disk knows the other call, as one of a network.
        with contextlib.suppress(OSError):
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)
            return
    os.fsync(file)


def sync_folder(folder: Path) -> None:
    """Wait until the names in a folder are on the disk, if its file system supports that."""
    opened = os.open(folder, os.O_RDONLY)
    try:
        sync(opened)
    except OSError as error:
        # Some network and FUSE file systems have no fsync for directories. A failed write has another error code.
        if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP):
            raise
    finally:
        os.close(opened)


def replace(old: str | os.PathLike[str], new: str | os.PathLike[str]) -> None:
    """Give a file a name, and take it away from whatever has it."""
    os.replace(old, new)


def rename_new(old: str, new: str) -> None:
    """Give a file a name that nothing has. Raises FileExistsError."""
    try:
        os.link(old, new, follow_symlinks=False)
    except FileExistsError:
        raise
    except OSError:
        # Not every disk can have two names for a file.
        if os.path.lexists(new):
            raise FileExistsError(new) from None
        os.rename(old, new)
    else:
        os.unlink(old)


def changed(file: int | str, found: os.stat_result) -> int:
    """When a file was changed last, in nanoseconds since 1970, as no program says by mistake; 0: not known.

    Args:
        found: what `os.stat` has just said of it.
    """
    return found.st_ctime_ns


def make_sparse(file: int) -> None:
    """Have the holes in an open file take neither room nor time. Here they never do, if the disk can have holes."""


def next_data(file: int, begin: int) -> int:
    """Where something is written in a file, from `begin` on. Raises OSError with ENXIO where nothing is."""
    return os.lseek(file, begin, os.SEEK_DATA)


def size_on_disk(path: str) -> int:
    """Bytes that a file takes; one with holes takes less than its length. Raises FileNotFoundError."""
    return os.stat(path).st_blocks * 512
