"""The tests of `test_folder_commands.py` that take too long for the unit suite."""

from tests.cli.test_folder_commands import FolderCommandCase
from tests.nodes.folders.trees import write_tree
from twisted_p2p.run.exit_codes import EXIT_SUCCESS


class FolderCommandTests(FolderCommandCase):
    """Ann shares a folder named project."""

    def test_folder_is_listed_until_it_is_unshared_by_name(self) -> None:
        self.share("--watch", "--name", "docs")
        self.run_p2p("share")
        self.assertEqual(self.printed(), f"docs@{self.ann.peer[:32]}  3 files, 11 bytes  {self.source}  (watched)\n")
        self.assertEqual(self.run_p2p("unshare", "docs"), EXIT_SUCCESS)
        self.assertEqual(self.ann.shared_folders, [])

    def test_second_share_keeps_the_options_until_they_are_negated(self) -> None:
        write_tree(self.source, {"patterns": b"sub\n", ".gitignore": b"a.txt"})
        self.share("--exclude", "*.tmp", "--exclude-from", str(self.source / "patterns"), "--gitignore", "--watch")
        self.assertIn("publishes each change", self.share())
        self.assertEqual(self.share("--dry-run").splitlines()[:-1], [".gitignore", "patterns"])
        self.assertIn("(5 files", self.share("--no-exclude", "--no-gitignore", "--no-watch"))
        self.assertIn("'*.tmp' no longer applies", self.err.getvalue())
        self.assertFalse(self.ann.shared_folders[0]["watch"])
