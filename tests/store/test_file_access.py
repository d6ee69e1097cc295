"""Tests for the owner, group, mode and ACL of fetched files."""

import os
import struct
import sys
from pathlib import Path
from unittest import SkipTest, mock

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.trees import apply_tree, finish, write_tree
from twisted_p2p.store.folders.file_hashing import manifest_of
from twisted_p2p.store.partial_downloads import PartFile

OTHER_ID = 4321
ACCESS_ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"
_ENTRIES = (1, 7, -1), (2, 7, OTHER_ID), (4, 0, -1), (16, 7, -1), (32, 0, -1)
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in _ENTRIES)
"""Gives all permissions to the owner and one other user, and none to the group and others."""


def access(path: Path) -> tuple[int, int, int, list[bytes]]:
    found = path.stat()
    acl = [os.getxattr(path, name) for name in os.listxattr(path) if name == ACCESS_ACL]
    return found.st_uid, found.st_gid, found.st_mode & 0o7777, acl


class AccessTests(SynchronousTestCase):
    """A folder has been fetched once."""

    if sys.platform != "linux" or os.geteuid():
        skip = "changing owners and ACLs needs root on Linux"

    def setUp(self) -> None:
        self.root = Path(self.mktemp()).resolve()
        self.root.mkdir(parents=True)
        self.file = self.root / "dir" / "file"
        apply_tree(self.root, {"dir/file": b"1"})
        os.chown(self.file, OTHER_ID, OTHER_ID)

    def set_acl(self, path: Path, name: str) -> None:
        try:
            os.setxattr(path, name, ACL)
        except OSError:
            raise SkipTest("the file system has no ACLs") from None

    def test_replaced_file_keeps_its_owner_group_acl_and_read_only_mode(self) -> None:
        self.set_acl(self.file, ACCESS_ACL)
        self.file.chmod(0o440)
        before = access(self.file)
        apply_tree(self.root, {"dir/file": b"2"})
        self.assertEqual((self.file.read_bytes(), access(self.file)), (b"2", before))

    def test_bits_of_a_group_that_cannot_be_kept_do_not_pass_to_another_group(self) -> None:
        self.file.chmod(0o660)
        with mock.patch.object(os, "chown", side_effect=PermissionError):
            apply_tree(self.root, {"dir/file": b"2"})
        self.assertEqual(access(self.file)[2], 0o600)

    def test_new_file_gets_what_its_directory_would_have_given_it(self) -> None:
        for special, plain in (("dir", "."), (".", "dir")):
            self.setUp()
            os.chown(self.root / special, -1, OTHER_ID)
            (self.root / special).chmod(0o2755)
            self.set_acl(self.root / special, DEFAULT_ACL)
            (self.root / ".p2p-sync").rename(self.root / "old state")
            write_tree(self.root, {"own": b"", "dir/own": b""})
            apply_tree(self.root, {"new": b"2", "dir/new": b"3"})
            for directory in (self.root / special, self.root / plain):
                self.assertEqual(access(directory / "new"), access(directory / "own"))

    def test_private_file_does_not_get_the_acl_of_the_file_that_it_overwrites(self) -> None:
        self.set_acl(self.file, ACCESS_ACL)
        part = PartFile(str(self.file), manifest_of(b""), may_replace=True, private=0o007)
        finish(part.begin())
        part.finish()
        self.assertEqual(access(self.file), (OTHER_ID, OTHER_ID, 0o700, []))

    def test_overwritten_single_file_keeps_its_access_and_is_private_meanwhile(self) -> None:
        self.file.chmod(0o640)
        before, part = access(self.file), PartFile(str(self.file), manifest_of(b"2"), may_replace=True)
        finish(part.begin())
        self.assertEqual(access(Path(part.part))[2], 0o600)
        part.write(0, b"2")
        part.finish()
        self.assertEqual((self.file.read_bytes(), access(self.file)), (b"2", before))
