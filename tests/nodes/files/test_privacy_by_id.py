"""The holders of a private file keep its copy private if the downloader has only the id."""

import os
import sys

from twisted.trial.unittest import SkipTest

from tests.nodes.folders.test_sharing import LARGE, FolderCase
from twisted_p2p.core.files.privacy import privacy_of
from twisted_p2p.store.shared_files import BytesInMemory


class PrivacyByIdTests(FolderCase):
    def setUp(self):
        if sys.platform == "win32":
            raise SkipTest("Windows has no permission bits.")
        super().setUp()

    def write(self, name, mode, content=b""):
        (path := self.source / name).write_bytes(content or name.encode())
        path.chmod(mode)
        return path

    def offer(self, name, mode):
        return self.network.result(self.ann.share(self.write(name, mode)))

    def privacy(self, node, file, name):
        self.network.result(node.fetch(file, self.root / name))
        return privacy_of((self.root / name).stat().st_mode)

    @property
    def default(self):
        return privacy_of((self.source / "a.txt").stat().st_mode)

    def test_copy_is_private_also_through_a_second_holder(self):
        file = self.offer("pay", 0o600)["file"]
        self.assertEqual(self.privacy(self.bob, file, "first"), 0o077)
        self.ann.unshare(file)
        self.assertEqual(self.privacy(self.join(), file, "second"), 0o077)

    def test_each_file_of_a_combined_look_up_keeps_its_own_privacy(self):
        modes = {"0": 0o644, "1": 0o600, "2": 0o644, "3": 0o640}
        files = {name: self.offer(name, mode)["file"] for name, mode in modes.items()}
        for fetch in [self.bob.fetch(file, self.root / name) for name, file in files.items()]:
            self.network.result(fetch)
        found = [privacy_of((self.root / name).stat().st_mode) for name in modes]
        self.assertEqual(found, [privacy_of(mode) | self.default for mode in modes.values()])

    def test_large_file_of_a_folder_stays_private(self):
        self.write("large", 0o600, LARGE)
        self.share()
        self.assertEqual(self.privacy(self.bob, BytesInMemory.of(LARGE).manifest.id, "large"), 0o077)

    def test_descriptor_of_a_public_file_outranks_a_holder_with_a_private_copy(self):
        descriptor = self.offer("page", 0o600)
        del descriptor["private"]
        self.assertEqual(self.privacy(self.bob, descriptor, "page"), self.default)

    def fetch_with_strict_umask(self, file, name):
        """Make Bob the only holder, with a private copy, as a systemd unit with `UMask=0077` has."""
        umask = os.umask(0o077)
        try:
            self.assertEqual(self.privacy(self.bob, file, name), 0o077)
        finally:
            os.umask(umask)
        self.ann.unshare(file)

    def test_umask_of_a_holder_makes_no_file_private_also_after_its_restart(self):
        public, private = self.offer("page", 0o644)["file"], self.offer("pay", 0o600)["file"]
        self.fetch_with_strict_umask(public, "held page")
        self.fetch_with_strict_umask(private, "held pay")
        for run in "first", "second":
            reader = self.join()
            self.assertEqual(self.privacy(reader, public, f"{run} page"), self.default)
            self.assertEqual(self.privacy(reader, private, f"{run} pay"), 0o077)
            self.network.kill(reader)
            self.network.kill(self.bob)
            self.bob = self.network.restart(self.bob)
            self.network.advance(60)

    def test_fetched_copy_that_is_shared_has_its_own_privacy_also_after_a_restart(self):
        file = self.offer("page", 0o644)["file"]
        self.fetch_with_strict_umask(file, "held")
        self.network.result(self.bob.share(self.root / "held"))
        self.network.kill(self.bob)
        self.network.restart(self.bob)
        self.assertEqual(self.privacy(self.join(), file, "copy"), 0o077)
