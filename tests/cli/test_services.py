"""Tests for what the command says about a peer that belongs to another user, or has mounts of its own."""

import errno
import os
import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.cli.test_entrypoint import CommandCase
from tests.systems import posix_only, skip_fsync
from twisted_p2p.cli import client, peer_view
from twisted_p2p.cli.client import ControlClient, PeerUnavailable, RequestRejected
from twisted_p2p.errors import DataDirError
from twisted_p2p.store import datadir, dir_lock
from twisted_p2p.store.datadir import DataDir, data_dir_errors


@posix_only("Only Linux shows the mounts of another process")
class PeerViewTests(CommandCase):
    """The peer has the directories `private` and `volume` of its own, and shares the file `common` with the user."""

    def setUp(self):
        super().setUp()
        self.root = Path(self.mktemp()).resolve()
        self.theirs = self.root / "peer" / self.root.relative_to("/")
        for each in (self.root / "private", self.root / "hidden", self.theirs / "private", self.theirs / "volume"):
            each.mkdir(parents=True)
        for each in (self.root / "common", self.root / "private/file", self.theirs / "private/file"):
            each.write_bytes(b"content")
        (self.theirs / "common").hardlink_to(self.root / "common")
        self.peer_root = str(self.root / "peer")
        self.patch(peer_view, "root_of", lambda peer: self.peer_root)

    def run_p2p(self, *words):
        return super().run_p2p(*map(str, words))

    def check_refused(self, *words):
        self.assertRaisesRegex(RequestRejected, "does not see the same files", self.run_p2p, *words)

    def test_fetch_refuses_a_directory_that_the_peer_lacks_or_has_another_of(self):
        for path in ("private/copy", "private/new/deeper/", "private", "hidden/copy"):
            self.check_refused("fetch", "0" * 64, f"{self.root}/{path}")
        self.check_refused("fetch", "name/", self.root / "private")
        self.check_refused("fetch", "--topic", "files", self.root / "private")

    def test_share_refuses_a_file_a_folder_and_a_pattern_file_that_differ(self):
        self.check_refused("share", self.root / "private/file")
        self.check_refused("share", self.root / "private")
        error = self.assertRaises(
            RequestRejected, self.run_p2p, "share", self.root, "--exclude-from", self.root / "private/file"
        )
        self.assertIn("private/file", str(error))

    def test_common_file_and_paths_that_only_the_peer_has_are_accepted(self):
        self.assertEqual(self.run_p2p("share", self.root / "common"), 0)
        peer_view.check_source(self.peer_root, str(self.root / "volume"))
        with peer_view.checked_target(self.peer_root, str(self.root / "volume/new/copy")):
            pass

    def test_second_mount_of_a_volume_is_accepted_but_not_another_disk_with_the_same_inode_number(self):
        def check(device, modified):
            def stat(path):
                is_theirs = path.startswith(self.peer_root)
                return SimpleNamespace(st_ino=2, st_dev=device * is_theirs, st_mtime_ns=modified * is_theirs + 10**18)

            with mock.patch.object(os, "stat", stat):
                peer_view.check_source(self.peer_root, str(self.root))

        check(device=1, modified=0)
        check(device=0, modified=1)
        self.assertRaises(RequestRejected, check, device=1, modified=1)

    def test_links_are_followed_in_the_mounts_of_the_peer(self):
        for each in (self.root, self.theirs):
            (each / "absolute").symlink_to(self.root / "private")
            (each / "private/relative").symlink_to("../common")
            (each / "loop").symlink_to("loop")
        self.check_refused("share", self.root / "absolute")
        self.assertEqual(self.run_p2p("share", self.root / "absolute/relative"), 0)
        self.check_refused("fetch", "0" * 64, self.root / "loop/copy")

    def test_error_in_a_read_only_directory_gets_advice(self):
        for flags, has_advice in ((0, False), (os.ST_RDONLY, True)):
            self.patch(os, "statvfs", lambda path, flags=flags: SimpleNamespace(f_flag=flags))
            with self.assertRaises(RequestRejected) as caught, peer_view.checked_target("/", str(self.root / "copy")):
                raise RequestRejected("Cannot write.")
            self.assertEqual("ReadWritePaths" in str(caught.exception), has_advice)

    def test_listing_needs_no_common_directory(self):
        shutil.rmtree(self.theirs)
        self.network.result(self.bob.share(self.root / "private"))
        self.assertEqual(self.run_p2p("fetch", "private/", "--list"), 0)


@posix_only("Windows has no user ids")
class OtherUserTests(SynchronousTestCase):
    def setUp(self):
        skip_fsync(self)
        (data := Path(self.mktemp()).resolve() / "twisted-p2p/data").mkdir(parents=True)
        self.data = data
        self.patch(client, "SERVICE_DIRECTORIES", [data.parent.with_name("absent"), data.parent])

    def test_only_a_directory_of_neither_this_user_nor_root_is_foreign(self):
        self.patch(os, "geteuid", lambda: 7)
        folders = [SimpleNamespace(stat=lambda uid=uid: SimpleNamespace(st_uid=uid)) for uid in (0, 7, 8)]
        self.assertEqual([*map(dir_lock.is_foreign, (*folders, self.data / "absent"))], [False, False, True, False])

    def test_advice_for_a_stopped_peer_of_another_user_names_its_service_and_no_command_for_root(self):
        self.patch(client, "is_foreign", lambda folder: True)
        for folder, advice in ((self.data, "systemctl start twisted-p2p"), (self.data.parent, "start its service.")):
            text = client._no_peer_message(folder)
            self.assertEqual((text.endswith(advice), "p2p run" in text), (True, False))

    def test_command_without_a_data_directory_mentions_an_installed_service(self):
        self.patch(client, "_find_running", lambda *_: [])
        self.patch(os, "environ", {})
        self.assertIn(f"--data-dir {self.data}.", str(self.assertRaises(PeerUnavailable, client.find_peer, None, None)))

    def test_only_a_known_process_in_another_mount_namespace_has_a_root_directory(self):
        for pid, is_same, root in ((0, False, None), (7, True, None), (7, False, "/proc/7/root")):
            self.patch(peer_view, "process_in", lambda folder, pid=pid: pid)
            with mock.patch.object(os.path, "samefile", return_value=is_same):
                self.assertEqual(peer_view.root_of(ControlClient(self.data)), root)

    def test_root_is_warned_in_the_directory_of_another_user(self):
        for user, is_foreign, warnings in ((0, True, 1), (0, False, 0), (7, True, 0)):
            self.patch(os, "geteuid", lambda user=user: user)
            self.patch(datadir, "is_foreign", lambda folder, is_foreign=is_foreign: is_foreign)
            with capturedLogs() as events:
                DataDir.open(self.data).close()
            self.assertEqual(sum("chown -R" in formatEvent(each) for each in events), warnings)

    def test_replaced_file_in_the_directory_of_another_user_keeps_its_owner(self):
        owners = []
        self.patch(datadir, "is_foreign", lambda folder: True)
        self.patch(os, "fchown", lambda file, *owner: owners.append(owner))
        for _ in range(2):
            datadir.write_file(self.data / "bans", "", 0o600)
        self.assertEqual(owners, [((found := (self.data / "bans").stat()).st_uid, found.st_gid)])

    def test_permission_error_names_an_existing_file(self):
        (self.data / "key").touch()
        for path, is_named in ((self.data / "key", True), (self.data / "absent", False), (self.data, False)):
            with self.assertRaises(DataDirError) as caught, data_dir_errors(self.data):
                raise PermissionError(errno.EACCES, "Permission denied", str(path))
            self.assertEqual(f"Check the owner of {path}." in str(caught.exception), is_named)
