"""Tests for resumable downloads into `.part` files."""

import contextlib
import errno
import os
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.core.files.manifest import HASH_SIZE, MIN_PIECE_SIZE, Manifest, piece_count
from twisted_p2p.errors import FileError
from twisted_p2p.store import partial_downloads
from twisted_p2p.store.partial_downloads import PartFile, _open_parts
from twisted_p2p.store.shared_files import BytesInMemory
from twisted_p2p.system import disk


class PartFileTests(SynchronousTestCase):
    """A file of three pieces, the last of which is short."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.path = self.folder / "film.mkv"
        self.part = self.folder / "film.mkv.part"
        self.data = os.urandom(2 * MIN_PIECE_SIZE + 5)
        self.manifest = BytesInMemory.of(self.data).manifest

    @posix_only("named pipes")
    def test_pipe_or_link_to_a_stream_is_never_replaced(self) -> None:
        begun = self.open(may_replace=True)
        os.mkfifo(self.path)
        (self.folder / "link").symlink_to(self.path.name)
        (self.folder / "stdout").symlink_to("/proc/self/fd/1")
        self.assertRaises(FileError, begun.finish)
        for name in self.path.name, "link", "stdout":
            steps = PartFile(str(self.folder / name), self.manifest, may_replace=True).begin()
            self.assertIn("is a device, pipe", str(self.assertRaises(FileError, list, steps)))
        self.assertTrue(self.path.is_fifo())

    def open(self, may_replace: bool = False) -> PartFile:
        part = PartFile(str(self.path), self.manifest, may_replace)
        self.addCleanup(part.close)
        for _ in part.begin():
            pass
        return part

    def write(self, part: PartFile, *numbers: int) -> None:
        for number in numbers:
            begin, length = self.manifest.extent(number)
            part.write(number, self.data[begin : begin + length])

    def test_finish_renames_complete_file_and_leaves_nothing_else(self) -> None:
        part = self.open()
        self.assertEqual(part.held, 0)
        self.write(part, 2, 0)
        self.assertEqual(part.read(0, 10), self.data[:10])
        self.assertFalse(self.path.exists())
        self.write(part, 1)
        part.finish()
        self.assertEqual(os.listdir(self.folder), ["film.mkv"])
        self.assertEqual(self.path.read_bytes(), self.data)

    def test_resume_keeps_only_complete_pieces(self) -> None:
        part = self.open()
        self.write(part, 0, 2)
        part.close()
        with self.part.open("r+b") as file:
            file.seek(MIN_PIECE_SIZE)
            file.write(self.data[MIN_PIECE_SIZE : MIN_PIECE_SIZE + 100])
        part = self.open()
        self.assertEqual(part.held, 0b101)
        self.write(part, 1)
        part.finish()
        self.assertEqual(self.path.read_bytes(), self.data)

    def test_complete_part_file_without_trailer_is_finished(self) -> None:
        """A process was killed just before the rename."""
        self.part.write_bytes(self.data)
        part = self.open()
        self.assertEqual(part.held, 0b111)
        part.finish()
        self.assertEqual(self.path.read_bytes(), self.data)

    def test_unrelated_part_file_is_untouched_and_another_name_is_used(self) -> None:
        """This holds even if it has the same size."""
        for content in (b"diary", bytes(len(self.data))):
            self.part.write_bytes(content)
            part = self.open()
            self.write(part, 0, 1, 2)
            part.finish()
            self.assertEqual((self.part.read_bytes(), self.path.read_bytes()), (content, self.data))
            self.assertEqual(len(os.listdir(self.folder)), 2)
            self.path.unlink()

    def test_abandoned_download_of_another_file_is_replaced(self) -> None:
        """An active download is not replaced."""
        older = PartFile(str(self.path), BytesInMemory.of(b"x" * 5 * MIN_PIECE_SIZE).manifest)
        self.addCleanup(older.close)
        for _ in older.begin():
            pass
        older.write(1, b"x" * MIN_PIECE_SIZE)
        self.assertRaisesRegex(FileError, "is already being fetched", self.open)
        older.close()
        part = self.open()
        self.assertEqual((part.held, os.listdir(self.folder)), (0, ["film.mkv.part"]))
        self.write(part, 0, 1, 2)
        part.finish()
        self.assertEqual(self.path.read_bytes(), self.data)

    def test_abandoned_download_of_a_longer_or_shorter_version_keeps_its_equal_pieces(self) -> None:
        first = self.data[:MIN_PIECE_SIZE]
        for rest in b"x", b"x" * 9 * MIN_PIECE_SIZE:
            older = PartFile(str(self.path), BytesInMemory.of(first + rest).manifest)
            [*older.begin()]
            older.write(0, first)
            older.write(1, rest[:MIN_PIECE_SIZE])
            older.close()
            part = self.open()
            self.assertEqual(part.held, 1)
            part.close()
            part = self.open()
            self.assertEqual((part.held, part.part), (1, str(self.part)))
            part.close()
            self.part.unlink()

    @posix_only("Windows has no permission bits")
    def test_private_file_is_private_when_it_is_created_or_resumed_or_replaces_a_public_one(self) -> None:
        self.addCleanup(os.umask, os.umask(0o022))
        manifest = BytesInMemory.of(b"key").manifest
        for private, mode in (0o007, 0o640), (0o077, 0o600):
            part = PartFile(str(self.path), manifest, may_replace=True, private=private)
            with mock.patch.object(os, "chmod") if private == 0o007 else contextlib.nullcontext():
                [*part.begin()]
            self.assertEqual(self.part.stat().st_mode & 0o777, mode)
            part.close()
        self.path.write_bytes(b"public")
        [*part.begin()]
        part.write(0, b"key")
        part.finish()
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o600)

    def test_without_locks_duplicate_fetch_is_refused_and_other_download_is_untouched(self) -> None:

        def lock(file: int, is_shared: bool = False) -> None:
            raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

        self.patch(disk, "lock", lock)
        first = self.open()
        self.assertRaisesRegex(FileError, "is already being fetched", self.open)
        self.write(first, 0)
        first.close()
        self.assertEqual(self.open().held, 1)
        self.data = self.data[::-1]
        self.manifest = BytesInMemory.of(self.data).manifest
        self.addCleanup(_open_parts.clear)
        _open_parts.clear()  # as if another process had it
        part = self.open()
        self.write(part, 0, 1, 2)
        part.finish()
        self.assertEqual(sorted(os.listdir(self.folder)), ["film.mkv", "film.mkv.part"])

    def test_part_file_of_another_user_is_refused_unless_disk_has_one_owner(self) -> None:
        """On FAT or a NAS, all files have the same owner."""
        part = self.open()
        self.write(part, 0)
        part.close()
        user = disk.user_id()
        self.patch(disk, "user_id", lambda: user + 1)
        self.assertEqual(self.open().held, 1)
        self.assertEqual(os.listdir(self.folder), ["film.mkv.part"])
        self.patch(partial_downloads, "new_file_owner", lambda part: user + 1)
        _open_parts.clear()
        self.assertRaisesRegex(FileError, "belongs to another user", self.open)

    def test_irreplaceable_file_is_overwritten_in_place(self) -> None:
        """An example is a file that is bind-mounted into a container."""
        self.path.write_bytes(b"x" * 3 * MIN_PIECE_SIZE)
        inode = self.path.stat().st_ino
        part = self.open(may_replace=True)
        self.write(part, 0, 1, 2)

        def replace(old: str, new: str) -> None:
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))

        self.patch(os, "replace", replace)
        part.finish()
        self.assertEqual((self.path.read_bytes(), self.path.stat().st_ino), (self.data, inode))
        self.assertEqual(os.listdir(self.folder), ["film.mkv"])

    @posix_only("creating symbolic links requires a privilege on Windows")
    def test_symlink_in_place_of_part_file_is_not_followed(self) -> None:
        target = self.folder / "target"
        target.write_bytes(b"")
        self.part.symlink_to(target)
        self.assertRaises(FileError, self.open)
        self.assertEqual(target.read_bytes(), b"")

    def test_existing_destination_is_replaced_only_on_request(self) -> None:
        """This includes a file that appears during the download."""
        part = self.open()
        self.write(part, 0, 1, 2)
        self.path.write_bytes(b"mine")
        self.assertRaises(FileError, part.finish)
        self.assertRaises(FileError, self.open)
        self.assertEqual(self.path.read_bytes(), b"mine")
        part.close()
        part = self.open(may_replace=True)
        part.finish()
        self.assertEqual(self.path.read_bytes(), self.data)

    def test_concurrent_fetch_to_same_path_is_refused(self) -> None:
        self.open()
        with self.assertRaisesRegex(FileError, "is already being fetched"):
            self.open()

    def test_name_of_maximum_length_can_be_fetched_and_resumed(self) -> None:
        for name in ("x" * 251 + ".mkv", "ü" * 127):
            self.path = self.folder / name
            part = self.open()
            self.write(part, 0)
            part.close()
            part = self.open()
            self.assertEqual(part.held, 1)
            self.write(part, 1, 2)
            part.finish()
            self.assertEqual(self.path.read_bytes(), self.data)
            self.path.unlink()
        self.assertEqual(os.listdir(self.folder), [])

    def test_file_larger_than_free_space_is_refused_before_writing(self) -> None:
        size = 2**44
        self.manifest = Manifest(size, bytes(HASH_SIZE * piece_count(size)))
        with self.assertRaisesRegex(FileError, "Not enough disk space: .*film.mkv needs 17,592,186 MB, but only"):
            self.open()
        self.assertEqual(os.listdir(self.folder), [])

    def test_missing_folder_is_reported(self) -> None:
        self.path = self.folder / "none" / "film.mkv"
        with self.assertRaisesRegex(FileError, "the folder does not exist"):
            self.open()
