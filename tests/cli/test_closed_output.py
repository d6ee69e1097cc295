"""A closed standard output ends only the commands that do nothing but print."""

import io

from tests.cli.test_folder_commands import FolderCommandCase
from tests.nodes.folders.trees import read_tree
from twisted_p2p.cli.client import RequestRejected
from twisted_p2p.cli.output_errors import OutputClosed
from twisted_p2p.cli.stdio import Screen
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_SUCCESS


class ClosedPipe(io.StringIO):
    def write(self, text: str) -> int:
        raise BrokenPipeError


class ClosedOutputTests(FolderCommandCase):
    def setUp(self) -> None:
        super().setUp()
        self.out = ClosedPipe()

    def test_fetch_finishes_and_a_follower_then_exits(self) -> None:
        self.share()
        self.assertEqual(self.fetch("project/", "--json", "--follow"), EXIT_SUCCESS)
        self.assertEqual(read_tree(self.target), read_tree(self.source))

    def test_output_counts_as_closed_only_after_a_failed_write(self) -> None:
        screen = Screen.of(self.out, self.err, None, {})
        self.assertFalse(screen.is_closed)
        screen.print(["text"])
        self.assertTrue(screen.is_closed)

    def test_failed_fetch_is_a_failure(self) -> None:
        self.share()
        (self.source / "a.txt").write_bytes(b"changed")
        for options in [], ["--follow"]:
            self.assertEqual(self.fetch("project/", "--json", *options), EXIT_FAILURE)
        self.assertRaises(RequestRejected, self.fetch, "f" * 64, "--json", "--timeout", "1")

    def test_negative_results_keep_their_exit_code(self) -> None:
        self.assertEqual(self.run_p2p("share", str(self.source), str(self.target)), EXIT_FAILURE)
        self.assertEqual(self.run_p2p("ask", "--json", "--timeout", "1"), EXIT_FAILURE)
        self.assertEqual(self.run_p2p("peers", "--json", "unknown-peer"), EXIT_FAILURE)
        self.network.result(self.bob.stopService())
        self.network.settle()
        self.assertEqual(self.run_p2p("send", "--json", "text"), EXIT_FAILURE)

    def test_streams_end(self) -> None:
        self.run_p2p("send", "text")
        self.assertRaises(OutputClosed, self.run_p2p, "follow", "--own", "--after", "0")
        self.run_p2p("set", "colours", "sky", "blue")
        self.assertRaises(OutputClosed, self.run_p2p, "watch", "colours")
