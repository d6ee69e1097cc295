"""An update needs room for only one of its files."""

import random
import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest import SkipTest

from tests.nodes.folders.small_disks import SmallDisks, bytes_used
from tests.nodes.folders.test_sharing import LARGE, FolderCase
from tests.nodes.folders.trees import write_tree
from twisted_p2p.store.folders import apply_manifest, staging_room
from twisted_p2p.store.folders.staging_room import DownloadPhase, StagingRoom
from twisted_p2p.store.folders.update_plan import BLOCK_BYTES
from twisted_p2p.store.partial_downloads import PartFile, supports_holes
from twisted_p2p.store.shared_files import BytesInMemory

NAMES = "abc"


class SmallDiskTests(FolderCase):
    def setUp(self) -> None:
        super().setUp()
        self.rng, self.disks = random.Random(1), SmallDisks()
        self.patch(staging_room, "HEADROOM", 0)
        write_tree(self.source, self.new_contents())

    def new_contents(self) -> dict[str, bytes]:
        return {name: self.rng.randbytes(len(LARGE)) for name in NAMES}

    def update(self, contents: dict[str, bytes], free: float) -> int:
        """Update the target on a disk that has `free` files' worth of space. Return the bytes transferred."""
        write_tree(self.source, contents)
        self.disks.sizes[self.target] = bytes_used(self.target) + int(free * len(LARGE))
        with self.disks.enforced():
            result = self.fetch(self.share())
        self.assert_equal_trees()
        self.assertEqual(self.disks.failed_writes, 0)
        return result.transferred

    def test_files_are_replaced_in_turn(self) -> None:
        self.fetch(self.share())
        self.update(self.new_contents(), free=1.1)

    def test_room_for_new_files_is_set_aside(self) -> None:
        self.fetch(self.share())
        rooms = list[StagingRoom]()
        self.patch(apply_manifest, "StagingRoom", lambda *fields: rooms.append(StagingRoom(*fields)) or rooms[-1])
        self.update(self.new_contents() | {"0": LARGE, "1": LARGE[:500_000]}, free=2.6)
        self.assertApproximates(rooms[0].spare, 1.6 * len(LARGE) - 500_000, 10_000)

    def test_room_for_a_batch_has_a_partial_block_for_each_small_file(self) -> None:
        self.fetch(self.share())
        rooms = list[StagingRoom]()
        self.patch(apply_manifest, "StagingRoom", lambda *fields: rooms.append(StagingRoom(*fields)) or rooms[-1])
        self.update(self.new_contents() | {f"page{number}": bytes([number + 1]) for number in range(3)}, free=2)
        self.assertEqual(rooms[0].batch, 3 * BLOCK_BYTES)

    def test_phase_of_a_file_depends_on_the_room_that_remains_for_its_old_version(self) -> None:
        room = StagingRoom(spare=100, overlaps={str(size): size for size in (70, 71, 100, 101)}, batch=30)
        self.assertEqual(
            [*map(room.phase, room.overlaps)],
            [
                DownloadPhase.WITH_BATCHES,
                DownloadPhase.BEFORE_BATCHES,
                DownloadPhase.BEFORE_BATCHES,
                DownloadPhase.FIRST,
            ],
        )

    def test_local_content_is_copied_as_far_as_it_fits(self) -> None:
        contents = self.new_contents()
        write_tree(self.source, {f"next/{name}": data for name, data in contents.items()})
        self.fetch(self.share())
        self.assertEqual(self.update(contents, free=2.1), len(LARGE))

    def test_new_files_are_copied_locally_even_into_the_headroom(self) -> None:
        self.fetch(self.share())
        self.patch(staging_room, "HEADROOM", 9 * len(LARGE))
        self.assertEqual(self.update({f"{name}2": (self.source / name).read_bytes() for name in NAMES}, free=3.1), 0)

    def test_disk_that_reports_no_size_limits_nothing(self) -> None:
        self.fetch(self.share())
        write_tree(self.source, {"a": (self.source / "b").read_bytes(), "b": (self.source / "a").read_bytes()})
        self.patch(shutil, "disk_usage", lambda _: SimpleNamespace(total=0, free=0))
        self.assertEqual(self.fetch(self.share()).transferred, 0)

    def test_sparse_file_counts_with_its_allocated_size_and_waits_for_the_switch(self) -> None:
        if not supports_holes(str(self.root)):
            raise SkipTest("needs a file system with sparse files")
        size = 4 * len(LARGE)
        write_tree(self.source, {"image": bytes(size)})
        self.fetch(self.share())
        write_tree(self.source, {"image": b"1".ljust(size, b"\0")})
        self.patch(shutil, "disk_usage", lambda _: SimpleNamespace(total=10 * size, free=1.5 * size))
        self.assertFalse(self.fetch(self.share()).lacked_room)
        self.assert_equal_trees()

    def test_disk_that_is_full_of_partial_files_keeps_only_the_largest(self) -> None:
        if not supports_holes(str(self.root)):
            raise SkipTest("needs a file system with sparse files")
        self.fetch(self.share())
        contents, staging = self.new_contents(), Path(self.target, ".p2p-sync", "staging")
        staging.mkdir()
        for data, pieces in zip(contents.values(), (1, 3, 1), strict=True):
            manifest = BytesInMemory.of(data).manifest
            part = PartFile(str(staging / manifest.id), manifest)
            [*part.begin()]
            for number in range(pieces):
                part.write(number, data[number * manifest.piece :][: manifest.piece])
            part.close()
        self.assertEqual(self.update(contents, free=0), 3 * len(LARGE) - 3 * manifest.piece)
