"""A watcher publishes only what has come to rest."""

import os
from collections.abc import Callable
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import read_files, write_tree
from twisted_p2p.nodes.folders import publishing, settling
from twisted_p2p.nodes.folders.settling import MAX_SETTLING, RESTLESS_MEMORY, Changes, Settling
from twisted_p2p.store.folders import scanning
from twisted_p2p.store.folders.file_hashing import hash_path

WAIT = 6.0


class WatcherTests(FolderCase):
    def setUp(self) -> None:
        super().setUp()
        self.patch(settling, "MAX_SETTLING", WAIT)

    def published(self, field: str = "folder") -> Any:
        return self.ann.shared_folders[0][field]

    def append(self, path: str) -> None:
        with (self.source / path).open("ab") as file:
            file.write(b"x")

    def seconds_until(self, condition: Callable[[], bool], growing: str = "") -> float:
        """Advance until a condition holds, while a file grows."""
        for step in range(80):
            if condition():
                return step / 2
            if growing:
                self.append(growing)
            self.network.advance(0.5)
        raise self.failureException("The condition does not come true.")

    def test_file_is_not_published_until_it_is_written_completely(self) -> None:
        first = self.share(watch=True)["folder"]
        write_tree(self.source, {"a.txt": b""})
        self.seconds_until(lambda: self.published() != first or (self.source / "a.txt").stat().st_size == 8, "a.txt")
        self.assertEqual(self.published(), first)
        self.assertLessEqual(self.seconds_until(lambda: self.published() != first), 2.5)
        self.fetch()
        self.assertEqual(read_files(self.target)["a.txt"], b"x" * 8)

    def test_explicit_share_publishes_at_once(self) -> None:
        first = self.share(watch=True)["folder"]
        self.append("a.txt")
        self.network.advance(1.2)
        self.append("a.txt")
        self.assertEqual(self.published(), first)
        self.assertNotEqual(self.share()["folder"], first)

    def test_log_delays_only_the_first_version_and_other_files_still_have_to_rest(self) -> None:
        first = self.share(watch=True)["folder"]
        self.assertApproximates(self.seconds_until(lambda: self.published() != first, "log"), WAIT + 1, 1)
        files = self.published("files")
        write_tree(self.source, {"new": b"1"})
        self.assertApproximates(self.seconds_until(lambda: self.published("files") > files, "log"), 2, 0.5)

    def test_logs_that_are_written_in_turn_stop_delaying_versions_but_a_repeated_export_does_not(self) -> None:
        def write_in_turn(seconds: float, write: Callable[[str], object]) -> set[str]:
            versions = set()
            for number in range(int(seconds)):
                write(f"log{number % 3}")
                self.network.advance(1)
                versions.add(self.published())
            return versions

        self.share(watch=True)
        write_in_turn(2 * WAIT + 1, self.append)
        self.assertEqual(len(write_in_turn(4, self.append)), 4)
        sizes = iter(range(100, 0, -1))
        write_tree(self.source, {f"log{number}": b"x" * 200 for number in range(3)})
        self.assertEqual(len(write_in_turn(4, lambda path: write_tree(self.source, {path: b"x" * next(sizes)}))), 1)

    def test_second_look_at_a_large_folder_follows_within_seconds(self) -> None:
        self.patch(publishing, "watch_pause", lambda *_: 300.0)
        first = self.share(watch=True)["folder"]
        self.append("a.txt")
        self.assertLessEqual(self.seconds_until(lambda: self.published() != first), 5)

    def test_second_look_does_not_hash_a_file_again(self) -> None:
        self.patch(scanning, "CTIME_GRANULARITY_NS", 0)
        first, hashed = self.share(watch=True)["folder"], list[str]()
        self.patch(scanning, "hash_path", lambda path: hashed.append(os.path.basename(path)) or hash_path(path))
        self.append("a.txt")
        self.seconds_until(lambda: self.published() != first)
        self.assertEqual(hashed, ["a.txt"])

    def test_file_that_changes_during_each_reading_is_not_at_rest_and_keeps_its_published_content(self) -> None:
        def never_stable(path: str) -> Any:
            hashed = yield from hash_path(path)
            return None if path.endswith("a.txt") else hashed

        first = self.share(watch=True)
        write_tree(self.source, {"a.txt": b"half", "new": b"1"})
        self.network.advance(1.2)
        self.patch(scanning, "hash_path", never_stable)
        self.assertGreater(self.seconds_until(lambda: self.published() != first["folder"], "a.txt"), WAIT - 1)
        self.assertEqual(self.published("size"), first["size"] + 1)

    def test_end_of_the_wait_does_not_publish_files_while_their_pattern_file_is_being_rewritten(self) -> None:
        write_tree(self.root, {"patterns": b".hidden"})
        first = self.share(exclude_from=self.root / "patterns", watch=True)
        self.seconds_until(lambda: (self.source / "a.txt").stat().st_size == len(b"first") + 2 * WAIT + 1, "a.txt")
        write_tree(self.root, {"patterns": b"*.o"})
        self.network.advance(1)
        self.assertEqual(self.published(), first["folder"])

    def test_new_exclusion_does_not_wait_for_a_changing_file(self) -> None:
        write_tree(self.root, {"patterns": b"*.o"})
        files = self.share(exclude_from=self.root / "patterns", watch=True)["files"]
        write_tree(self.root, {"patterns": b"*.o\n.hidden"})
        self.assertLessEqual(self.seconds_until(lambda: self.published("files") < files, "a.txt"), 1.5)


class SettlingTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.settling, self.now = Settling(), 0.0

    def scan(self, *changed: str, after: float = 1.0, grows: bool = False) -> bool:
        self.now += after
        if is_due := self.settling.on_scanned(Changes({*changed}, {*changed} if grows else set()), self.now):
            self.settling.on_published()
        else:
            self.settling.hold_back(object(), {}, self.now)
        return is_due

    def test_two_scans_in_quick_succession_prove_nothing(self) -> None:
        self.assertEqual([self.scan("a"), self.scan(after=0.1), self.scan()], [False, False, True])

    def test_stream_of_new_files_is_published_after_the_wait(self) -> None:
        results = [self.scan(f"{number}") for number in range(int(MAX_SETTLING) + 2)]
        self.assertEqual([number for number, is_due in enumerate(results) if is_due], [MAX_SETTLING])

    def test_file_that_is_exported_again_and_again_never_counts_as_restless(self) -> None:
        for _ in range(3):
            self.assertEqual([self.scan("a", after=MAX_SETTLING), self.scan("a"), self.scan()], [False, False, True])

    def test_restless_file_is_waited_for_again_only_after_a_longer_rest(self) -> None:
        self.assertEqual([self.scan("log"), self.scan("log", after=MAX_SETTLING)], [False, True])
        self.assertEqual([self.scan(), self.scan("log")], [True, True])
        self.assertEqual([self.scan(after=RESTLESS_MEMORY), self.scan("log")], [True, False])

    def test_file_that_is_larger_after_a_long_rest_is_waited_for(self) -> None:
        for _ in range(int(MAX_SETTLING / RESTLESS_MEMORY) + 2):
            self.assertEqual([self.scan("a", after=RESTLESS_MEMORY, grows=True), self.scan()], [False, True])
