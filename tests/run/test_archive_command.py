"""Tests for the options and warnings of `p2p archive`."""

import os
from pathlib import Path

from twisted.internet.defer import execute
from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.wire import History
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.run.archive_command import (
    ArchiveOptions,
    _apply_archive_defaults,
    _open_archive_database,
    _split_database,
    _warnings,
)
from twisted_p2p.run.twistd_service import Options
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.doctor import run_checks
from twisted_p2p.web.monitor.overview import NodeOverview


def adapted(*words: str) -> Options:
    """Return the effective options of an archive that is started with these arguments."""
    options = ArchiveOptions()
    options.parseOptions([*words])
    _apply_archive_defaults(options)
    return options


class ArchiveOptionsTests(SynchronousTestCase):
    """Tests for the arguments of `p2p archive`."""

    def test_archive_defaults_to_own_directory_full_history_and_archive_role(self) -> None:
        options = adapted("--network", "shop")
        self.assertTrue(options["data-dir"].endswith(os.path.join("twisted-p2p", "shop-archive")), options["data-dir"])
        self.assertEqual(_open_archive_database([], options).name, os.path.join(options["data-dir"], "archive.sqlite"))
        self.assertEqual(adapted("--network", "shop", "--port", "5050")["data-dir"], options["data-dir"])
        self.assertEqual((options["history"], options["about"]), (History(), {"roles": "archive"}))

    def test_explicit_options_override_defaults_and_keep_other_roles(self) -> None:
        words = ["--data-dir", "/srv/shop", "--history", "0", "--about", "roles=miner", "--about", "nick=ann"]
        options = adapted(*words)
        self.assertEqual((options["data-dir"], options["history"]), (os.path.abspath("/srv/shop"), History(count=0)))
        self.assertEqual(options["about"], {"roles": "miner,archive", "nick": "ann"})
        self.assertEqual(os.path.basename(_open_archive_database(["sqlite:///a.db"], options).name), "a.db")

    def test_plain_file_name_gets_url_hint_and_option_name_gets_suggestion(self) -> None:
        for word in ("shop.sqlite", "sqlite:shop.sqlite"):
            self.assertRaisesRegex(UsageError, "write sqlite:///shop.sqlite$", adapted, word)
        self.assertRaisesRegex(UsageError, "Did you mean --network?", adapted, "network")

    def test_web_origin_is_not_the_database(self) -> None:
        """The URL after --web-origin stays the value of that option."""
        origin = ["--web-origin", "http://localhost:3000"]
        self.assertEqual(_split_database(origin), ([], origin))
        self.assertEqual(_split_database([*origin, "sqlite:///a.db"]), (["sqlite:///a.db"], origin))

    def test_ephemeral_archive_is_rejected(self) -> None:
        """Without a durable log, it could miss messages."""
        with self.assertRaisesRegex(ValueError, "needs a durable log"):
            adapted("--ephemeral")


class UnavailableDatabaseTests(SynchronousTestCase):
    """Tests for an archive whose database is unavailable."""

    def test_status_and_doctor_warn_until_the_database_is_back(self) -> None:
        network = MemoryNetwork()
        node = network.node()
        overview = NodeOverview(node, network.world.seconds)
        overview.start()
        folder = Path(self.mktemp())
        database = open_sqlite(f"{folder}/archive", "p2p")
        self.addCleanup(database.close)
        writer = ArchiveWriter(node, database, network.world, execute, self.fail)
        overview.findings.extra_checks.append(lambda: _warnings(writer))
        writer.start()
        self.addCleanup(writer.stop)
        network.advance(15)
        [warning] = overview.status()["warnings"]
        self.assertEqual(warning["code"], "archive-stuck")
        self.assertIn(f"is unavailable: the folder {folder} does not exist.", warning["text"])
        wrong = [check["check"] for check in run_checks(overview.findings) if not check["ok"]]
        self.assertEqual(wrong, ["disk"])
        folder.mkdir()
        network.advance(40)
        self.assertEqual(overview.status()["warnings"], [])
