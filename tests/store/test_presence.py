"""A file that cannot be examined does not count as absent."""

import errno
import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only, skip_fsync
from twisted_p2p.errors import DataDirError
from twisted_p2p.nodes.groups.namesakes import PrivateMarker
from twisted_p2p.store.bans import BansFile
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.store.invitation_store import InvitationStore
from twisted_p2p.store.network_state import NetworkStateFile
from twisted_p2p.store.presence import is_present, is_regular_file, may_be_present


class PresenceTests(SynchronousTestCase):
    def setUp(self):
        skip_fsync(self)
        self.folder = Path(self.mktemp()).absolute()
        DataDir.open(self.folder).close()

    def break_stat(self, name):
        """Make `stat` fail for one file, as a network file system may."""
        stat = os.stat

        def broken(path, **options):
            if not isinstance(path, int) and os.path.basename(path) == name:
                raise OSError(errno.EIO, "Input/output error")
            return stat(path, **options)

        return self.patch(os, "stat", broken)

    def test_only_a_missing_path_is_absent(self):
        for path, expected in (
            ("key", [True] * 3),
            (".", [True, False, True]),
            ("no", [False] * 3),
            ("key/x", [False] * 3),
        ):
            found = [each(self.folder / path) for each in (is_present, is_regular_file, may_be_present)]
            self.assertEqual(found, expected, path)

    def test_key_that_cannot_be_examined_is_not_replaced(self):
        before = (self.folder / "key").read_bytes()
        self.break_stat("key")
        self.assertRaises(DataDirError, DataDir.open, self.folder)
        self.assertRaises(DataDirError, DataDir.peer_id_in, self.folder)
        self.assertEqual((self.folder / "key").read_bytes(), before)

    @posix_only("Symbolic links need a privilege on Windows.")
    def test_link_to_a_key_that_is_not_mounted_is_not_replaced(self):
        (self.folder / "key").unlink()
        (self.folder / "key").symlink_to(self.folder / "secrets" / "key")
        self.assertRaises(DataDirError, DataDir.open, self.folder)
        self.assertTrue((self.folder / "key").is_symlink())

    def test_state_that_cannot_be_examined_is_an_error(self):
        for name, read in {
            "version": DataDir.open,
            "bans": lambda folder: BansFile(folder / "bans").read(),
            "network.json": NetworkStateFile,
            "invitation": InvitationStore,
            "founder.key": InvitationStore,
        }.items():
            patch = self.break_stat(name)
            self.assertIn("Input/output error", str(self.assertRaises(DataDirError, read, self.folder)), name)
            patch.restore()

    def test_group_whose_marker_cannot_be_examined_stays_private(self):
        self.break_stat("staff")
        self.assertTrue(PrivateMarker(self.folder / "staff").exists())
