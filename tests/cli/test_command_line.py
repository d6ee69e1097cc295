"""Options and arguments in any order, and suggested commands that keep their audience."""

import io
import shlex
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.cli.entrypoint import make_parser

PARSER = make_parser()


class ParsingTests(SynchronousTestCase):
    def refusal(self, line: str) -> str:
        self.patch(sys, "stderr", err := io.StringIO())
        self.assertRaises(SystemExit, PARSER.parse_args, shlex.split(line))
        return err.getvalue().rpartition(" (p2p ")[0]

    def test_arguments_and_double_hyphen_may_follow_an_option(self) -> None:
        for line, expected in {
            "set d k --group g -- -5": {"text": "-5", "group": "g"},
            "set d k --group g -5": {"text": "-5"},
            "set d --json -- -k --": {"key": "-k", "text": "--"},
            "get d --json -- k": {"key": "k"},
            "send -p5050 --top=a -- --group": {"port": 5050, "topic": "a", "text": "--group", "group": None},
            "send --value -1": {"value": "-1", "text": None},
            "send '--no option'": {"text": "--no option"},
            "share a --watch b -- -c": {"file": ["a", "b", "-c"], "watch": True},
            "fetch a --delete -- -b": {"file": "a", "path": "-b"},
            "group join --invitation - staff": {"action": "join", "name": "staff", "invitation": "-"},
        }.items():
            found = vars(PARSER.parse_args(shlex.split(line)))
            self.assertEqual({name: found[name] for name in expected}, expected, line)

    @posix_only("The commands are quoted for a POSIX shell.")
    def test_corrected_command_keeps_every_option(self) -> None:
        for line, corrected in {
            "send --group staff salary is 5": "send --group staff 'salary is 5'",
            "-p 5050 ask a --to 'bob b' b --topic=t --any": "ask -p 5050 --to 'bob b' --topic=t --any 'a b'",
            "set d k --gr g -5 degrees --data-dir x": "set --gr g --data-dir x d k -- '-5 degrees'",
            "send -x --to bob": "send --to bob -- -x",
        }.items():
            self.assertEqual(self.refusal(line).partition(": p2p ")[2], corrected)
            PARSER.parse_args(shlex.split(corrected))

    def test_mistyped_option_next_to_text_gets_no_command(self) -> None:
        for line in ("send -g staff secret", "send secret -to bob", "send \u2014group staff secret", "send -g -- x"):
            self.assertNotIn("p2p send", self.refusal(line))
