"""Tests for `--config`."""

import codecs
import contextlib
import io
import os
import re
from pathlib import Path
from unittest.mock import patch

import attrs
from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from tests.run.test_options import parsed
from tests.systems import posix_only
from twisted_p2p.core.config import LAN, WAN
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.run.app_loader import EntryPoint
from twisted_p2p.run.options import config_file
from twisted_p2p.run.options.options import Options

REFERENCE = Path(__file__).parents[2] / "docs" / "reference" / "config-file.md"


class ConfigFileCase(SynchronousTestCase):
    """The fixture of `ConfigFileTests`, which the long tests share."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()
        self.file = self.folder / "peer.toml"

    def read(self, text: str, *arguments: str) -> Options:
        self.file.write_bytes(text.encode())
        return parsed("--config", str(self.file), *arguments)

    def error(self, text: str, *arguments: str) -> str:
        return str(self.assertRaises(UsageError, self.read, text, *arguments))


class ConfigFileTests(ConfigFileCase):
    """The file sets the same options as the command line."""

    def test_keys_have_the_same_effect_as_options(self) -> None:
        options = self.read(
            'genesis = true\nplaintext = false\nephemeral = true\nport = 7\nretention = "16M"\nweb = 8080\n'
            'join = ["a:1", "b:2"]\nweb-origin = "http://localhost:3000"\nhistory = 10\n[about]\nnick = "zoë"'
        )
        words = "-g --ephemeral -p 7 --retention 16M --web 8080 --join a:1 --join b:2 --history 10 --about nick=zoë"
        expected = parsed(*words.split(), "--web-origin", "http://localhost:3000")
        self.assertEqual({**options, "config": None}, {**expected})

    def test_command_line_overrides_the_file(self) -> None:
        text = 'port = 7\nnetwork = "a"\njoin = "a:1"\nlan = true\ndata-dir = "d"\nabout = {nick = "a", room = "1"}'
        words = "-p 8 --network p2p --join b:2 --about nick=b --ephemeral --interface 127.0.0.1"
        expected = parsed(*words.split(), "--about", "room=1")
        self.assertEqual({**self.read(text, *words.split()), "config": None}, {**expected})
        self.assertEqual(self.read("ephemeral = true", "--data-dir", "d")["data-dir"], os.path.abspath("d"))

    def test_relative_paths_start_at_the_file_and_options_at_the_working_directory(self) -> None:
        options = self.read('data-dir = "d"\nallow = "~/a"\nevents = "-"\napp = "coin:setup"', "--deny", "deny")
        self.assertEqual(options["data-dir"], str(self.folder / "d"))
        self.assertEqual(options["allow"], str(Path.home() / "a"))
        self.assertEqual(options["events"], "-")
        self.assertEqual(options["app"], EntryPoint(str(self.folder), "coin", "setup"))
        self.assertEqual(options["deny"], os.path.abspath("deny"))
        self.assertEqual(self.read('app = "a:b"', "--app", "c:d")["app"].folder, os.getcwd())

    def test_windows_path_in_double_quotes_is_refused_instead_of_changed(self) -> None:
        for path in r"C:\exe", r"..\exe", r"C:\\data\x86", r"C:\temp", r"data\new", r"~\bin":
            for key in "data-dir", "events", "app":
                self.assertRegex(self.error(f'{key} = "{path}"'), r"Windows paths? in single quotes\.$")

    def test_control_character_is_refused_in_a_table_too(self) -> None:
        for keys in r'target = "copy\exe"', 'target = "copy"\n' r'only = ["build\x86"]':
            self.assertRegex(self.error(f'[[follow]]\nfolder = "a@b"\n{keys}'), r"control character.* single quotes\.$")

    def test_escapes_of_toml_1_1_are_accepted(self) -> None:
        options = self.read('data-dir = "caf\\xe9"\n[about]\nnick = "caf\\xe9"\nbold = "\\e[1m"')
        self.assertEqual(options["data-dir"], str(self.folder / "café"))
        self.assertEqual(options["about"], parsed("--about", "nick=café", "--about", "bold=\x1b[1m")["about"])

    def test_backslash_is_accepted_if_escaped_in_single_quotes_or_in_a_comment(self) -> None:
        for value in r'"build\\x64\\exe"', r"'build\x64\exe'", r"""'build\x64\exe' # not "C:\exe" """:
            self.assertEqual(self.read(f"data-dir = {value}")["data-dir"], str(self.folder / r"build\x64\exe"))

    def test_escapes_are_accepted_in_text_and_for_the_letters_of_a_path(self) -> None:
        options = self.read('data-dir = "a caf\\u00e9\\u00a0"\n[about]\nnote = "Q:\\nanswer"')
        self.assertEqual(options["data-dir"], str(self.folder / "a café\xa0"))
        self.assertEqual(options["about"], parsed("--about", "note=Q:\nanswer")["about"])

    @posix_only("Windows allows no tab in a name.")
    def test_existing_data_directory_with_a_control_character_is_still_used(self) -> None:
        (self.folder / "data\test").mkdir()
        self.assertEqual(self.read(r'data-dir = "data\test"')["data-dir"], str(self.folder / "data\test"))
        with patch.dict(os.environ, HOME=str(self.folder)):
            self.assertEqual(self.read(r'data-dir = "~/data\test"')["data-dir"], str(self.folder / "data\test"))

    def test_protocol_settings_modify_the_profile(self) -> None:
        options = self.read('profile = "WAN"\nretention = "1M"\n[protocol]\nretention_age = 60')
        self.assertEqual(options.protocol, attrs.evolve(WAN, retention_age=60, retention_bytes=1 << 20))
        self.assertEqual(self.read("").protocol, LAN)

    def test_file_in_the_reference_is_valid_and_has_every_kind_of_table(self) -> None:
        text = REFERENCE.read_text(encoding="utf-8").partition("```toml")[2].partition("```")[0]
        options = self.read(text)
        self.assertEqual((options["port"], options.protocol.retention_age), (5050, 604_800))
        tables = {name for key, name in vars(config_file).items() if key.endswith("_TABLE")}
        self.assertEqual({*re.findall(r"(?m)^\[+(\w+)", text)}, {"about", *tables})

    def test_reference_lists_exactly_the_keys_that_the_file_accepts(self) -> None:
        accepted = {
            "Options": {name for name in Options().known.names if "Unknown key" not in self.error(f"{name} = 0.5")}
        }
        headers = {"Served tunnels": "[serve.a]", "Forwarded ports": "[[forward]]", "Followed folders": "[[follow]]"}
        for section, header in headers.items():
            [keys] = re.findall(r"The keys are: (.*?)\.", self.error(f"{header}\nunknown = 1"))
            accepted[section] = {*keys.split(", ")}
        for section, keys in accepted.items():
            table = REFERENCE.read_text(encoding="utf-8").partition(f"\n## {section}\n")[2].partition("\n## ")[0]
            first_column = "".join(re.findall(r"(?m)^\| (.*?) \|", table))
            self.assertEqual({*re.findall(r"`(.*?)`", first_column)}, keys, section)

    def test_file_for_ten_sensors_holds_15_days_of_readings(self) -> None:
        page = (Path(__file__).parents[2] / "docs" / "reference" / "guarantees.md").read_text(encoding="utf-8")
        config, seconds = self.read(page.partition("```toml")[2].partition("```")[0]).protocol, 15 * 86_400
        self.assertGreaterEqual(config.retention_age, seconds)
        self.assertEqual(config.retention_count, 10 * seconds)
        self.assertGreater(config.retention_bytes, 500 * config.retention_count)

    def test_bom_crlf_and_utf16_are_accepted(self) -> None:
        text = '# peer\r\nnetwork = "a"\r\n'
        for data in (codecs.BOM_UTF8 + text.encode(), text.encode("utf-16")):
            self.file.write_bytes(data)
            self.assertEqual(parsed("--config", str(self.file))["network"], "a")

    def test_error_names_the_file_the_key_and_the_remedy(self) -> None:
        for text, expected in {
            "prot = 1": "Unknown key 'prot'. Did you mean port?",
            'data_dir = "d"': "Did you mean data-dir?",
            'config = "other"': "Unknown key 'config'.",
            "help = true": "Unknown key 'help'.",
            "retention_age = 1": "Put retention_age below [protocol].",
            "protocol = 1": "protocol must be a table",
            "[protocol]\nping-intervall = 1": "Did you mean ping_interval?",
            "[protocol]\nport = 1": "Set port above the first table.",
            "[protocol]\nretention_bytes = 1": "Set retention above the first table.",
            '[protocol]\nlinger = "1"': "[protocol] linger must be a number",
            "[protocol]\nlinger = -1": "[protocol] linger must be 0.001 or greater",
            'lan = "yes"': "lan must be true or false",
            "port = true": "port must be a string or a whole number.",
            "port = [1]": "port must be a string or a whole number.",
            "port = 70000": "peer.toml: port: ",
            'join = ["a:b"]': "peer.toml: join: ",
            'profile = "moon"': "profile: 'moon' is neither lan nor wan nor metered nor workers.",
            'data-dir = ""': "data-dir: the path is empty",
            'about = "ann"': "about must be a table",
            "\nretention = 16M": "line 2",
        }.items():
            message = self.error(text)
            self.assertIn(expected, message)
            self.assertTrue(message.startswith(f"{self.file}: "), message)

    def test_zero_is_accepted_where_it_disables_a_limit_or_a_delay(self) -> None:
        for key in ("active_drawn", "pieces_rate", "early_max", "facts_interval", "leave_linger"):
            self.assertEqual(getattr(self.read(f"[protocol]\n{key} = 0").protocol, key), 0)

    def test_upload_rate_overrides_pieces_rate(self) -> None:
        table = "[protocol]\npieces_rate = 5000"
        self.assertEqual(self.read(table).protocol.pieces_rate, 5_000)
        self.assertEqual(self.read(f'upload-rate = "1.5M"\n{table}').protocol.pieces_rate, 3 << 19)
        self.assertEqual(self.read(table, "--upload-rate", "unlimited").protocol.pieces_rate, 0)
        self.assertIn("upload-rate: 'fast' is neither", self.error('upload-rate = "fast"'))

    def test_error_in_an_overriding_option_names_the_option(self) -> None:
        self.assertTrue(self.error("port = 1", "--port", "x").startswith("--port: "))

    def test_missing_file_is_an_error(self) -> None:
        self.assertIn("Cannot read", str(self.assertRaises(UsageError, parsed, "--config", str(self.file))))

    def test_misplaced_invitation_is_not_shown(self) -> None:
        secret = "p2p:" + "abcdefghijklmnopqrstuvwxyz234567" * 2
        for key in ("port", "network", "profile", "app", "join", "lan"):
            self.assertNotIn("abcdefgh", self.error(f'{key} = "{secret}"'))
        for line in ('"{}" = 1', '[protocol]\n"{}" = 1', '[protocol]\nlinger = "{}"', '[about]\ninvitation = "{}"'):
            self.assertNotIn("abcdefgh", self.error(line.format(secret)))

    def test_option_below_the_about_header_is_refused_instead_of_published(self) -> None:
        for key, value in (("network-key-file", '"key"'), ("join", '"a:1"'), ("port", 1)):
            message = self.error(f'[ about ]\r\nnick = "ann"\r\n{key} = {value}')
            self.assertIn(f"Set {key} above the first table", message)
        self.assertEqual(self.read('about.app = "coin"')["about"], {"app": "coin"})

    @posix_only("Windows has access lists instead of modes")
    def test_invitation_that_other_users_can_read_causes_a_warning(self) -> None:
        invitation = Invitation([("192.0.2.7", 1)], key=b"a" * 32).line()
        self.file.touch()
        for mode, is_warned in ((0o644, True), (0o600, False)):
            self.file.chmod(mode)
            with contextlib.redirect_stderr(io.StringIO()) as stderr:
                self.read(f'join = "{invitation}"')
            self.assertEqual("Other users can read the invitation" in stderr.getvalue(), is_warned)

    def test_command_line_switches_off_each_flag_of_the_file(self) -> None:
        for flag, *_ in Options.optFlags:
            negation = "--console" if flag == "no-console" else f"--no-{flag}"
            self.assertTrue(self.read(f"{flag} = true")[flag])
            self.assertEqual({**self.read(f"{flag} = true", negation), "config": None}, {**parsed()})

    def test_flag_with_its_negation_is_an_error_and_a_misspelt_negation_gets_a_hint(self) -> None:
        self.assertIn("mutually exclusive", self.error("port = 0", "-g", "--no-genesis"))
        self.assertIn("Did you mean --no-plaintext?", self.error("port = 0", "--no-plaintxt"))

    def test_negations_leave_abbreviations_unambiguous(self) -> None:
        self.file.write_text("lan = true", encoding="utf-8")
        options = parsed("--con", str(self.file), "--no")
        self.assertEqual((options["lan"], options["no-console"]), (1, 1))

    def test_empty_file_causes_a_warning(self) -> None:
        for text in ("", "\n# port = 7\n", "[protocol]"):
            with contextlib.redirect_stderr(io.StringIO()) as printed:
                self.read(text)
            self.assertIn(f"warning: The configuration file {self.file} is empty", printed.getvalue())
        self.assertEqual(self.read("port = 7", "--port", "0").warnings, [])
