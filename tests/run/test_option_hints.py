"""Tests for detecting arguments that getopt would misread."""

from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.run.options.option_hints import KnownOptions, check_arguments

KNOWN = KnownOptions.of(["genesis", "port=", "events=", "deny=", "data-dir=", "network=", "network-key-file="], "gp:")


class CheckArgumentsTests(SynchronousTestCase):
    """Tests for `check_arguments`."""

    def check(self, line: str) -> None:
        check_arguments(line.split(" ") if line else [], KNOWN, once=["deny"])

    def test_valid_arguments_are_accepted(self) -> None:
        for line in (
            "", "--genesis --port 5050", "-g -p 5050", "-gp5050", "-gp 5050", "-p -1", "--port=5050", "--gen", "--po 5",
            "--events -", "--events=--genesis", "--port 1 --port 2", "--deny a -- --what", "word --what", "--network x",
        ):  # fmt: skip
            self.check(line)

    def test_misspelt_option_gets_a_suggestion(self) -> None:
        for line, meant in (
            ("--genisis", "--genesis"),
            ("-genesis", "--genesis"),
            ("-genisis", "--genesis"),
            ("-port 5050", "--port"),
            ("--prot=5050", "--port"),
            ("--Port 5050", "--port"),
            ("--network_key_file k", "--network-key-file"),
            ("--datadir d", "--data-dir"),
        ):
            error = self.assertRaises(UsageError, self.check, line)
            self.assertIn(f" Did you mean {meant}?", str(error))
        self.assertEqual(str(self.assertRaises(UsageError, self.check, "--xyz=1")), "Unknown option '--xyz'.")
        self.assertEqual(KNOWN.suggest("—genesis"), " Did you mean --genesis?")

    def test_name_from_another_program_gets_a_suggestion_if_the_command_has_the_option(self) -> None:
        known = KnownOptions.of(["log-level=", "interface=", "about="], "")
        for word, meant in (("--verbose", "--log-level debug"), ("--bind", "--interface"), ("--nick=a", "--about")):
            self.assertIn(f" Did you mean {meant}", known.suggest(word))
            self.assertEqual(KNOWN.suggest(word), "")

    def test_debug_suggests_the_log_level_instead_of_the_debugger_of_twistd(self) -> None:
        known = KnownOptions.of(["log-level="], "")._replace(parent=KnownOptions.of(["debug"], "b"))
        self.assertEqual(known.suggest("--debug"), " Did you mean --log-level debug?")

    def test_missing_value_is_reported_instead_of_consuming_the_next_option(self) -> None:
        for line, words in (
            ("--events --genesis", "--events requires a value, but '--genesis' looks like an option"),
            ("--events -g", "'-g' looks like an option"),
            ("-p --genesis", "-p requires a value"),
            ("-g --events", "--events requires a value."),
        ):
            self.assertIn(words, str(self.assertRaises(UsageError, self.check, line)))

    def test_repeated_single_use_option_is_rejected(self) -> None:
        self.assertIn("--deny was given twice", str(self.assertRaises(UsageError, self.check, "--deny a --deny b")))

    def test_trailing_carriage_return_is_blamed_on_windows_line_endings(self) -> None:
        for line in ("--port 5050\r", "--genesis\r", "--genesis \r"):
            self.assertIn("Windows line endings", str(self.assertRaises(UsageError, self.check, line)))
