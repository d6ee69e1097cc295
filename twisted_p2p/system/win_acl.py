"""Creates and checks Windows access control lists (ACLs), which take the place of Unix file modes."""

import contextlib
import ctypes
import getpass
import msvcrt
import sys
from collections.abc import Iterator
from ctypes import wintypes
from pathlib import Path
from typing import NamedTuple

from twisted_p2p.system import windows

assert sys.platform == "win32"  # makes the type checker skip this file on other systems

_kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
_advapi32 = ctypes.WinDLL("advapi32", use_last_error=True)
_kernel32.LocalFree.argtypes = [ctypes.c_void_p]

_PRIVATE_SDDL = "D:P(A;OICI;FA;;;{})(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)"
"""A private ACL in Microsoft's Security Descriptor Definition Language (SDDL).

Nothing is inherited from the parent directory. The user, the system and the administrators (who could take any right
anyway) have full access, also to new files in such a directory. It names the user instead of the owner, because a file
that an administrator creates is owned by the Administrators group.
"""
_TRUSTED = frozenset(["S-1-5-18", "S-1-5-32-544", "S-1-3-4"])
"""The SIDs of the system, the administrators and the owner."""
_READ = 0x0000_0001 | 0x8000_0000 | 0x1000_0000
"""FILE_READ_DATA, GENERIC_READ, GENERIC_ALL."""
_SDDL_REVISION, _FILE_OBJECT, _DACL = 1, 1, 4
_ALLOWED, _INHERIT_ONLY, _INHERITED = 0, 0x08, 0x10
_TOKEN_QUERY, _TOKEN_USER = 8, 1
_EVERYONE = "S-1-1-0"


class SecurityAttributes(ctypes.Structure):
    """The Win32 SECURITY_ATTRIBUTES structure."""

    _fields_ = [("length", wintypes.DWORD), ("descriptor", ctypes.c_void_p), ("inherits", wintypes.BOOL)]


@contextlib.contextmanager
def private_attributes() -> Iterator[SecurityAttributes]:
    """Yield security attributes that restrict a new file to the current user. They are valid only in the context.

    Raises:
        OSError
    """
    descriptor = ctypes.c_void_p()
    if not _advapi32.ConvertStringSecurityDescriptorToSecurityDescriptorW(
        _PRIVATE_SDDL.format(_own_sid()), _SDDL_REVISION, ctypes.byref(descriptor), None
    ):
        raise ctypes.WinError(ctypes.get_last_error())
    try:
        # The variable keeps the structure alive as long as the descriptor, even if the caller keeps only its address.
        attributes = SecurityAttributes(ctypes.sizeof(SecurityAttributes), descriptor, False)
        yield attributes
    finally:
        _kernel32.LocalFree(descriptor)


def make_folder(folder: Path) -> None:
    """Create a directory for the current user only. Raises OSError."""
    with private_attributes() as attributes:
        if not _kernel32.CreateDirectoryW(str(folder), ctypes.byref(attributes)):
            raise ctypes.WinError(ctypes.get_last_error())


class AclEntry(NamedTuple):
    """One entry of a file's ACL.

    Attributes:
        sid: The security identifier of a user or group.
        is_inherited: The entry is inherited from the directory.
    """

    sid: str
    is_inherited: bool


class _Acl(ctypes.Structure):
    _fields_ = [
        ("revision", wintypes.BYTE),
        ("reserved", wintypes.BYTE),
        ("size", wintypes.WORD),
        ("count", wintypes.WORD),
        ("reserved2", wintypes.WORD),
    ]


class _Ace(ctypes.Structure):
    _fields_ = [
        ("kind", ctypes.c_ubyte),
        ("flags", ctypes.c_ubyte),
        ("size", wintypes.WORD),
        ("mask", wintypes.DWORD),
        ("sid", wintypes.DWORD),
    ]


def untrusted_readers(file: int) -> list[AclEntry]:
    """Return the ACL entries that let users other than the owner and administrators read an open file.

    A file on a file system without ACLs, such as a USB stick, is readable by everyone. Raises OSError.
    """
    access_list, descriptor = ctypes.POINTER(_Acl)(), ctypes.c_void_p()
    handle = wintypes.HANDLE(msvcrt.get_osfhandle(file))
    error = _advapi32.GetSecurityInfo(
        handle, _FILE_OBJECT, _DACL, None, None, ctypes.byref(access_list), None, ctypes.byref(descriptor)
    )
    if error:
        raise ctypes.WinError(error)
    try:
        if not access_list:
            return [AclEntry(_EVERYONE, is_inherited=True)]
        ours = {*_TRUSTED, _own_sid()}
        return [right for right in _readers(access_list) if right.sid not in ours]
    finally:
        _kernel32.LocalFree(descriptor)


def _readers(access_list: ctypes._Pointer[_Acl]) -> Iterator[AclEntry]:
    for number in range(access_list.contents.count):
        entry = ctypes.POINTER(_Ace)()
        if not _advapi32.GetAce(access_list, number, ctypes.byref(entry)):
            raise ctypes.WinError(ctypes.get_last_error())
        found = entry.contents
        if found.kind == _ALLOWED and found.mask & _READ and not found.flags & _INHERIT_ONLY:
            sid = ctypes.c_void_p(ctypes.addressof(found) + _Ace.sid.offset)
            yield AclEntry(_sid_to_string(sid), bool(found.flags & _INHERITED))


def _sid_to_string(sid: ctypes.c_void_p) -> str:
    text = wintypes.LPWSTR()
    if not _advapi32.ConvertSidToStringSidW(sid, ctypes.byref(text)):
        raise ctypes.WinError(ctypes.get_last_error())
    try:
        return text.value or ""
    finally:
        _kernel32.LocalFree(text)


def _own_sid() -> str:
    """Return the SID of the user who runs this process."""
    token, size = wintypes.HANDLE(), wintypes.DWORD()
    _kernel32.GetCurrentProcess.restype = wintypes.HANDLE
    process = wintypes.HANDLE(_kernel32.GetCurrentProcess())
    if not _advapi32.OpenProcessToken(process, _TOKEN_QUERY, ctypes.byref(token)):
        raise ctypes.WinError(ctypes.get_last_error())
    try:
        _advapi32.GetTokenInformation(token, _TOKEN_USER, None, 0, ctypes.byref(size))
        token_user = ctypes.create_string_buffer(size.value)
        if not _advapi32.GetTokenInformation(token, _TOKEN_USER, token_user, size, ctypes.byref(size)):
            raise ctypes.WinError(ctypes.get_last_error())
        # TOKEN_USER starts with a pointer to the SID, which follows in the same buffer.
        return _sid_to_string(ctypes.c_void_p.from_buffer(token_user))
    finally:
        _kernel32.CloseHandle(token)


def advice(file: int, path: str) -> str:
    """Return advice on restricting an open file that other users can read, or "" if it is private. Raises OSError."""
    rights = untrusted_readers(file)
    if not rights:
        return ""
    if rights == [AclEntry(_EVERYONE, is_inherited=True)]:
        return "keep it on a file system with access control, such as NTFS, in a folder that you own"
    own = "".join(f" /remove:g *{right.sid}" for right in rights if not right.is_inherited)
    grant = windows.quoted(f"{getpass.getuser()}:F")
    return f"restrict it to your user with: icacls {windows.quoted(str(path))} /inheritance:r /grant:r {grant}{own}"
