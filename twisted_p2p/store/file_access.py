"""Gives a downloaded file the owner, group, mode and ACL that it would have if it had been written in place.

Each change is made as far as the user's privileges and the file system allow. Windows files keep the access that they
were created with.

If the group cannot be kept, the new group gets no more access than other users.
"""

import contextlib
import os
import stat
import sys
from typing import NamedTuple

_ACCESS_ACL, _DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"
"""The extended attributes in which Linux stores POSIX ACLs."""


class InheritedAccess(NamedTuple):
    """What a directory passes on to a new file: its group, and its ACL or b""."""

    group: int
    acl: bytes

    @classmethod
    def of(cls, directory: str) -> InheritedAccess:
        """Examine a directory. Raises OSError."""
        found = os.stat(directory)
        # On BSD and macOS, a file always gets the group of its directory.
        if sys.platform == "linux" and not found.st_mode & stat.S_ISGID:
            return cls(os.getegid(), _read_acl(directory, _DEFAULT_ACL))
        return cls(found.st_gid, _read_acl(directory, _DEFAULT_ACL))

    def apply(self, path: str) -> None:
        """Change a file that was created in a directory without a default ACL. Raises OSError."""
        if os.lstat(path).st_gid != self.group:
            _set_owner(path, -1, self.group)
        if self.acl and _write_acl(path, _ACCESS_ACL, self.acl):
            os.chmod(path, os.lstat(path).st_mode & 0o666)


def copy_access(old: str, new: str, private: int = 0) -> None:
    """Give `new` the access of the file that it replaces, if that is a regular file. Raises OSError.

    Args:
        private: The permission bits to leave out. An ACL could grant them, so it is left out too.
    """
    before, now = os.lstat(old), os.lstat(new)
    if sys.platform != "win32" and stat.S_ISREG(before.st_mode):
        mode, acl = before.st_mode & 0o777 & ~private, _read_acl(old, _ACCESS_ACL)
        has_group = before.st_gid == now.st_gid or _set_owner(new, -1, before.st_gid)
        has_acl = (_write_acl(new, _ACCESS_ACL, acl if has_group and not private else b"") and not private) or not acl
        if not (has_group and has_acl):
            # The group bits would apply to users that they were not meant for. Those users had the bits for others.
            mode &= ~0o070 | (mode & 0o007) << 3
        with contextlib.suppress(OSError):
            os.chmod(new, mode)
        if before.st_uid != now.st_uid:
            _set_owner(new, before.st_uid, -1)


def remove_default_acl(directory: str) -> None:
    """Let the umask alone decide the mode of new files in a directory."""
    if _read_acl(directory, _DEFAULT_ACL):
        _write_acl(directory, _DEFAULT_ACL, b"")


def _set_owner(path: str, user: int, group: int) -> bool:
    if sys.platform != "win32":
        with contextlib.suppress(OSError):
            os.chown(path, user, group, follow_symlinks=False)
            return True
    return False


def _read_acl(path: str, name: str) -> bytes:
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return os.getxattr(path, name, follow_symlinks=False)
    return b""


def _write_acl(path: str, name: str, acl: bytes) -> bool:
    """Set an ACL, or remove it if `acl` is empty. Return whether that has succeeded."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            if acl:
                os.setxattr(path, name, acl, follow_symlinks=False)
            else:
                os.removexattr(path, name, follow_symlinks=False)
            return True
    return False
