"""`--map-port` in the commands: which ones take it, and how they report its result."""

import signal
from contextlib import ExitStack
from types import SimpleNamespace
from unittest import mock, skipUnless

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.cli.test_member_commands import MemberCommandCase
from twisted_p2p.cli import temporary_peer
from twisted_p2p.cli.entrypoint import make_parser
from twisted_p2p.cli.file_commands import is_one_off
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.cli.tunnel_commands import is_standalone
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.port_mapping import MappingReport


class MapPortTests(SynchronousTestCase):
    def test_option_requires_a_temporary_peer(self) -> None:
        for command, mode, check in ("share a", "--once", is_one_off), ("serve web 80", "--standalone", is_standalone):
            words = [*command.split(), "--map-port"]
            self.assertTrue(check(make_parser().parse_args([*words, mode])))
            error = self.assertRaises(CommandLineError, check, make_parser().parse_args(words))
            self.assertEqual(str(error), f"--map-port requires {mode}")

    @skipUnless(hasattr(signal, "SIGHUP"), "needs SIGHUP")
    def test_first_hangup_interrupts_a_mapping_command_except_under_nohup(self) -> None:
        self.addCleanup(signal.signal, signal.SIGHUP, signal.getsignal(signal.SIGHUP))
        self.patch(temporary_peer, "Network", mock.MagicMock())
        for words, before, after in (
            (["--map-port"], signal.SIG_DFL, signal.SIG_IGN),
            (["--map-port"], signal.SIG_IGN, signal.SIG_IGN),
            ([], signal.SIG_DFL, signal.SIG_DFL),
        ):
            signal.signal(signal.SIGHUP, before)
            with ExitStack() as stack:
                temporary_peer.start_server(stack, make_parser().parse_args(["share", "--once", "a", *words]))
                if after != before:
                    self.assertRaises(KeyboardInterrupt, signal.getsignal(signal.SIGHUP), signal.SIGHUP, None)
                self.assertEqual(signal.getsignal(signal.SIGHUP), after)
            self.assertEqual(signal.getsignal(signal.SIGHUP), before)


class ReportTests(MemberCommandCase):
    def set_result(self, state: str) -> None:
        internals_of(self.club["ann"]).port_mapping = SimpleNamespace(
            report=MappingReport(state, "The result.", "The remedy."),
            advice="The remedy.",
            when_settled=lambda: succeed(None),
            invitation_addresses=lambda _: [("192.168.7.2", 5050)],
        )

    def test_invite_gives_the_cause_of_a_failure_instead_of_advising_the_option(self) -> None:
        for state, has_failed in ("failed", True), ("unneeded", False):
            self.set_result(state)
            self.p2p("invite")
            self.assertEqual("The result. The remedy." in self.err, has_failed)
            self.assertEqual("--map-port" in self.err, not has_failed)

    def test_status_shows_the_result_once(self) -> None:
        for state in "failed", "mapped":
            self.set_result(state)
            self.p2p("status")
            self.assertEqual((self.out.count("The result."), "\nmapping " in self.out), (1, state == "mapped"))
