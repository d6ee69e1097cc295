"""Tests for the held folders of a node: which versions and copies are served, and how batches are read."""

from pathlib import Path
from types import SimpleNamespace

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.nodes.folders.trees import finish, write_tree
from twisted_p2p.core.folders.batches import INVENTORY, batch_name
from twisted_p2p.nodes.files.disk_threads import DiskThreadPool
from twisted_p2p.nodes.folders.content_server import FolderOffers
from twisted_p2p.nodes.folders.errors import FolderIncomplete
from twisted_p2p.nodes.folders.publishing import MAX_WATCH_INTERVAL, WATCH_INTERVAL, watch_pause
from twisted_p2p.nodes.folders.status_text import folder_problems
from twisted_p2p.store.folders.change_report import FolderResult
from twisted_p2p.store.folders.exclusions import ExcludePatterns
from twisted_p2p.store.folders.scanning import FolderScan
from twisted_p2p.store.folders.served_folders import HeldFolder, SourceSettings
from twisted_p2p.store.shared_files import BytesInMemory

PUBLISHED = SourceSettings([], False, [])


@attrs.define(eq=False)
class LargeFile:
    place: str
    is_intact: bool = True
    manifest = SimpleNamespace(id="large")

    def is_available(self):
        return self.is_intact


class FolderOffersTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.root = Clock(), Path(self.mktemp()).resolve()
        self.offers = FolderOffers(DiskThreadPool(self.clock), None)

    def hold(self, tree, name="a", source=None, large_files=()):
        write_tree(self.root / name, tree)
        scan = FolderScan(str(self.root / name), ExcludePatterns([], [], False, (), None))
        manifest = finish(scan.run())
        held = HeldFolder(scan.root, manifest, BytesInMemory.of(manifest.data), scan.files, None, source)
        held.large_files.extend(large_files)
        self.successResultOf(self.offers.add(held))
        return held

    def result(self, coroutine):
        return self.successResultOf(Deferred.fromCoroutine(coroutine))

    def served(self, *versions):
        return [self.offers.offer_of(held.offer.manifest.id) is not None for held in versions]

    def test_only_the_two_newest_versions_are_served_until_the_folder_is_removed(self):
        versions = [self.hold({name: b"x"}, large_files=[LargeFile(name)]) for name in "abc"]
        self.hold({})
        self.assertEqual(self.served(*versions), [False, True, True])
        self.offers.remove(versions[0].key)
        self.assertEqual((self.served(*versions), self.offers.offer_of("large")), ([False] * 3, None))

    def test_newest_intact_copy_of_a_large_file_is_served(self):
        copies = [LargeFile(name) for name in "abc"]
        self.hold({"a": b"x"}, large_files=copies)
        for copy in reversed(copies):
            self.assertEqual(
                (self.result(self.offers.is_available("large")), self.offers.offer_of("large")), (True, copy)
            )
            copy.is_intact = False
        self.assertEqual([self.result(self.offers.is_available(file)) for file in ("large", "other")], [False, False])

    def test_any_range_of_a_batch_is_read_with_zeros_for_a_changed_file(self):
        held = self.hold({"a": b"123", "b": b"45", "c": b"6789"})
        (self.root / "a" / "b").write_bytes(b"changed")
        batch, content = self.offers.find_batch(held.offer.manifest.id, batch_name([0, 1, 2])), b"123\x00\x006789"
        for offset in range(batch.size):
            for length in 1, 4:
                self.assertEqual(self.successResultOf(batch.read(offset, length)), content[offset : offset + length])
        self.assertIsNone(self.offers.find_batch("other", batch_name([0])))

    def test_copy_is_partial_once_a_file_has_changed_and_its_last_check_has_expired(self):
        for name, change in ("a", lambda path: path.write_bytes(b"changed")), ("b", Path.unlink):
            file = self.hold({name: b"x"}, name).offer.manifest.id
            self.assertFalse(self.result(self.offers.is_partial(file)))
            change(self.root / name / name)
            for pause, is_partial in (0, False), (1, True):
                self.clock.advance(pause)
                self.assertEqual(self.result(self.offers.is_partial(file)), is_partial)

    def test_inventory_of_eight_entries_has_one_byte_and_the_flag(self):
        file = self.hold({name: name.encode() for name in "abcdefgh"}).offer.manifest.id
        (self.root / "a" / "b").unlink()
        self.assertTrue(self.result(self.offers.is_partial(file)))
        part = self.offers.find_batch(file, INVENTORY)
        self.assertEqual((part.size, self.successResultOf(part.read(0, 9))), (2, b"\xfd\x00"))

    def test_repeated_inventory_does_not_visit_the_entries_again(self):
        class Unvisited(list):
            __iter__ = None

        held = self.hold({name: name.encode() for name in "ab"})
        file = held.offer.manifest.id
        (self.root / "a" / "b").unlink()
        self.assertTrue(self.result(self.offers.is_partial(file)))
        first = self.successResultOf(self.offers.find_batch(file, INVENTORY).read(0, 2))
        object.__setattr__(held.manifest, "entries", Unvisited(held.manifest.entries))
        self.assertEqual(self.successResultOf(self.offers.find_batch(file, INVENTORY).read(0, 2)), first)

    def test_failure_to_save_a_published_folder_is_logged_once_and_cleared_by_a_success(self):
        def fail(held):
            raise OSError("No space")

        events = logged(self)
        self.offers.store = SimpleNamespace(save=fail, remove=fail, path=lambda *_: None)
        held = [self.hold({name: b"x"}, source=PUBLISHED) for name in "ab"][-1]
        self.assertEqual((len(texts(events)), [*self.offers.unsaved]), (1, [held.key]))
        self.offers.remove(held.key)
        self.hold({"a": b"x"}, "copy")
        self.assertEqual((len(texts(events)), self.offers.unsaved), (3, {}))


class ReportTests(SynchronousTestCase):
    def test_problems_name_the_first_failed_paths_or_else_the_error(self):
        status = {"failed": {}, "error": "", "updated": 60, "confirmed": True}
        last = "Last success: 1970-01-01 00:01:00 UTC."
        for changes, problems in (
            ({}, []),
            ({"error": "Timed out.", "updated": None}, ["Timed out."]),
            ({"error": "x", "failed": {"a": "why"}}, ["Not fetched: a (why).", last]),
            ({"failed": dict.fromkeys("edcba", "x")}, ["Not fetched: a (x), b (x), c (x) and 2 more.", last]),
            ({"confirmed": False}, ["The publisher has not confirmed this version."]),
        ):
            self.assertEqual(folder_problems(status | changes), problems)

    def test_error_of_an_incomplete_folder_counts_the_paths_that_it_does_not_name(self):
        for paths, end in ("abcde", "'e' (x) to root."), ("gfedcba", "'e' (x) and 2 more to root."):
            result = FolderResult("root")
            result.failed = dict.fromkeys(paths, "x")
            self.assertIn(end, str(FolderIncomplete.of(result)))

    def test_pause_of_a_watcher_follows_the_scan_time_within_limits(self):
        pauses = [watch_pause(*scan) for scan in ((0.01, 10**6), (0.5, 10**6), (9, 5_000), (99, 10**6))]
        self.assertEqual(pauses, [WATCH_INTERVAL, 10, 5, MAX_WATCH_INTERVAL])
