"""`p2p run` keeps the key with which it uses a single-use invitation."""

import contextlib
import io
import os
import shlex
import sys
from pathlib import Path
from typing import Any

from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from tests.run.test_options import parsed
from tests.systems import posix_only
from twisted_p2p.core.invitation import Invitation, Ticket, TicketKind, read_invitation
from twisted_p2p.run.options.options import Options
from twisted_p2p.run.startup_messages import banner, greeting
from twisted_p2p.store import datadir
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.store.invitation_store import InvitationStore
from twisted_p2p.system import machine

ADDRESS = ("192.0.2.1", 5050)


def line(secret: int, kind: TicketKind | None = TicketKind.SINGLE_USE, network: str = "shop") -> str:
    ticket = None if kind is None else Ticket(kind, bytes([secret]) * 32)
    return Invitation([ADDRESS], network, founder=bytes(16), list_version=1, ticket=ticket).line()


EVERY_OPTION = (
    "--lan --plaintext --map-port --no-console --genesis --app coin:setup --profile wan --port 0 --interface 192.0.2.9 "
    "--advertise example.org:7 --network shop --max-known 100 --synchronous full --retention 16M --relay-rate 1M "
    "--history all --network-key-file key --allow allow --deny deny --events=- --web 8080 --web-token-file token "
    "--web-folder pages --web-origin http://localhost:3000 --about nick=bob --about room=1 "
    "--proxy socks5://proxy.example --log-level debug --upload-rate 1.5M --compression off"
)


def settings(options: Options) -> dict[str, Any]:
    """Return the parsed options, apart from the invitation and its addresses."""
    return {**options, "join": None, "invitation": None}


class MemberDirectoryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.root = Path(self.mktemp()).absolute()
        self.patch(datadir, "user_state_path", lambda *_, **__: self.root)
        self.patch(os, "environ", {**os.environ, "P2P_DATA_DIR": ""})
        self.patch(sys, "stderr", io.StringIO())

    def join(self, invitation: str, *words: str) -> str:
        """Leave the directory of a peer that has joined, and return its path."""
        options = parsed("--join", invitation, *words)
        folder: str = options["data-dir"]
        DataDir.open(folder).close()
        options.saved.save(Path(folder))
        InvitationStore(Path(folder)).save(read_invitation(invitation))
        return folder

    def test_each_single_use_invitation_has_its_own_stable_directory(self) -> None:
        first, again, second = (parsed("--join", line(secret))["data-dir"] for secret in (1, 1, 2))
        self.assertEqual(first, again)
        self.assertNotEqual(first, second)
        self.assertEqual(Path(first).parent, self.root)
        self.assertNotIn("0101", Path(first).name)

    def test_other_invitations_store_nothing(self) -> None:
        for kind in (None, TicketKind.MULTI_USE):
            self.assertIsNone(parsed("--join", line(1, kind))["data-dir"])
            self.assertIsNone(parsed("--join", line(1, kind), "--ephemeral")["data-dir"])

    def test_port_and_variable_still_select_the_directory(self) -> None:
        self.assertEqual(parsed("--join", line(1), "--port", "6000")["data-dir"], str(self.root / "shop-6000"))
        os.environ["P2P_DATA_DIR"] = str(self.root / "volume")
        self.assertEqual(parsed("--join", line(1))["data-dir"], str(self.root / "volume"))

    def test_ephemeral_peer_rejects_a_single_use_invitation(self) -> None:
        self.assertRaisesRegex(UsageError, "only once.*was not used", parsed, "--join", line(1), "--ephemeral")

    def test_two_different_tickets_are_rejected(self) -> None:
        self.assertRaisesRegex(UsageError, "only one invitation", parsed, "--join", line(1), "--join", line(2))

    def test_invitation_without_a_ticket_does_not_displace_one_with_a_ticket(self) -> None:
        for first, second in ((line(1), line(0, None)), (line(0, None), line(1)), (line(1), line(1))):
            self.assertEqual(parsed("--join", first, "--join", second)["invitation"], line(1))

    def test_start_up_messages_give_the_restart_command_without_the_secret(self) -> None:
        options = parsed("--join", line(1), "--lan", "--about", "nick=bob")
        command = f"p2p run --data-dir {machine.quoted(options['data-dir'])} --about nick=bob --lan --network shop\n"
        for messages in (greeting, banner):
            text = "\n".join(messages("a" * 64, ADDRESS, options))
            self.assertIn(command, text)
            self.assertNotIn(line(1)[4:], text)

    def test_plain_run_resumes_the_only_stopped_member(self) -> None:
        folder = self.join(line(1))
        DataDir.open(parsed("--join", line(2))["data-dir"]).close()  # this peer has never joined
        for words in ([], ["--lan"], ["--network", "shop"]):
            options = parsed(*words)
            self.assertEqual((options["data-dir"], options["network"]), (folder, "shop"))
        self.assertIn(f"Resuming the member in {folder}", greeting("a" * 64, ADDRESS, options)[1])

    def test_options_that_ask_for_another_peer_do_not_resume(self) -> None:
        self.join(line(1))
        for words in ("--ephemeral", "--join 127.0.0.1:1", "--genesis --port 0", "--network p2p", "--app a:b"):
            self.assertIsNone(parsed(*words.split())["data-dir"], words)

    def test_running_member_is_skipped_and_several_stopped_members_need_a_choice(self) -> None:
        first, second = self.join(line(1)), self.join(line(2))
        error = self.assertRaises(UsageError, parsed)
        self.assertIn(first, str(error))
        self.assertIn(second, str(error))
        with contextlib.closing(DataDir.open(first)):
            self.assertEqual(parsed()["data-dir"], second)

    def test_invitation_without_a_ticket_resumes_the_member_of_its_network_and_founder(self) -> None:
        self.join(line(2, network="other"))
        folder = self.join(line(1))
        rotated = Invitation([ADDRESS], "shop", key=bytes(32), founder=bytes(16), list_version=2).line()
        options = parsed("--join", rotated, "--app", "a:b")
        self.assertEqual((options["data-dir"], options["invitation"]), (folder, rotated))
        for other in (Invitation([ADDRESS], "shop", founder=b"x" * 16).line(), line(3, TicketKind.MULTI_USE)):
            self.assertIsNone(parsed("--join", other)["data-dir"])

    def test_every_way_to_resume_keeps_every_option(self) -> None:
        words = EVERY_OPTION.split()
        untested = {*Options().known.names} - {word[2:].partition("=")[0] for word in [*words, "--group"]}
        self.assertEqual(
            untested, {"config", "data-dir", "ephemeral", "join", "trust-lan", "open", "begin", "help", "version"}
        )
        self.assert_resumes_with(words)

    def test_every_way_to_resume_keeps_the_groups(self) -> None:
        """`--group` excludes `--max-known`, so it cannot be among the other options."""
        self.assert_resumes_with(["--group", "video", "--group", "chat"])

    def assert_resumes_with(self, words: list[str]) -> None:
        expected = settings(parsed("--join", line(1), *words))
        folder = self.join(line(1), *words)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.root)
        for restart in ([], ["--data-dir", folder], ["--join", line(1)], ["--join", line(0, None)]):
            options = parsed(*restart)
            self.assertEqual(settings(options), expected, restart)
            options.saved.save(Path(folder))

    @posix_only("the command is split by the rules of a POSIX shell")
    def test_printed_command_has_every_option(self) -> None:
        first = parsed("--join", line(1), *EVERY_OPTION.split(), "--data-dir", "data", "--port", "6000")
        words = shlex.split(greeting("a" * 64, ADDRESS, first)[1].partition("restart: ")[2])
        self.assertEqual(words[:5], ["cd", os.getcwd(), "&&", "p2p", "run"])
        self.assertEqual(settings(parsed(*words[5:])), settings(first))

    def test_command_line_overrides_the_last_options_and_trust_lan_is_not_repeated(self) -> None:
        folder = self.join(line(1), "--lan", "--trust-lan", "--about", "nick=bob", "--about", "room=1")
        parsed("--no-lan", "--about", "room=2").saved.save(Path(folder))
        options = parsed()
        self.assertEqual((options["lan"], options["trust-lan"]), (0, 0))
        self.assertEqual(options["about"], {"nick": "bob", "room": "2"})
        self.assertTrue(parsed("--lan")["lan"])

    def test_application_or_file_of_the_last_start_resumes_the_member(self) -> None:
        self.root.mkdir()
        file = self.root / "peer.toml"
        file.write_text('lan = true\nretention = "16M"', encoding="utf-8")
        folder = self.join(line(1), "--config", str(file), "--no-lan", "--app", "a:b")
        for words in ([], ["--app", "a:b"], ["--config", str(file), "--no-lan"]):
            options = parsed(*words)
            self.assertEqual((options["data-dir"], options["retention"], options["lan"]), (folder, 16 << 20, 0))
        self.assertIsNone(parsed("--app", "another:b")["data-dir"])

    @posix_only("Windows has no numeric owners")
    def test_options_of_another_user_are_not_repeated(self) -> None:
        folder = self.join(line(1), "--app", "coin:setup")
        try:
            os.chown(Path(folder, "options"), os.geteuid() + 1, -1)
        except OSError:
            self.skipTest("only root can change the owner of a file")
        self.assertIn("belongs to another user", str(self.assertRaises(UsageError, parsed, "--data-dir", folder)))

    def test_damaged_options_prevent_the_start_and_the_error_names_the_remedy(self) -> None:
        file = Path(self.join(line(1))) / "options"
        for text in ("", "[]", '{"options": {"web": 1}}'):
            file.write_text(text, encoding="utf-8")
            self.assertRaisesRegex(UsageError, "options.*Delete the file", parsed)
        file.unlink()
        self.assertEqual(parsed()["data-dir"], str(file.parent))
