"""`p2p run` keeps the key with which it uses a single-use invitation."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from tests.run.test_options import parsed
from twisted_p2p.core.invitation import Invitation, Ticket, TicketKind, read_invitation
from twisted_p2p.run.startupmessages import banner, greeting
from twisted_p2p.store import datadir
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.store.invitationstore import InvitationStore
from twisted_p2p.system import machine

ADDRESS = ("192.0.2.1", 5050)


def line(secret: int, kind: TicketKind | None = TicketKind.SINGLE_USE, network: str = "shop") -> str:
    ticket = None if kind is None else Ticket(kind, bytes([secret]) * 32)
    return Invitation([ADDRESS], network, founder=bytes(16), list_version=1, ticket=ticket).line()


class MemberDirectoryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.root = Path(self.mktemp()).absolute()
        self.patch(datadir, "user_state_path", lambda *_, **__: self.root)
        self.patch(os, "environ", {**os.environ, "P2P_DATA_DIR": ""})

    def join(self, invitation: str) -> str:
        """Leave the directory of a peer that has joined, and return its path."""
        folder: str = parsed("--join", invitation)["data-dir"]
        DataDir.open(folder).close()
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
        command = f"p2p run --data-dir {machine.quoted(options['data-dir'])} --about nick=bob --network shop --lan\n"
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
