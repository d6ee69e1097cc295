"""Tests for `GET /api/transfers`."""

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.files.peers import intercept
from tests.nodes.folders.trees import write_tree
from tests.web.client import connect
from twisted_p2p.cli.formatting import transfer_lines
from twisted_p2p.nodes.files.fetch_history import LISTED_MAX, MAP_CELLS, FetchRecord
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.monitor.transfers import IDLE_TIME, SHARED_MAX
from twisted_p2p.web.responses import TransfersResponse
from twisted_p2p.web.routing_table import make_root


class TransfersTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.overview = NodeOverview(self.ann, self.network.world.seconds)
        self.folder = Path(os.path.realpath(self.mktemp()), "private-place")
        self.folder.mkdir(parents=True)

    def get(self, query: str = "", is_owner: bool = False) -> Any:
        owner = AdminHandlers(self.overview, self.ann.reload, lambda: None) if is_owner else None
        connection = connect(make_root(self.overview, owner))
        connection.send("GET", f"/api/transfers{query}")
        found = connection.answer.json
        msgspec.convert(found, TransfersResponse)
        return found

    def finish(self, operation: Any) -> Any:
        results: list[Any] = []
        operation.addBoth(results.append)
        self.assertTrue(self.network.world.run_until(lambda: results, 100))
        return results[0]

    def test_running_fetch_has_progress_a_map_and_a_rate_and_keeps_its_map_when_cancelled(self) -> None:
        self.assertEqual(self.get()["fetches"], [])
        self.bob.set_upload_rate(200_000)
        fetching = self.ann.fetch(self.finish(self.bob.share(os.urandom(2**22), "film")))
        self.network.advance(14)
        (fetch,), (peer,) = self.get()["fetches"], self.get()["peers"]
        self.assertEqual((fetch["name"], fetch["state"], {*fetch["map"]}), ("film", "running", {0, 100}))
        self.assertTrue(0 < fetch["done"] <= peer["received"] < fetch["size"])
        self.assertEqual((peer["peer"], peer["up"]), (self.bob.peer, 0))
        self.assertApproximates(peer["down"], 150_000, 75_000)
        fetching.cancel()
        self.finish(fetching)
        (ended,) = self.get()["fetches"]
        self.assertEqual((ended["state"], ended["map"], ended["peers"]), ("cancelled", fetch["map"], 0))
        self.network.advance(60)
        self.assertApproximates(self.get()["fetches"][0]["ended"], internals_of(self.ann).date() - 60, 1)

    def test_request_checks_the_listed_files_and_keeps_an_intact_one(self) -> None:
        for name in "deleted", "edited", "kept":
            (self.folder / name).write_text(name, encoding="utf-8")
            self.finish(self.ann.share(self.folder / name))
        (self.folder / "deleted").unlink()
        (self.folder / "edited").write_text("other content", encoding="utf-8")
        self.get()
        shared = [(each["name"], bool(each.get("error"))) for each in self.get()["shared"]]
        self.assertEqual(shared, [("deleted", True), ("kept", False)])

    def test_group_is_listed_from_its_first_fetch(self) -> None:
        ours, theirs = self.ann.group("crew"), self.bob.group("crew")
        for group in ours, theirs:
            group.startService()
            self.finish(group.join_network())
        self.finish(ours.share(b"unused"))
        self.assertEqual(self.get()["groups"], [])
        fetching = ours.fetch(self.finish(theirs.share(os.urandom(1_000))))
        self.assertEqual([(each["name"], each["running"]) for each in self.get()["groups"]], [("crew", 1)])
        self.finish(fetching)
        self.assertEqual([(each["running"], each["received"] >= 1_000) for each in self.get()["groups"]], [(0, True)])

    def test_follower_loses_its_error_when_the_folder_is_shared_again(self) -> None:
        write_tree(self.folder, {"site/page": b"text"})
        folders = internals_of(self.ann).folders
        for is_shared in True, False, True:
            self.finish(maybeDeferred(self.bob.share if is_shared else self.bob.unshare, self.folder / "site"))
            self.finish(self.ann.fetch(f"site@{self.bob.id}", self.folder / "copy", timeout=5))
            self.assertEqual(bool(folders.publisher_state("site", self.bob.id).error), not is_shared)

    def test_follower_loses_that_error_when_the_publisher_stops_replying(self) -> None:
        write_tree(self.folder, {"site/page": b"text"})
        folders = internals_of(self.ann).folders
        self.finish(self.bob.share(self.folder / "site"))
        errors = []
        for change in (
            lambda: None,
            lambda: self.bob.unshare(self.folder / "site"),
            lambda: self.network.freeze(self.bob),
        ):
            change()
            self.finish(self.ann.fetch(f"site@{self.bob.id}", self.folder / "copy", timeout=5))
            state = folders.publisher_state("site", self.bob.id)
            errors.append((state.is_offline, bool(state.error)))
        self.assertEqual(errors, [(False, False), (False, True), (False, False)])

    def activity(self) -> tuple[str, int, bool]:
        """Return the activity of the first fetch, its senders, and whether it has a rate."""
        fetch = self.get()["fetches"][0]
        return fetch["activity"], fetch["peers"], fetch["rate"] > 0

    def start(self, *arguments: Any, **options: Any) -> None:
        fetching = self.ann.fetch(*arguments, timeout=None, **options)
        self.addCleanup(lambda: fetching.addErrback(lambda _: None).cancel())

    def test_departed_peer_is_no_sender_and_the_fetch_is_then_stalled(self) -> None:
        self.bob.set_upload_rate(200_000)
        self.start(self.finish(self.bob.share(os.urandom(2**21)))["file"], self.folder / "film.mkv")
        self.assertEqual(self.activity(), ("preparing", 0, False))
        self.network.advance(3)
        self.assertEqual((self.activity(), self.get()["fetches"][0]["name"]), (("receiving", 1, True), "film.mkv"))
        self.bob.stopService()
        self.network.advance(2)
        self.assertEqual(self.activity(), ("receiving", 0, False))
        self.network.advance(IDLE_TIME)
        self.assertEqual(self.activity(), ("stalled", 0, False))
        (line,) = transfer_lines(self.overview.status())
        self.assertRegex(line, r"^fetch +film.mkv: \d+ % of 2.1 MB, stalled, no peer is sending$")

    def test_fetch_is_not_stalled_while_data_arrives_that_is_not_reported_yet(self) -> None:
        self.bob.set_upload_rate(200_000)
        file = self.finish(self.bob.share(os.urandom(2**21)))
        self.start(file)
        self.network.advance(1)
        intercept(self.bob, lambda request: Deferred())
        self.network.advance(IDLE_TIME + 3)
        self.ann.serving.meter.count(self.bob.peer, 100, is_sent=False, file=file["file"])
        self.assertEqual(self.activity(), ("receiving", 1, True))

    def test_fetch_of_a_folder_counts_its_large_files_until_the_holder_falls_silent(self) -> None:
        write_tree(self.folder, {"photos/large": os.urandom(2**21)})
        self.bob.set_upload_rate(200_000)
        self.finish(self.bob.share(self.folder / "photos"))
        self.start("photos/", self.folder / "copy")
        self.start("0" * 64)
        self.network.advance(3)
        self.assertEqual([each["peers"] for each in self.get()["fetches"]], [1, 0])
        intercept(self.bob, lambda request: Deferred())
        self.network.advance(IDLE_TIME + 3)
        self.assertEqual(self.activity(), ("stalled", 0, False))

    def test_follower_waits_for_a_new_version_and_is_not_stalled(self) -> None:
        write_tree(self.folder, {"photos/small": b"data"})
        version = self.finish(self.bob.share(self.folder / "photos"))["version"]
        self.start("photos/", self.folder / "copy", newer_than=version)
        self.network.advance(IDLE_TIME + 1)
        self.assertEqual(self.activity(), ("following", 0, False))
        write_tree(self.folder, {"photos/large": os.urandom(2**21)})
        self.bob.set_upload_rate(200_000)
        self.finish(self.bob.share(self.folder / "photos"))
        self.network.advance(3)
        self.assertEqual(self.activity(), ("receiving", 1, True))

    def test_follower_has_the_age_of_its_content_and_the_state_of_its_publisher(self) -> None:
        def update() -> None:
            self.finish(self.bob.share(self.folder / "photos"))
            version = self.finish(self.ann.fetch("photos/", self.folder / "copy")).version
            waiting.append(self.ann.fetch("photos/", self.folder / "copy", newer_than=version).addErrback(str))
            self.network.advance(20)

        def state() -> tuple[int, bool]:
            fetch = self.get()["fetches"][0]
            waiting.pop().cancel()
            return fetch["published_ago"] // 20, fetch["publisher_offline"]

        waiting: list[Any] = []
        write_tree(self.folder, {"photos/small": b"data"})
        update()
        self.network.result(self.bob.stopService())
        self.network.advance(1)
        self.assertEqual(state(), (1, True))
        self.bob = self.network.restart(self.bob)
        self.network.advance(3)
        update()
        self.assertEqual(state(), (2, False))
        write_tree(self.folder, {"photos/small": b"changed"})
        update()
        self.assertEqual(state(), (1, False))

    def test_publisher_sees_what_each_peer_downloads_and_its_traffic_is_charted(self) -> None:
        write_tree(self.folder, {"photos/small": b"data", "photos/large": os.urandom(2**20 + 1)})
        self.finish(self.bob.fetch(self.finish(self.ann.share(self.folder / "photos")), self.folder / "copy"))
        self.finish(self.bob.fetch(self.finish(self.ann.share(b"12345", "notes"))))
        folder, file = self.get()["uploads"]
        self.assertEqual([folder["name"], folder["kind"], folder["peer"]], ["photos", "folder", self.bob.peer])
        self.assertTrue(folder["sent"] > 2**20 + 5 and folder["rate"] > file["rate"] > 0)
        self.assertEqual([file["name"], file["sent"], file["size"]], ["notes", 5, 5])
        self.assertNotIn("private-place", str(self.get()))
        self.assertNotIn("path", folder | file)
        self.network.advance(2 * IDLE_TIME)
        figures = self.overview.figures.to_json()
        self.assertEqual((self.get()["uploads"], sum(figures["down"])), ([], 0))
        self.assertApproximates(sum(figures["up"]) * figures["every"], 2**20, 2_000)

    def test_status_has_the_upload_limit_and_the_first_running_fetches(self) -> None:
        self.assertEqual(transfer_lines(self.overview.status()), [])
        self.ann.set_upload_rate(2048)
        self.bob.set_upload_rate(200_000)
        self.start(self.finish(self.bob.share(os.urandom(2**21), "film\x1b[2J")))
        for number in range(6):
            self.start(f"{number}" * 64)
        self.network.advance(3)
        limit, running, waiting, *_, last = transfer_lines(self.overview.status())
        self.assertEqual(limit, "upload      files and folders are limited to 2 kB/s")
        self.assertRegex(running, r"^fetch +film[^\x1b]+: \d+ % of 2.1 MB, \d+ kB/s from 1 peer, \d+ s left$")
        self.assertEqual(waiting, "fetch       000000000000: looking for a source, or checking local files")
        self.assertEqual(last, "fetch       and 2 more")

    def test_only_the_owner_gets_local_paths_and_no_client_gets_whole_ids(self) -> None:
        (self.folder / "taken").write_bytes(b"mine")
        file = self.finish(self.bob.share(b"data", "notes"))
        folder = self.finish(self.ann.share(self.folder, "photos"))
        self.finish(self.ann.fetch(folder, self.folder))
        for name in ("taken", "free"):
            self.finish(self.ann.fetch(file, self.folder / name))
        public, owned = self.get(), self.get(is_owner=True)
        self.assertEqual([each["state"] for each in public["fetches"]], ["failed", "failed", "done"])
        self.assertEqual([each["kind"] for each in public["shared"]], ["folder", "file"])
        self.assertNotIn("private-place", str(public))
        self.assertNotIn(file["file"], str([public, owned]))
        self.assertIn(str(self.folder), owned["fetches"][0]["error"])
        self.assertEqual(owned["shared"][0]["path"], str(self.folder))

    def test_file_that_is_named_after_its_id_reveals_it_neither_in_the_list_nor_to_a_search(self) -> None:
        file = self.finish(self.bob.share(b"data"))["file"]
        self.finish(self.ann.fetch({"file": file, "name": f"{file}.bin"}, self.folder))
        self.assertNotIn(file[:13], str(self.get()))
        self.assertEqual([self.get(f"?search={file[:digits]}")["matches"] for digits in (12, 13)], [1, 0])

    def test_lists_are_bounded_and_successes_do_not_displace_an_error(self) -> None:
        self.finish(self.ann.fetch("0" * 64, timeout=1))
        for number in range(SHARED_MAX + 5):
            file = self.finish(self.ann.share(b"%d" % number, f"File {number}"))
            self.finish(self.ann.fetch(file))
        found = self.get()
        self.assertEqual((found["matches"], len(found["shared"])), (SHARED_MAX + 5, SHARED_MAX))
        self.assertEqual([each["state"] for each in found["fetches"]], ["failed", *["done"] * LISTED_MAX])
        self.assertIn("No data of file", found["fetches"][0]["error"])
        self.assertEqual([each["name"] for each in self.get("?search=file+0")["shared"]], ["File 0"])

    def test_map_of_a_million_pieces_has_few_cells(self) -> None:
        target: Any = SimpleNamespace(manifest=SimpleNamespace(count=2**20), held=(1 << 2**18) - 1)
        expected = [100] * (MAP_CELLS // 4) + [0] * (3 * MAP_CELLS // 4)
        self.assertEqual(FetchRecord("file", "", "", target=target).piece_map(), expected)
