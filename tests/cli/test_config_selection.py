"""The control commands select a peer by its configuration file."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.run.test_member_directories import line
from tests.run.test_options import parsed
from twisted_p2p.cli.config_selection import apply_join_settings, find_configured_peer
from twisted_p2p.cli.entrypoint import make_parser
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.store import datadir


class ConfigSelectionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.root = Path(self.mktemp()).absolute()
        self.root.mkdir()
        self.file = self.root / "peer.toml"
        self.file.touch(0o600)
        self.patch(datadir, "user_state_path", lambda *_, **__: self.root)
        self.patch(os, "environ", {**os.environ, "P2P_DATA_DIR": ""})

    def select(self, text: str, *words: str) -> Path:
        self.file.write_text(text, encoding="utf-8")
        return find_configured_peer(make_parser().parse_args(["--config", str(self.file), "id", *words])).folder

    def test_commands_select_the_directory_that_the_peer_uses(self) -> None:
        for variable in ("", str(self.root / "volume")):
            os.environ["P2P_DATA_DIR"] = variable
            for text in ('data-dir = "data"', 'port = 7\nnetwork = "shop"', f'join = "{line(1)}"'):
                self.assertEqual(str(self.select(text, "--create")), parsed("--config", str(self.file))["data-dir"])

    def test_member_is_found_by_the_file_of_its_last_start(self) -> None:
        self.file.write_text("lan = true", encoding="utf-8")
        options = parsed("--config", str(self.file), "--join", line(1))
        folder = Path(options["data-dir"])
        folder.mkdir()
        options.saved.save(folder)
        self.assertEqual(self.select("lan = true"), folder)

    def test_command_line_overrides_the_file(self) -> None:
        self.assertEqual(self.select('data-dir = "data"', "--data-dir", "other"), Path("other").absolute())

    def test_file_that_is_invalid_or_identifies_no_peer_is_an_error(self) -> None:
        for text, expected in {"": "data-dir or port", "prot = 1": "Unknown key", 'port = "x"': "port"}.items():
            self.assertRaisesRegex(CommandLineError, f"peer.toml.*{expected}", self.select, text)

    def test_port_range_is_named_as_the_reason_why_no_peer_is_identified(self) -> None:
        self.assertRaisesRegex(CommandLineError, "port is a range. Give --port", self.select, 'port = "5051-5066"')

    def test_doctor_takes_its_join_settings_from_the_file(self) -> None:
        self.file.write_text('network = "shop"\nnetwork-key-file = "key"', encoding="utf-8")
        options = make_parser().parse_args(["doctor", "--join", "a:1", "--config", str(self.file)])
        apply_join_settings(options)
        self.assertEqual((options.network, options.network_key_file), ("shop", str(self.root / "key")))
