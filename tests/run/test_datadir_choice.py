"""`p2p run` and the variable P2P_DATA_DIR."""

import contextlib
import io
import os
from pathlib import Path

from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from tests.run.test_options import parsed
from twisted_p2p.store import datadir
from twisted_p2p.store.datadir import DataDir


class VariableTests(SynchronousTestCase):
    """The variable names a new directory."""

    def setUp(self) -> None:
        root = Path(self.mktemp()).absolute()
        self.patch(datadir, "user_state_path", lambda *_, **__: root)
        self.named, self.default = root / "volume", root / "p2p-5050"
        self.patch(os, "environ", {**os.environ, "P2P_DATA_DIR": str(self.named)})

    def test_variable_is_the_default_data_dir(self) -> None:
        """It applies with any port, also after a restart."""
        for words in ([], ["--genesis"], ["--port", "6000"]):
            self.assertEqual(parsed(*words)["data-dir"], str(self.named))
            DataDir.open(self.named).close()

    def test_options_override_variable(self) -> None:
        """--data-dir and --ephemeral take precedence, and an empty variable is not set."""
        self.assertEqual(parsed("--data-dir", "other")["data-dir"], os.path.abspath("other"))
        self.assertIsNone(parsed("--genesis", "--ephemeral")["data-dir"])
        os.environ["P2P_DATA_DIR"] = ""
        self.assertEqual(parsed("--genesis")["data-dir"], str(self.default))

    def test_peer_in_default_directory_keeps_its_identity(self) -> None:
        """A peer that has run without obeying the variable continues, with a warning."""
        DataDir.open(self.default).close()
        with contextlib.redirect_stderr(io.StringIO()) as err:
            self.assertEqual(parsed("--genesis")["data-dir"], str(self.default))
        self.assertIn("P2P_DATA_DIR is ignored", err.getvalue())

    def test_two_peers_need_a_choice(self) -> None:
        """If both directories contain a peer, neither is used, unless they are the same directory."""
        for folder in (self.default, self.named):
            DataDir.open(folder).close()
        self.assertRaisesRegex(UsageError, "select one with --data-dir", parsed, "--genesis")
        os.environ["P2P_DATA_DIR"] = str(self.default)
        self.assertEqual(parsed("--genesis")["data-dir"], str(self.default))

    def test_directory_in_use_is_explained(self) -> None:
        """The error names the variable, since the user has not typed the directory."""
        with contextlib.closing(DataDir.open(self.named)):
            self.assertRaisesRegex(UsageError, "P2P_DATA_DIR is set to .* --ephemeral", parsed)
