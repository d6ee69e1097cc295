"""`p2p` rejects arguments that it would ignore or misread."""

import contextlib
import io
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.cli import client
from twisted_p2p.cli.entrypoint import main, make_parser
from twisted_p2p.run.exit_codes import EXIT_USAGE


class ArgumentTests(SynchronousTestCase):
    """Usage errors, before any peer is contacted."""

    def error_of(self, *words: str) -> str:
        """Return the usage error of the parser for these arguments."""
        with contextlib.redirect_stderr(io.StringIO()) as err:
            self.assertEqual(self.assertRaises(SystemExit, make_parser().parse_args, words).code, EXIT_USAGE)
        return err.getvalue()

    def test_empty_value_is_rejected(self) -> None:
        """An unset shell variable does not select all peers, or the default peer."""
        for words in (
            ["send", "secret", "--to"], ["ask", "--to"], ["leave", "--data-dir"], ["doctor", "--join"], ["unshare"],
            ["doctor", "--network"], ["doctor", "--network-key-file"], ["bans", "--lift"], ["fetch"],
            ["fetch", "--json"],
        ):  # fmt: skip
            self.assertIn("is empty", self.error_of(*words, ""))

    def test_repeated_option_with_another_value_is_rejected(self) -> None:
        """No value is dropped. Repeating the same value is harmless."""
        for line in (
            "send --topic tx --topic block x", "send --to ann --to bob x", "-p 1 status --port 2",
            "bans --lift a --lift b", "send --timeout 10 --timeout 3", "set a b --value 1 --value 2",
        ):  # fmt: skip
            self.assertIn("is repeated", self.error_of(*line.split()))
        self.assertEqual(make_parser().parse_args(["send", "--topic", "tx", "--topic", "tx"]).topic, "tx")

    def test_to_is_not_an_abbreviation_of_topic(self) -> None:
        """`p2p share --to bob FILE` does not announce the file to all peers. Other abbreviations work."""
        for line in ("share --to bob file", "share --to=bob file", "follow --to bob", "fetch --to folder"):
            self.assertIn("only p2p send and p2p ask take a recipient", self.error_of(*line.split()))
        self.assertEqual(make_parser().parse_args(["share", "--top", "docs", "file"]).topic, "docs")

    def test_doctor_join_rejects_peer_selection(self) -> None:
        """`--port` is not mistaken for the port to join."""
        with contextlib.redirect_stderr(io.StringIO()) as err:
            self.assertRaises(SystemExit, main, ["doctor", "--join", "127.0.0.1:x", "--port", "6000"])
        self.assertIn("--port and --data-dir select a running peer", err.getvalue())

    @posix_only("the test makes a symbolic link")
    def test_data_dir_with_another_port_is_rejected(self) -> None:
        """A command does not act on the peer in `--data-dir` if `--port` names another."""
        folder = Path(self.mktemp()).absolute()
        (folder / "data").mkdir(parents=True)
        (folder / "p2p-5050").symlink_to(folder / "data")
        self.patch(client, "_find_running", lambda *_: [folder / "p2p-5050"])
        self.assertEqual(client.find_peer(str(folder / "data"), 5050).folder, folder / "data")
        self.assertRaisesRegex(
            client.PeerUnavailable,
            "port 5050, not 5051",
            client.find_peer,
            str(folder / "data"),
            5051,
        )
