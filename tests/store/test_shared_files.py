"""Tests for shared files on disk and in memory."""

import os
from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.errors import FileError
from twisted_p2p.store.shared_files import BytesInMemory, FileOnDisk, FileStat, hash_file


def hashed(path: object) -> FileOnDisk:
    """Run `hash_file` to completion."""
    steps = hash_file(path)  # type: ignore[arg-type]  # some tests pass invalid paths
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]  # StopIteration.value is untyped


class OfferTests(SynchronousTestCase):
    """A file of two and a half pieces."""

    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        self.data = os.urandom(5 * MIN_PIECE_SIZE // 2)
        self.path.write_bytes(self.data)

    def test_file_is_readable_and_has_same_manifest_as_bytes_in_memory(self) -> None:
        offer = hashed(self.path)
        self.assertEqual(offer.read(MIN_PIECE_SIZE - 5, 10), self.data[MIN_PIECE_SIZE - 5 : MIN_PIECE_SIZE + 5])
        self.assertEqual((offer.held, offer.manifest), (0b111, BytesInMemory.of(self.data).manifest))

    def test_modified_replaced_or_removed_file_is_not_served(self) -> None:
        offers = hashed(self.path)
        os.utime(self.path, ns=(0, 1_000))
        self.assertIsNone(offers.read(0, 10))
        offers = hashed(self.path)
        other = Path(self.mktemp())
        other.write_bytes(self.data)
        os.utime(other, ns=(0, 2_000))
        other.replace(self.path)
        self.assertIsNone(offers.read(0, 10))
        offers = hashed(self.path)
        self.path.unlink()
        self.assertIsNone(offers.read(0, 10))

    def test_changed_inode_still_matches_but_does_not_prove_unchanged(self) -> None:
        state = attrs.evolve(FileStat.of(str(self.path)), changed=5)
        other = attrs.evolve(state, inode=state.inode + 1)
        self.assertEqual(
            (state.matches(other), state.proves_unchanged(other), state.proves_unchanged(state)), (True, False, True)
        )

    def test_file_that_changes_during_hashing_is_refused(self) -> None:
        steps = hash_file(self.path)
        next(steps)
        with self.path.open("ab") as file:
            file.write(b"more")
        with self.assertRaisesRegex(FileError, "changed while it was being read"):
            for _ in steps:
                pass

    @posix_only("Windows has no such pipes or devices")
    def test_special_or_missing_file_is_refused_without_blocking(self) -> None:
        pipe = self.mktemp()
        os.mkfifo(pipe)
        for path, why in (
            (pipe, "it is not a regular file"),
            (self.path.parent, "it is not a regular file"),
            ("/dev/zero", "it is not a regular file"),
            (self.mktemp(), "No such file"),
            ("", "the name of a file"),
        ):
            with self.assertRaisesRegex(FileError, why):
                hashed(path)
