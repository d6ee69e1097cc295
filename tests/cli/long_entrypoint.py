"""The tests of `test_entrypoint.py` that take too long for the unit suite."""

from tests.cli.test_entrypoint import InspectionCommandCase, SendAndAskCase
from twisted_p2p.cli.client import RequestRejected
from twisted_p2p.run.exit_codes import EXIT_FAILURE
from twisted_p2p.web.running_peers import LARGEST_BODY


class SendAndAskTests(SendAndAskCase):
    """Tests for `p2p send` and `p2p ask`, including their exit codes."""

    def test_oversized_stdin_is_rejected_and_surrounding_lines_are_sent(self) -> None:
        """The input is not read in full before it is rejected."""
        much = b"x" * (LARGEST_BODY + 1)
        for words in (["send"], ["send", "--value", "-"], ["ask", "--value", "-"]):
            self.assertRaisesRegex(
                RequestRejected, "too large for one message.* p2p share FILE", self.run_p2p, *words, typed=much
            )
        self.assertEqual(self.run_p2p("send", "--lines", typed=b"a\n" + much + b"\nb\n"), EXIT_FAILURE)
        self.assertEqual(self.received, ["a", "b"])
        self.assertIn("Not sent: line 2 is too large for a message.", self.err.getvalue())


class InspectionCommandTests(InspectionCommandCase):
    """Tests for `p2p status`, `p2p peers` and `p2p follow`."""

    def test_follow_with_pattern_prints_matching_messages_and_those_of_literal_topics(self) -> None:
        for topic in ("cam.front", "cam", "cam.front.hd", "mic.a", "mic.*", "door.a.b"):
            self.network.result(self.bob.broadcast(1, topic))
        options = "--pattern=cam.*", "--pattern=door.>", "--topic=mic.*"
        self.assertRaises(KeyboardInterrupt, self.run_p2p, "follow", "--after=0", *options)
        self.assertEqual(
            [line.split()[2] for line in self.printed().splitlines()], ["#cam.front", "#mic.*", "#door.a.b"]
        )

    def test_follow_with_invalid_pattern_fails(self) -> None:
        self.assertIn(
            "wildcard inside a token", str(self.assertRaises(RequestRejected, self.run_p2p, "follow", "--pattern=cam*"))
        )
