"""`--map-port` applies only to the commands that start their own peer."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.cli.entrypoint import make_parser
from twisted_p2p.cli.file_commands import is_one_off
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.cli.tunnel_commands import is_standalone


class MapPortTests(SynchronousTestCase):
    def test_option_requires_a_temporary_peer(self) -> None:
        for command, mode, check in ("share a", "--once", is_one_off), ("serve web 80", "--standalone", is_standalone):
            words = [*command.split(), "--map-port"]
            self.assertTrue(check(make_parser().parse_args([*words, mode])))
            error = self.assertRaises(CommandLineError, check, make_parser().parse_args(words))
            self.assertEqual(str(error), f"--map-port requires {mode}")
