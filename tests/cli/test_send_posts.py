"""`p2p send --store`, and posts in `p2p status` and `p2p follow`."""

import json
from argparse import Namespace

from tests.cli.test_entrypoint import CommandCase, MemoryControlClient
from tests.web.test_posts import record
from twisted_p2p.cli import formatting, send_commands
from twisted_p2p.cli.client import RequestRejected, RequestTooLarge
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_SUCCESS
from twisted_p2p.store.identity import Ed25519Signer
from twisted_p2p.web.monitor.overview import NodeOverview


class StoreTests(CommandCase):
    def post(self, *words: str, typed: bytes = b"") -> int:
        return self.run_p2p("send", "--to", self.bob.peer, "--store", "--timeout", "2", *words, typed=typed)

    def test_text_lines_json_and_bytes_are_posted_silently(self) -> None:
        received = record(self.bob)
        self.assertEqual(self.post("a"), EXIT_SUCCESS)
        self.assertEqual(self.post("--lines", "--value", "-", typed=b"1\n[2]\n"), EXIT_SUCCESS)
        self.assertEqual(self.post("--binary", "-", typed=b"\xff"), EXIT_SUCCESS)
        self.assertEqual([each.value for each in received], ["a", 1, [2], b"\xff"])
        self.assertEqual({each.to for each in received}, {self.bob.peer})
        self.assertEqual((self.printed(), self.err.getvalue()), ("", ""))

    def test_oversized_line_is_skipped_and_oversized_file_is_refused(self) -> None:
        received = record(self.bob)
        self.assertEqual(self.post("--lines", typed=b"a\n" + b"x" * 300_000 + b"\nb\n"), EXIT_FAILURE)
        self.assertEqual([each.value for each in received], ["a", "b"])
        error = self.assertRaises(RequestTooLarge, self.post, "--binary", "-", typed=bytes(300_000))
        self.assertRegex(str(error), "300,?000 bytes")

    def test_wait_all_reports_storage(self) -> None:
        self.assertEqual(self.post("a", "--wait-all"), EXIT_SUCCESS)
        self.assertIn("The recipient has stored the post", self.printed())
        self.assertEqual(self.post("a", "--wait-all", "--json"), EXIT_SUCCESS)
        self.assertEqual(json.loads(self.printed())["has"], 1)

    def test_carrier_suffices_except_with_wait_all(self) -> None:
        self.network.node()
        self.network.settle()
        self.network.kill(self.bob)
        self.assertEqual(self.post("a"), EXIT_SUCCESS)
        self.assertEqual(self.post("b", "--wait-all"), EXIT_FAILURE)
        self.assertIn(
            "not confirmed the post within 2 s. It is in the log of this peer and 1 other", self.err.getvalue()
        )

    def test_unknown_recipient_causes_a_warning(self) -> None:
        self.assertEqual(self.run_p2p("send", "--to", Ed25519Signer().peer, "--store", "a"), EXIT_SUCCESS)
        self.assertIn("Check the id.", self.err.getvalue())

    def test_post_that_only_the_sender_has_fails_but_still_arrives(self) -> None:
        self.network.kill(self.bob)
        self.assertEqual(self.post("a"), EXIT_FAILURE)
        self.assertIn("No other peer has confirmed the post", self.err.getvalue())
        self.run_p2p("status")
        self.assertIn(f"posts       1 awaiting a receipt: 1 to {self.bob.peer[:8]}\n", self.printed())
        received = record(self.network.restart(self.bob))
        self.network.advance(10)
        self.assertEqual([each.value for each in received], ["a"])
        self.run_p2p("status")
        self.assertNotIn("posts", self.printed())

    def test_rejected_post_fails(self) -> None:
        self.bob.validate(lambda message: False)
        self.assertEqual(self.post("a", "--wait-all"), EXIT_FAILURE)
        self.assertIn("The recipient has rejected the post", self.err.getvalue())

    def test_expelled_or_outdated_recipient_is_a_failure_despite_carriers(self) -> None:
        answer = {"has": 0, "carriers": 1, "lost": [], "gone": [], "silent": []}
        options = Namespace(lines=False, wait_all=False)
        for field, text in ("gone", "expelled"), ("silent", "cannot open it"):
            self.assertIn(text, send_commands._describe_post_failure(answer | {field: [self.bob.peer]}, options))

    def test_unusable_options_send_nothing(self) -> None:
        self.assertRaises(CommandLineError, self.run_p2p, "send", "--store", "a")
        self.assertRaises(CommandLineError, self.post, "--lines", "--wait-all", typed=b"a\n")
        error = self.assertRaises(RequestRejected, self.run_p2p, "send", "--to", "bob", "--store", "a")
        self.assertIn("cannot go to a nickname", str(error))
        self.assertEqual(self.ann.said, 0)

    def test_post_stays_in_its_group(self) -> None:
        groups = [node.group("ops") for node in (self.ann, self.bob)]
        for group in groups:
            group.startService()
            self.network.result(group.join_network())
        outside, inside = record(self.bob), record(groups[1])
        overview = NodeOverview(groups[0], self.network.world.seconds)
        overview.main = self.overview
        client = MemoryControlClient(self.network, overview)
        self.assertEqual(self.run_p2p("send", "--to", self.bob.peer, "--store", "--wait-all", "a", peer=client), 0)
        self.assertEqual(([each.to for each in inside], outside), ([self.bob.peer], []))

    def test_follow_marks_received_and_own_posts(self) -> None:
        self.post("out")
        self.network.result(self.bob.post(self.ann.peer, "in"))
        self.network.advance(1)
        self.assertRaises(KeyboardInterrupt, self.run_p2p, "follow", "--own", "--after", "0")
        self.assertRegex(self.printed(), r"ann \(private\) out\n.* bob \(private\) in\n")

    def test_status_names_members_and_counts_further_recipients(self) -> None:
        recipients = [{"peer": "1" * 64, "member": "pump", "waiting": 2}] * 6
        text = formatting.posts_text({"waiting": 14, "recipient_count": 7, "recipients": recipients})
        self.assertEqual(text, f"14 awaiting a receipt: {'2 to pump (11111111), ' * 5}the rest to 2 other peers")
