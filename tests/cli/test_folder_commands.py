"""Tests for `p2p share`, `unshare` and `fetch` with folders, and their HTTP routes."""

import json
import os
import shlex
from pathlib import Path
from unittest import mock

from tests.cli.test_entrypoint import CommandCase
from tests.nodes.folders.trees import read_files, read_tree, write_tree
from tests.systems import posix_only
from twisted_p2p.cli.client import RequestRejected
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_SUCCESS
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.web.monitor.overview import NodeOverview


class FolderCommandCase(CommandCase):
    """The fixture of `FolderCommandTests`, which the long tests share."""

    def setUp(self) -> None:
        super().setUp()
        root = Path(self.mktemp()).resolve()
        self.source, self.target = root / "project", root / "copy"
        write_tree(self.source, {"a.txt": b"one", "sub/b.txt": b"two", "c.tmp": b"three"})

    def share(self, *options: str) -> str:
        """Share the folder at Ann's peer, and return the output."""
        self.overview = NodeOverview(self.ann, self.network.world.seconds)
        self.assertEqual(self.run_p2p("share", str(self.source), *options), EXIT_SUCCESS)
        return self.printed()

    def fetch(self, folder: str, *options: str) -> int:
        """Fetch the folder at Bob's peer, and return the exit code."""
        self.overview = NodeOverview(self.bob, self.network.world.seconds)
        return self.run_p2p("fetch", folder, str(self.target), *options)


class FolderCommandTests(FolderCommandCase):
    """Ann shares a folder named project."""

    def test_printed_name_printed_id_bare_name_and_json_all_fetch_the_folder(self) -> None:
        words = self.share().split()
        self.assertEqual(self.fetch(words[-2]), EXIT_SUCCESS)
        self.assertEqual(self.printed(), f"{self.target}: 3 written, 0 unchanged; 11 bytes downloaded.\n")
        self.assertEqual(read_tree(self.target), read_tree(self.source))
        for folder in (words[7].rstrip("."), "project", self.share("--json")):
            self.assertEqual(self.fetch(folder), EXIT_SUCCESS)
            self.assertIn("0 written, 3 unchanged", self.printed())

    @posix_only("The command is quoted for a POSIX shell.")
    def test_printed_command_fetches_a_folder_with_any_name_below_the_current_directory(self) -> None:
        for name in ("{{project}}", " a@12345678 ", "-a", "~", "..", "folder:a"):
            words = shlex.split(self.share(f"--name={name}").splitlines()[-1])
            self.assertRegex(words[-1], r"\A(?!~|\.\./)")
            self.overview = NodeOverview(self.bob, self.network.world.seconds)
            self.assertEqual(self.run_p2p("fetch", "--list", *words[2:-1]), EXIT_SUCCESS)
            self.assertIn("a.txt", self.printed())

    @posix_only("Creating links needs a privilege.")
    def test_link_that_the_shell_has_followed_keeps_the_exclusions_and_unshares_after_a_switch(self) -> None:
        link, second = self.source.with_name("current"), self.source.with_name("v2")
        write_tree(second, {"a.txt": b"one", "c.tmp": b"three"})
        self.addCleanup(os.chdir, os.getcwd())
        for target, options in ((self.source, ["--exclude", "*.tmp"]), (second, [])):
            link.symlink_to(target)
            os.chdir(link)
            with mock.patch.dict(os.environ, PWD=str(link)):
                self.run_p2p("share", ".", *options)
            link.unlink()
        self.assertEqual([(each["name"], each["files"]) for each in self.ann.shared_folders], [("project", 1)])
        self.run_p2p("unshare", str(link))
        self.assertEqual(self.ann.shared_folders, [])

    def test_dry_run_lists_changes_and_a_fetch_reports_the_conflict(self) -> None:
        self.share()
        self.fetch("project")
        write_tree(self.target, {"a.txt": b"mine"})
        self.share("--exclude", "*.tmp", "--exclude", "sub")
        self.fetch("project", "--delete", "--dry-run")
        self.assertEqual(sorted(self.printed().splitlines()[:-1]), ["delete c.tmp", "delete sub/b.txt", "write a.txt"])
        self.assertEqual(self.fetch("project", "--delete"), EXIT_SUCCESS)
        self.assertIn("Conflict: the local a.txt was kept as a.conflict-1.txt.", self.err.getvalue())
        self.assertEqual(read_files(self.target), {"a.txt": b"one", "a.conflict-1.txt": b"mine"})

    def test_file_that_cannot_be_fetched_is_named_with_exit_code_1(self) -> None:
        self.share()
        write_tree(self.source, {"a.txt": b"changed"})
        self.assertEqual(self.fetch("project", "--json"), EXIT_FAILURE)
        self.assertIn("Cannot fetch a.txt: ", self.err.getvalue())
        self.assertEqual(json.loads(self.printed().splitlines()[-1])["written"], ["c.tmp", "sub/b.txt"])

    def test_unknown_name_is_reported_for_both_a_file_and_a_folder(self) -> None:
        self.assertRaisesRegex(RequestRejected, "not know the file typo.*folder named 'typo'", self.fetch, "typo")

    def test_publisher_without_a_data_directory_is_warned(self) -> None:
        self.patch(SimPeer, "create_disk", lambda peer: None)
        self.share()
        self.assertIn("a restart gives it a new id", self.err.getvalue())

    def test_options_that_cannot_be_honoured_are_rejected(self) -> None:
        for words in (
            ["share", "--watch"],
            ["share", "--exclude", "x", str(self.source / "a.txt")],
            ["fetch", "project/"],
            ["fetch", "project/", "copy", "--overwrite"],
            ["fetch", "project", "copy", "--follow", "--dry-run"],
            ["fetch", "folder:" + "0" * 64, "copy", "--follow"],
            ["fetch", "--topic", "docs", "--delete"],
        ):
            self.assertRaises(CommandLineError, self.run_p2p, *words)
        self.assertRaisesRegex(RequestRejected, "without --topic", self.share, "--topic", "docs")
