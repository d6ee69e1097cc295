"""Checks the permissions of files that contain a secret: an identity key or a network key."""

import os
import secrets
import stat
import sys

from twisted.logger import Logger

from twisted_p2p.system import disk, machine

_log = Logger(namespace="p2p")

_GROUP, _OTHERS = stat.S_IRWXG, stat.S_IRWXO

NO_PERMISSIONS_ADVICE = (
    "Move it to an NTFS disk."
    if sys.platform == "win32"
    else "Move it to another file system, or mount this one with umask=077."
)


def is_public(file: int) -> bool:
    """Return whether users other than its owner have access to an open file."""
    if sys.platform == "win32":
        from twisted_p2p.system import win_acl

        return bool(win_acl.untrusted_readers(file))
    return bool(os.fstat(file).st_mode & (_GROUP | _OTHERS))


def lacks_permissions(file: int, path: str | os.PathLike[str]) -> bool:
    """Return whether an open file is public because its file system cannot make files private, as FAT and exFAT.

    This creates a private temporary file next to it. If that fails, the result is False.
    """
    if not is_public(file):
        return False
    probe = os.path.join(os.path.dirname(os.path.realpath(path)), f".probe-{secrets.token_hex(8)}")
    try:
        opened = disk.open_file(probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError:
        return False
    try:
        return os.fstat(opened).st_dev == os.fstat(file).st_dev and is_public(opened)
    finally:
        os.close(opened)
        os.unlink(probe)


def permission_advice(file: int, path: str | os.PathLike[str], user: int | None = None) -> str:
    """Return advice for the user if other users can read an open secret file, or "" if its permissions are fine.

    Group permissions are not always the user's choice: Kubernetes grants them on all files of a volume whenever a pod
    with an `fsGroup` starts. If we own the file, they are revoked. If another user owns it, they are accepted, because
    we can only read the file through its group and cannot change its mode. Mounted secrets, systemd credentials and
    restored volumes belong to root in this way.

    Args:
        user: Our user id. The default is the user of this process.
    """
    if sys.platform == "win32":
        from twisted_p2p.system import win_acl

        return win_acl.advice(file, os.path.abspath(path))
    found = os.fstat(file)
    mode = stat.S_IMODE(found.st_mode)
    if mode & _OTHERS and stat.S_ISCHR(found.st_mode):  # chmod on /dev/null would break other programs
        return "it is a device; give the path of a private file"
    if mode & _OTHERS and lacks_permissions(file, path):
        return f"its file system ignores chmod, as FAT and exFAT do. {NO_PERMISSIONS_ADVICE}"
    user = disk.user_id() if user is None else user
    chmod_advice = f"make it private with: chmod 600 {machine.quoted(os.fspath(path))}"
    is_ours = found.st_uid == user
    if mode & _OTHERS:
        if is_ours or user == 0:
            return chmod_advice
        return "provide it to this program with mode 0440 or 0400"
    # An administrator may have deliberately let a group read a file that root owns.
    if not mode & _GROUP or not is_ours or (user == 0 and mode & _GROUP == stat.S_IRGRP):
        return ""
    try:
        disk.set_mode(file, mode & ~_GROUP)
    except OSError:
        # The file system is read-only, so read access for the group is the choice of the administrator who mounted it.
        return "" if mode & _GROUP == stat.S_IRGRP else chmod_advice
    _log.info("Removed the group permissions from {path}.", path=os.fspath(path))
    return ""
