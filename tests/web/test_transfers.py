"""Tests for `GET /api/transfers`."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.web.client import connect
from twisted_p2p.nodes.files.fetch_history import LISTED_MAX, MAP_CELLS, FetchRecord
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.monitor.transfers import SHARED_MAX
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
        fetching = self.ann.fetch(self.finish(self.bob.share(bytes(2**22), "film")))
        self.network.advance(14)
        (fetch,), (peer,) = self.get()["fetches"], self.get()["peers"]
        self.assertEqual((fetch["name"], fetch["state"], {*fetch["map"]}), ("film", "running", {0, 100}))
        self.assertTrue(0 < fetch["done"] <= peer["received"] < fetch["size"])
        self.assertEqual((peer["peer"], peer["up"]), (self.bob.peer, 0))
        self.assertApproximates(peer["down"], 150_000, 75_000)
        fetching.cancel()
        self.finish(fetching)
        self.assertEqual(self.get()["fetches"], [fetch | {"state": "cancelled"}])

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
