"""Tests for `share` and `fetch` in an in-memory network, where pieces are transferred with direct requests."""

import os
import shutil
from pathlib import Path
from typing import Any

import attrs
from twisted.internet.defer import CancelledError
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.store.test_shared_files import hashed
from twisted_p2p import FileAbsent, FileError, NoAnswer, NotRunning, Progress
from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.nodes.files.file_manager import MAX_IN_MEMORY_BYTES
from twisted_p2p.nodes.node import Node
from twisted_p2p.store.partial_downloads import PartFile
from twisted_p2p.store.shared_files import FileStat
from twisted_p2p.store.shared_files_db import SharedFilesDatabase
from twisted_p2p.testing import MemoryNetwork


class FileTestCase(SynchronousTestCase):
    """A network of four nodes, and a file of six pieces."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(2)
        self.alice, *self.others = [self.network.node() for _ in range(4)]
        self.network.settle()
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.data = os.urandom(5 * MIN_PIECE_SIZE + 1_000)
        self.film = Path(self.mktemp())
        self.film.write_bytes(self.data)
        self.film.chmod(0o644)

    def share(self, name: str | None = "film.mkv") -> dict[str, Any]:
        descriptor: dict[str, Any] = self.network.result(self.alice.share(self.film, name))
        return descriptor


class FetchCase(FileTestCase):
    """The fixture of `FetchTests`, which the long tests share."""

    def has_begun(self, part: Path) -> bool:
        """Return whether more than one piece has been written."""
        data = part.read_bytes()[: len(self.data)] if part.exists() else b""
        pieces = (data[begin : begin + MIN_PIECE_SIZE] for begin in range(0, len(data), MIN_PIECE_SIZE))
        return sum(piece != bytes(len(piece)) for piece in pieces) > 1

    def has_some(self, descriptor: dict[str, Any]) -> bool:
        """Return whether the fetching node has at least one piece."""
        offer = self.others[0].serving.offers.get(descriptor["file"])
        return offer is not None and bool(offer.held)


class FetchTests(FetchCase):
    """Tests for the results and errors of `share` and `fetch`."""

    def test_broadcast_descriptor_fetches_the_file_into_a_folder_under_its_name(self) -> None:
        received: list[Any] = []
        self.others[0].on_message(lambda message: received.append(message.message), topic="films")
        descriptor = self.share()
        self.assertEqual(descriptor, {"file": descriptor["file"], "size": len(self.data), "name": "film.mkv"})
        self.alice.broadcast(descriptor, topic="films")
        self.network.settle()
        told: list[Progress] = []
        place = self.network.result(self.others[0].fetch(received[0], self.folder, progress=told.append))
        self.assertEqual(place, str(self.folder.absolute() / "film.mkv"))
        self.assertEqual(Path(place).read_bytes(), self.data)
        self.assertEqual(os.listdir(self.folder), ["film.mkv"])
        self.assertEqual((told[0].done, told[-1]), (0, Progress(len(self.data), len(self.data), 1)))
        self.assertEqual(str(told[-1]), "1.3 of 1.3 MB from 1 peer")

    def test_fetched_file_is_served_after_the_original_holder_dies(self) -> None:
        descriptor = self.share()
        self.network.result(self.others[0].fetch(descriptor, self.folder))
        self.network.kill(self.alice)
        self.assertEqual(self.network.result(self.others[1].fetch(descriptor["file"])), self.data)

    def test_concurrent_small_fetches_do_not_delay_the_polls_of_the_application(self) -> None:
        node, began = self.others[0], self.network.world.now
        holders = [self.alice, *self.others[1:]]
        album = [self.network.result(holders[number % 3].share(b"%d" % number)) for number in range(100)]
        fetching = [node.fetch(descriptor) for descriptor in album]
        asked = node.ask_all("how are you?", topic="mood", timeout=2)
        self.network.advance(2.5)
        self.successResultOf(asked)
        self.assertEqual([self.network.result(each) for each in fetching], [b"%d" % number for number in range(100)])
        self.assertLess(self.network.world.now - began, 10)

    def test_bytes_can_be_shared_from_empty_up_to_the_memory_limit(self) -> None:
        for data in (b"", b"x", bytes(MIN_PIECE_SIZE + 1)):
            descriptor = self.network.result(self.alice.share(data))
            self.assertEqual({*descriptor}, {"file", "size"})
            self.assertEqual(self.network.result(self.others[0].fetch(descriptor)), data)
            self.assertEqual(self.network.result(self.alice.fetch(descriptor)), data)
        with self.assertRaisesRegex(FileError, "64 MiB"):
            self.network.result(self.alice.share(bytes(MAX_IN_MEMORY_BYTES)))

    def test_memory_limit_counts_equal_bytes_once_and_its_error_names_the_total_and_unshare(self) -> None:
        weights, newer = bytes(40 << 20), b"x" * (30 << 20)
        first = self.network.result(self.alice.share(weights, "weights"))
        self.assertEqual(self.network.result(self.alice.share(weights, "weights")), first)
        with self.assertRaisesRegex(FileError, "already shares 41,943,040.*64 MiB in total.*unshare"):
            self.network.result(self.alice.share(newer))
        self.alice.unshare(first)
        self.assertEqual(self.network.result(self.alice.share(newer))["size"], len(newer))

    def test_memory_limit_counts_the_bytes_of_a_view_and_not_its_items(self) -> None:
        floats: Any = memoryview(bytes(MAX_IN_MEMORY_BYTES + 8)).cast("d")
        with self.assertRaisesRegex(FileError, "more than 64 MiB"):
            self.network.result(self.alice.share(floats))

    def test_unknown_file_raises_file_absent_at_the_timeout(self) -> None:
        began = self.network.world.now
        with self.assertRaisesRegex(FileAbsent, "for 20 s, and all live peers deny having it"):
            self.network.result(self.others[0].fetch("0" * 64, timeout=20))
        self.assertEqual(round(self.network.world.now - began), 20)

    def test_fetch_finds_a_holder_that_appears_later(self) -> None:
        descriptor = self.share()
        self.assertTrue(self.alice.unshare(descriptor))
        self.assertFalse(self.alice.unshare(descriptor))
        fetching = self.others[0].fetch(descriptor)
        self.network.advance(10)
        self.assertNoResult(fetching)
        self.share()
        self.assertEqual(self.network.result(fetching), self.data)

    def test_interrupted_fetch_resumes_from_the_partial_file(self) -> None:
        descriptor = self.share()
        fetching = self.others[0].fetch(descriptor, self.folder)
        part = self.folder / "film.mkv.part"
        self.network.world.run_until(lambda: self.has_begun(part), 10)
        fetching.cancel()
        self.failureResultOf(fetching, CancelledError)
        self.network.advance(1)
        told: list[Progress] = []
        place = self.network.result(self.others[1].fetch(descriptor, self.folder, progress=told.append))
        self.assertGreater(told[0].done, 0)
        self.assertEqual(Path(place).read_bytes(), self.data)

    def test_losing_the_only_holder_mentions_resuming_only_for_a_fetch_to_disk(self) -> None:
        descriptor = self.share()
        for place, words in ((self.folder, "The next fetch resumes from the stored pieces.$"), (None, "is running.$")):
            fetching = self.others[0].fetch(descriptor, place, timeout=20)
            self.assertTrue(self.network.world.run_until(lambda: self.has_some(descriptor), 10))
            self.network.partition([self.alice], self.others)
            with self.assertRaisesRegex(NoAnswer, words):
                self.network.result(fetching)
            self.network.heal()
            self.network.settle()

    def test_full_disk_fails_the_fetch_and_a_retry_resumes_it(self) -> None:
        descriptor, write, room = self.share(), PartFile.write, [3]

        def write_some(part: PartFile, number: int, data: bytes) -> None:
            if not room[0]:
                raise FileError("The disk is full.")
            room[0] -= 1
            write(part, number, data)

        self.patch(PartFile, "write", write_some)
        self.assertRaisesRegex(FileError, "full", self.network.result, self.others[0].fetch(descriptor, self.folder))
        self.assertEqual(os.listdir(self.folder), ["film.mkv.part"])
        room[0] = 3
        place = self.network.result(self.others[0].fetch(descriptor, self.folder))
        self.assertEqual((Path(place).read_bytes(), room), (self.data, [0]))

    def test_cancelling_one_of_two_fetches_of_a_file_lets_the_other_finish_and_be_offered(self) -> None:
        descriptor = self.share()
        self.alice.unshare(descriptor)
        node = self.others[0]
        given_up, fetching = (node.fetch(descriptor, self.folder / name) for name in "ab")
        self.share()
        part = self.folder / "b.part"
        self.network.world.run_until(lambda: self.has_begun(part), 10)
        given_up.cancel()
        self.failureResultOf(given_up, CancelledError)
        self.assertEqual(self.network.result(fetching), str(self.folder.absolute() / "b"))
        self.assertEqual([each["name"] for each in node.shared], ["b"])

    def test_fetch_retries_until_a_busy_holder_has_capacity(self) -> None:
        descriptor, busy = self.share(), [True]
        self.alice._Node__parts.files.serving.pause_while(lambda: bool(busy))
        fetching = self.others[0].fetch(descriptor)
        self.network.advance(10)
        self.assertNoResult(fetching)
        busy.clear()
        self.assertEqual(self.network.result(fetching), self.data)

    def test_file_modified_after_sharing_is_withdrawn(self) -> None:
        descriptor = self.share()
        os.utime(self.film, ns=(0, 1))
        self.assertRaises(NoAnswer, self.network.result, self.others[0].fetch(descriptor, timeout=5))
        self.assertFalse(self.alice.unshare(descriptor))

    def test_file_replaced_by_a_copy_with_the_same_size_and_mtime_stays_offered(self) -> None:
        """Restoring a backup has this effect."""
        descriptor = self.share()
        copy = Path(shutil.copy2(self.film, self.folder / "copy"))
        copy.replace(self.film)
        self.assertEqual(self.network.result(self.others[0].fetch(descriptor)), self.data)

    def test_absent_file_is_offered_again_on_return_unless_it_was_unshared(self) -> None:
        descriptor = self.share()
        away = self.film.with_suffix(".away")
        self.film.rename(away)
        self.assertRaises(NoAnswer, self.network.result, self.others[0].fetch(descriptor, timeout=5))
        self.assertEqual(self.alice.shared, [])
        away.rename(self.film)
        self.assertEqual(self.network.result(self.others[0].fetch(descriptor)), self.data)
        self.film.rename(away)
        self.assertEqual(self.alice.shared, [])
        self.assertTrue(self.alice.unshare(descriptor))
        away.rename(self.film)
        self.assertEqual(self.alice.shared, [])

    def test_listing_an_absent_file_does_not_delay_the_next_fetch(self) -> None:
        """A file that was listed while its disk was unplugged is served at once when the disk is back."""
        descriptor = self.share()
        away = self.film.with_suffix(".away")
        self.film.rename(away)
        self.assertEqual(self.alice.shared, [])
        away.rename(self.film)
        self.assertEqual(self.network.result(self.others[0].fetch(descriptor, timeout=1)), self.data)

    def test_deleted_local_copy_is_fetched_again_from_other_peers(self) -> None:
        descriptor = self.share()
        for _ in range(2):
            place = self.network.result(self.others[0].fetch(descriptor, self.folder))
            self.assertEqual(Path(place).read_bytes(), self.data)
            Path(place).unlink()

    def test_another_copy_is_served_when_the_offered_one_changes_or_disappears(self) -> None:
        descriptor = self.share()
        copies = [self.folder / name for name in "abc"]
        for copy in copies:
            copy.write_bytes(self.data)
            self.network.result(self.alice.share(copy))
        copies[2].unlink()
        copies[1].write_bytes(b"else")
        self.assertEqual([each["name"] for each in self.alice.shared], ["film.mkv", "a"])
        copies[0].unlink()
        self.assertEqual(self.network.result(self.others[0].fetch(descriptor)), self.data)
        self.assertNotEqual(self.network.result(self.alice.share(copies[1]))["file"], descriptor["file"])
        self.assertTrue(self.alice.unshare(descriptor))
        self.assertEqual([each["name"] for each in self.alice.shared], ["b"])

    def test_existing_file_is_replaced_only_with_overwrite(self) -> None:
        descriptor = self.share()
        mine = self.folder / "film.mkv"
        mine.write_bytes(b"mine")
        for path in (self.folder, mine):
            self.assertRaises(FileError, self.network.result, self.others[0].fetch(descriptor, path))
        self.assertEqual(mine.read_bytes(), b"mine")
        self.network.result(self.others[0].fetch(descriptor, mine, overwrite=True))
        self.assertEqual(mine.read_bytes(), self.data)

    def test_missing_parent_folder_fails_immediately_but_the_last_folder_is_created(self) -> None:
        place = self.network.result(self.others[0].fetch(self.share(), f"{self.folder}/films/"))
        self.assertEqual(place, str(self.folder.absolute() / "films" / "film.mkv"))
        for path in (self.folder / "none" / "x", f"{self.folder}/none/none/", f"{self.film}/"):
            self.assertRaisesRegex(
                FileError,
                "the folder .* does not exist",
                self.failureResultOf(self.alice.fetch("0" * 64, path)).raiseException,
            )

    def test_announced_name_cannot_escape_the_destination_folder(self) -> None:
        for name, safe in (("../../film.mkv", "film.mkv"), ("/etc/x", "x"), ("C:\\nul", "_nul"), (5, "")):
            descriptor = self.share() | {"name": name}
            place = self.network.result(self.others[0].fetch(descriptor, self.folder))
            self.assertEqual(place, str(self.folder.absolute() / (safe or descriptor["file"][:16])))

    def test_invalid_arguments_and_a_stopped_node_fail_immediately(self) -> None:
        fetch = self.others[0].fetch
        self.assertRaises(TypeError, fetch, 5)
        self.assertRaises(ValueError, fetch, "film.mkv")
        self.assertRaises(ValueError, fetch, {"file": "0" * 64, "size": -1})
        self.assertRaises(TypeError, fetch, "0" * 64, progress=5)
        waiting = fetch("0" * 64)
        self.others[0].stopService()
        self.failureResultOf(waiting, NotRunning)
        self.assertRaises(NotRunning, fetch, "0" * 64)


class RestartCase(FileTestCase):
    """The fixture of `RestartTests`, which the long tests share."""

    def start(self) -> Node:
        """Start a node that uses the persisted offers."""
        node = self.network.node(start=False, join=[self.others[0]])
        # As in PeerService
        node.shell.offers = self.kept = SharedFilesDatabase(self.folder / "files.sqlite")  # type: ignore[attr-defined]
        node.startService()
        self.addCleanup(lambda kept: kept.close(), self.kept)
        self.network.settle()
        return node

    def restart(self, node: Node) -> Node:
        self.network.kill(node)
        self.kept.close()
        return self.start()


class RestartTests(RestartCase):
    """A node is killed, and restarts with its persisted offers."""

    def test_each_of_two_equal_files_is_listed_with_its_privacy_after_a_restart(self) -> None:
        node, paths = self.start(), [self.folder.absolute() / name for name in "ab"]
        for path in paths:
            path.write_bytes(b"pay")
            path.chmod(0o600)
        shared = [self.network.result(node.share(path)) | {"path": str(path)} for path in paths]
        self.assertEqual(self.restart(node).shared, shared)

    def test_withdrawing_one_of_two_equal_files_twice_after_a_restart_leaves_the_other(self) -> None:
        node, paths = self.start(), [self.folder.absolute() / name for name in "ab"]
        for path in paths:
            path.write_bytes(b"pay")
        first, _ = [self.network.result(node.share(path)) for path in paths]
        node = self.restart(node)
        self.assertEqual([node.unshare(first) for _ in range(2)], [True, False])
        self.assertEqual([each["name"] for each in self.restart(node).shared], ["b"])

    def test_shared_and_fetched_files_are_offered_after_a_restart_but_unshared_ones_are_not(self) -> None:
        self.film.chmod(0o600)
        node, theirs = self.start(), self.share()
        fetched = self.network.result(node.fetch(theirs, self.folder))
        own = [self.network.result(node.share(path)) for path in (__file__, os.__file__)]
        self.network.result(node.share(b"bytes"))
        self.assertEqual(len(node.shared), 4)
        node.unshare(own[1])
        self.network.kill(self.alice)
        node = self.restart(node)
        self.assertEqual(node.shared, [theirs | {"path": fetched}, own[0] | {"path": __file__}])
        self.assertEqual(self.network.result(self.others[0].fetch(theirs)), self.data)

    def test_files_changed_or_removed_during_downtime_are_logged_and_not_offered(self) -> None:
        """A changed file is logged once, and an absent file at each start."""
        node = self.start()
        for number in range(3):
            path = self.folder / f"{number}"
            path.write_text(f"{number}", encoding="utf-8")
            self.network.result(node.share(path))
        with capturedLogs() as logged:
            (self.folder / "0").unlink()
            os.utime(self.folder / "1", ns=(0, 1_000))
            node = self.restart(self.restart(node))
        self.assertEqual([each["name"] for each in node.shared], ["2"])
        told = [event["named"] for event in logged if "named" in event]
        self.assertEqual(told, [str(self.folder.absolute() / f"{number}") for number in (1, 0, 0)])

    def test_modified_copy_is_rehashed_although_the_original_is_unchanged(self) -> None:
        node = self.start()
        copy = self.folder / "copy"
        copy.write_bytes(self.data)
        self.network.result(node.share(copy))
        descriptor = self.network.result(node.share(self.film))
        node._Node__parts.files.serving.offer(attrs.evolve(hashed(self.film), state=FileStat.of(str(self.film))))
        copy.write_bytes(b"else")
        self.assertNotEqual(self.network.result(node.share(copy))["file"], descriptor["file"])


class EqualContentTests(FileTestCase):
    """Alice shares the same content twice, under the names "a" and "b"."""

    def share_both(self, in_memory: str = "") -> list[dict[str, Any]]:
        for name in "ab":
            (self.folder / name).write_bytes(b"black")
        sources = {name: b"black" if name in in_memory else self.folder / name for name in "ab"}
        return [self.network.result(self.alice.share(source, name)) for name, source in sources.items()]

    def test_withdrawing_one_leaves_the_other(self) -> None:
        for in_memory in "", "ab", "b":
            for order in 1, -1:
                first, second = self.share_both(in_memory)[::order]
                self.assertTrue(self.alice.unshare(first))
                self.assertEqual([each["name"] for each in self.alice.shared], [second["name"]])
                self.assertEqual(self.network.result(self.others[0].fetch(second)), b"black")
                self.assertTrue(self.alice.unshare(second))
                self.assertEqual((self.alice.shared, self.alice.serving.in_memory), ([], 0))

    def test_withdrawing_bytes_without_a_name_leaves_named_ones(self) -> None:
        self.share_both("ab")
        self.assertTrue(self.alice.unshare(self.network.result(self.alice.share(b"black"))))
        self.assertEqual([each["name"] for each in self.alice.shared], ["a", "b"])

    def test_withdrawing_one_twice_leaves_the_other(self) -> None:
        first, _ = self.share_both()
        self.assertEqual([self.alice.unshare(first) for _ in range(2)], [True, False])
        self.assertEqual([each["name"] for each in self.alice.shared], ["b"])

    def test_descriptor_with_an_edited_name_withdraws_content_that_has_had_one_name(self) -> None:
        self.alice.unshare(self.share_both()[0]["file"])
        for source in self.folder / "a", b"black":
            descriptor = [self.network.result(self.alice.share(source)) for _ in range(2)][-1]
            self.assertEqual((self.alice.unshare(descriptor | {"name": "upload.png"}), self.alice.shared), (True, []))

    def test_withdrawing_a_fetched_file_leaves_an_equal_shared_one(self) -> None:
        (theirs, _), node = self.share_both(), self.others[0]
        self.network.result(node.share(self.folder / "b"))
        self.network.result(node.fetch(theirs, self.folder / "copy"))
        self.assertEqual([node.unshare(theirs) for _ in range(2)], [True, False])
        self.assertEqual([each["name"] for each in node.shared], ["b"])

    def test_id_withdraws_both(self) -> None:
        self.assertTrue(self.alice.unshare(self.share_both()[0]["file"]))
        self.assertEqual(self.alice.shared, [])

    def test_withdrawing_each_listed_file_leaves_none(self) -> None:
        for in_memory in "", "ab":
            self.share_both(in_memory)
            self.assertEqual([*map(self.alice.unshare, self.alice.shared)], [True, True])
            self.assertEqual(self.alice.shared, [])

    def test_descriptor_withdraws_a_fetched_copy_with_another_name(self) -> None:
        descriptor, node = self.share(), self.others[0]
        self.network.result(node.fetch(descriptor, self.folder / "renamed"))
        self.assertEqual((node.unshare(descriptor), node.shared), (True, []))
