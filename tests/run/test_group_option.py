"""Tests for `--group NAME:private`, on the command line and in the configuration file."""

from pathlib import Path

from twisted.python import usage
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.run.twistd_service import Options


class PrivateGroupOptionTests(SynchronousTestCase):
    def groups(self, *words: str) -> object:
        options = Options()
        options.parseOptions([*words])
        return options["group"]

    def test_declaration_holds_even_if_the_plain_name_follows(self) -> None:
        found = self.groups("--data-dir", self.mktemp(), "--group", "staff:private", "--group", "staff")
        self.assertEqual(found, {"staff": {"private": True}})

    def test_configuration_file_declares_a_private_group(self) -> None:
        file = Path(self.mktemp())
        file.write_text('data-dir = "data"\ngroup = ["chat", "staff:private"]\n', encoding="utf-8")
        self.assertEqual(self.groups("--config", str(file)), {"chat": {}, "staff": {"private": True}})

    def test_group_is_declared_public_or_private_but_not_both(self) -> None:
        self.assertEqual(self.groups("--ephemeral", "--group", "staff:public"), {"staff": {"public": True}})
        self.assertRaises(usage.UsageError, self.groups, "--group", "staff:public", "--group", "staff:private")

    def test_mistyped_kind_and_missing_data_directory_are_refused(self) -> None:
        for text, cause in (("staff:privat", "NAME:private"), ("staff:private", "--data-dir")):
            error = self.assertRaises(usage.UsageError, self.groups, "--ephemeral", "--group", text)
            self.assertIn(cause, str(error))
