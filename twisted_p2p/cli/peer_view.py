"""Refuses a path that means something else to the peer, because it runs in a systemd sandbox or a container.

Only Linux shows the mounts of another process. Where they are unknown, every path is accepted.
"""

import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import PurePath

from twisted_p2p.cli.client import ControlClient, RequestRejected, process_in
from twisted_p2p.store.path_validation import shown_path

_MAX_LINKS = 40
"""The number of links after which Linux gives up resolving a path."""


def root_of(peer: ControlClient) -> str | None:
    """Return the path under which the peer's root directory appears, if the peer has mounts of its own."""
    with contextlib.suppress(OSError):
        pid = process_in(peer.folder)
        if pid and not os.path.samefile("/proc/self/ns/mnt", f"/proc/{pid}/ns/mnt"):
            return f"/proc/{pid}/root"
    return None


def check_source(root: str | None, path: str) -> None:
    """Raise RequestRejected if the peer would not read the file or folder at `path`. `root` is from `root_of`."""
    if root is not None and os.path.exists(path):
        _check_same(root, path, "share")


@contextlib.contextmanager
def checked_target(root: str | None, path: str) -> Iterator[None]:
    """Raise RequestRejected if a download would not appear at `path`, and explain a failure of the enclosed fetch."""
    if root is None:
        yield
        return
    # A directory that only the peer has is a container's volume, which the user has named as the peer sees it.
    places = map(str, (PurePath(path), *PurePath(path).parents))
    directory = next(each for each in places if os.path.isdir(each) or os.path.isdir(_locate(root, each)))
    _check_same(root, directory, "fetch to")
    try:
        yield
    except RequestRejected as error:
        if _is_read_only(_locate(root, directory)):
            raise RequestRejected(
                f"{error} The peer's sandbox cannot write to {shown_path(directory)}. For a systemd service, add it to "
                "ReadWritePaths."
            ) from None
        raise


def _check_same(root: str, path: str, verb: str) -> None:
    with contextlib.suppress(OSError):  # Without permission to look, the peer's own error is the better one.
        ours = os.stat(path)
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            theirs = os.stat(_locate(root, path))
            # Two mounts of one network volume can have different device numbers.
            is_same_volume = ours.st_dev == theirs.st_dev or ours.st_mtime_ns == theirs.st_mtime_ns
            if ours.st_ino == theirs.st_ino and is_same_volume:
                return
        raise RequestRejected(
            f"Cannot {verb} {shown_path(path)}: the peer does not see the same files there, because it runs in a "
            "sandbox or a container. Choose a path that it shares with you, such as one below /srv for the systemd "
            "service."
        )


def _locate(root: str, path: str) -> str:
    """Resolve a path as the peer does. Below `root`, the kernel would follow an absolute link in our own mounts."""
    names, rest, links = list[str](), [*reversed(PurePath(path).parts[1:])], 0
    while rest:
        name = rest.pop()
        if name == "..":
            del names[-1:]
        elif links < _MAX_LINKS and os.path.islink(here := os.path.join(root, *names, name)):
            target, links = PurePath(os.readlink(here)), links + 1
            names = [] if target.anchor else names
            rest += reversed(target.parts[bool(target.anchor) :])
        else:
            names.append(name)
    return os.path.join(root, *names)


def _is_read_only(path: str) -> bool:
    if sys.platform != "win32":
        with contextlib.suppress(OSError):
            return bool(os.statvfs(path).f_flag & os.ST_RDONLY)
    return False
