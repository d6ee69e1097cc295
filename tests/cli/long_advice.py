"""The commands that `p2p` suggests under --group."""

import contextlib
import io
import re
import shlex
import sys
from typing import Any

from tests.cli.test_entrypoint import CommandCase, MemoryControlClient
from twisted_p2p.cli import entrypoint
from twisted_p2p.cli.entrypoint import COMMANDS, main, make_parser

PARSER = make_parser()


class GroupClient(MemoryControlClient):
    prefix = ""

    def request(self, method: str, path: str, value: Any = None, server_timeout: float = 0.0) -> Any:
        return super().request(method, self.prefix + path, value, min(server_timeout, 2.0))

    def events(self, path: str, value: Any = None) -> Any:
        return super().events(self.prefix + path, value)


class AdviceTests(CommandCase):
    def run_main(self, line: str) -> str:
        """Run a command line, and return all its output."""
        out = io.StringIO()
        for name, stream in (("stdout", out), ("stderr", out), ("stdin", io.TextIOWrapper(io.BytesIO(b"\0\xff")))):
            self.patch(sys, name, stream)
        with contextlib.suppress(SystemExit):
            main(shlex.split(line))
        return out.getvalue()

    def join(self, **options: Any) -> None:
        group = self.ann.group("staff", **options)
        group.startService()
        self.network.result(group.join_network())
        self.patch(entrypoint, "make_parser", lambda with_run: PARSER)
        self.patch(entrypoint, "find_peer", lambda *_: GroupClient(self.network, self.overview))

    def test_every_command_in_the_output_of_a_subcommand_names_the_group(self) -> None:
        self.join()
        lines = [
            *("status", "peers", "send", "send x --to nobody", "ask a b", "share", "unshare x", "fetch x", "fetch x/"),
            *("get d", "set d k", "unset d k", "forget d", "id", "bans --lift x", "reload", "invite", "members"),
            *("members --accept", "expel x", "doctor", "follow", "watch d", "upload-rate", "leave"),
        ]
        without_group = {"run", "archive", "group", "serve", "connect"}
        self.assertEqual({*COMMANDS} - {line.split()[0] for line in lines}, without_group)
        output = "".join(self.run_main(f"{line} --group staff") for line in lines)
        suggested = [each for each in re.findall(r"p2p ((?!group)\w+ ?\S* ?\S*)", output) if "--help" not in each]
        self.assertGreater(len(suggested), 10)
        self.assertEqual([each for each in suggested if "--group" not in each], [])

    def test_advice_for_a_direct_message_keeps_the_recipient(self) -> None:
        self.join()
        self.assertIn("p2p send --group staff --to bob --binary", self.run_main("send --to bob --group staff"))

    def test_invitation_to_a_private_group_says_whom_it_admits(self) -> None:
        self.join(private=True)
        self.assertRegex(self.run_main("invite --group staff"), "already members.* p2p invite --group staff NAME")
        self.assertIn("The first peer that uses", self.run_main("invite bob --group staff"))
