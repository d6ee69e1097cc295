"""A new copy of a private folder or file is private, and an existing one keeps its mode."""

import os
from pathlib import Path
from typing import Any

from tests.nodes.folders.test_sharing import FolderCase
from tests.systems import posix_only
from twisted_p2p.core.folders.manifest import EXTENDED_HEADER, FolderManifest

needs_modes = posix_only("Windows has no permission bits")


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


class PrivateCopyTests(FolderCase):
    def setUp(self) -> None:
        self.addCleanup(os.umask, os.umask(0o022))
        super().setUp()
        self.file = self.source / "a.txt"

    def share_file(self, bits: int) -> Any:
        self.file.chmod(bits)
        return self.network.result(self.ann.share(self.file))

    @needs_modes
    def test_new_target_is_as_private_as_its_source(self) -> None:
        for bits in 0o700, 0o750, 0o755:
            self.source.chmod(bits)
            self.target = self.root / f"{bits:o}"
            result = self.fetch(self.share()["folder"])
            self.assertEqual((mode(self.target), mode(self.target / "a.txt"), result.skipped), (bits, 0o644, {}))

    @needs_modes
    def test_existing_target_keeps_its_mode(self) -> None:
        self.source.chmod(0o700)
        self.target.mkdir()
        self.fetch(self.share())
        self.assertEqual(mode(self.target), 0o755)

    def test_unknown_reason_for_the_root_means_private(self) -> None:
        manifest = FolderManifest.parse(EXTENDED_HEADER + b'{"type":"skipped","path":".","reason":"new"}\n')
        self.assertEqual((manifest.private, manifest.skipped), (0o077, {}))

    @needs_modes
    def test_new_file_is_as_private_as_its_source(self) -> None:
        for bits in 0o600, 0o640, 0o644:
            copy = self.root / f"{bits:o}"
            self.network.result(self.bob.fetch(self.share_file(bits), copy))
            self.assertEqual(mode(copy), bits)

    @needs_modes
    def test_replaced_file_keeps_its_mode(self) -> None:
        self.target.write_bytes(b"old")
        self.network.result(self.bob.fetch(self.share_file(0o600), self.target, overwrite=True))
        self.assertEqual((self.target.read_bytes(), mode(self.target)), (b"first", 0o644))

    @needs_modes
    def test_list_of_shared_files_has_the_current_privacy(self) -> None:
        self.assertNotIn("private", self.share_file(0o644))
        self.file.chmod(0o600)
        self.assertEqual(self.ann.shared[0]["private"], 0o077)
        self.file.chmod(0o644)
        self.assertNotIn("private", self.ann.shared[0])
