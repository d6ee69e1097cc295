"""Tests for `p2p id`."""

import contextlib
import io
import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.cli.entrypoint import main
from twisted_p2p.store.datadir import DataDir


class IdTests(SynchronousTestCase):
    """`p2p id --data-dir DIR`."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()

    def p2p_id(self, *words: str) -> tuple[int, str]:
        """Run the command, and return its exit code and all its output."""
        output = io.StringIO()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            return main(["id", "--data-dir", str(self.folder), *words]), output.getvalue()

    def test_missing_key_is_an_error_and_nothing_is_created(self) -> None:
        code, output = self.p2p_id()
        self.assertEqual((code, "--create" in output, self.folder.exists()), (1, True, False))

    def test_created_id_is_kept_and_readable_while_a_peer_locks_the_directory(self) -> None:
        created = self.p2p_id("--create")
        opened = DataDir.open(self.folder)
        self.addCleanup(opened.close)
        self.assertEqual([created, self.p2p_id("--create")], [(0, f"{opened.signer.peer}\n")] * 2)
        self.assertEqual(json.loads(self.p2p_id("--json")[1]), {"peer": opened.signer.peer})

    def test_damaged_key_is_reported_and_not_replaced(self) -> None:
        self.p2p_id("--create")
        (self.folder / "key").write_text("x", encoding="utf-8")
        code, output = self.p2p_id("--create")
        self.assertEqual((code, "damaged" in output, (self.folder / "key").read_text(encoding="utf-8")), (1, True, "x"))
