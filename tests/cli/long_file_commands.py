"""The tests of `test_file_commands.py` that take too long for the unit suite."""

import json

from tests.cli.test_entrypoint import MemoryControlClient
from tests.cli.test_file_commands import FileCommandCase
from twisted_p2p.cli.client import PeerUnavailable, RequestRejected
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.run.exit_codes import EXIT_SUCCESS


class FileCommandTests(FileCommandCase):
    """Ann shares a film with bob."""

    def test_share_wait_all_reports_each_download_and_exits_when_all_finish(self) -> None:
        carl = self.network.node(about={"nick": "carl"})
        self.network.settle()
        file_info = self.network.result(self.ann.share(self.film))
        peer = MemoryControlClient(self.network, self.overview)
        self.bob.fetch(file_info, self.copies / "bob")
        self.assertRaises(KeyboardInterrupt, self.run_p2p, "share", str(self.film), "--wait-all", peer=peer)
        self.assertEqual(self.printed().splitlines()[2:], ["bob has a film.mkv."])
        peer.ends = 1
        with self.assertRaisesRegex(PeerUnavailable, "stopped before all other peers had a film.mkv"):
            self.run_p2p("share", str(self.film), "--wait-all", peer=peer)
        self.printed()
        carl.fetch(file_info, self.copies / "carl")
        peer.ends = 1
        self.assertEqual(self.run_p2p("share", str(self.film), "--wait-all", peer=peer), EXIT_SUCCESS)
        self.assertEqual(self.printed().splitlines()[2:], ["bob and carl have a film.mkv."])
        peer.ends = 1
        self.run_p2p("share", str(self.film), "--wait-all", "--json", peer=peer)
        last = json.loads(self.printed().splitlines()[-1])
        self.assertEqual((last["file"], last["has"], last["of"], last["waiting"]), (file_info["file"], 2, 2, 0))

    def test_announced_file_is_fetched_by_id_prefix_or_name(self) -> None:
        (self.folder / "b").write_bytes(b"b")
        ids = []
        for path in (self.film, self.folder / "b"):
            self.run_p2p("share", str(path), "--topic", "films", "--json")
            ids.append(json.loads(self.printed())["file"])
        self.ann.broadcast_all([{"file": ids[0][:9]}, {"file": 5}, ids[0], {"x": ids[0]}])
        self.network.advance(1.0)
        self.as_bob()
        for word in (ids[0][:8], ids[0][:8].upper(), f"{ids[0]}\r", "a film.mkv"):
            self.assertEqual(self.run_p2p("fetch", word, str(self.copies)), EXIT_SUCCESS)
            self.assertEqual(self.printed(), f"{self.copies / 'a film.mkv'}\n")
            (self.copies / "a film.mkv").unlink()
        self.assertRaisesRegex(
            RequestRejected, r"does not know the file .* full id \(64 digits\)", self.run_p2p, "fetch", "0" * 9
        )
        self.ann.broadcast({"file": ids[0][:8] + "0" * 56})
        self.network.advance(1.0)
        self.assertRaisesRegex(RequestRejected, "2 files match", self.run_p2p, "fetch", ids[0][:8])

    def test_shared_file_is_listed_and_unshared_by_path_name_or_id_prefix(self) -> None:
        self.assertEqual(self.run_p2p("share"), EXIT_SUCCESS)
        self.assertIn("This peer is not sharing any files.", self.err.getvalue())
        for word in (str(self.film), "a film.mkv", ""):
            self.run_p2p("share", str(self.film))
            self.printed()
            self.run_p2p("share")
            file, size, path = self.printed().split("  ")
            self.assertEqual((len(file), size, path), (64, "1 MB", f"{self.film}\n"))
            self.assertEqual(self.run_p2p("unshare", word or file[:8]), EXIT_SUCCESS)
            self.run_p2p("share", "--json")
            self.assertEqual(self.printed(), "")
        self.assertRaisesRegex(RequestRejected, "is not shared", self.run_p2p, "unshare", "a film.mkv")
        self.assertRaises(CommandLineError, self.run_p2p, "share", "--topic", "films")
