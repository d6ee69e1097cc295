"""The options of `p2p archive`, and what it makes of them."""

from __future__ import annotations

import os
from pathlib import Path

from twisted.internet.defer import execute
from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.wire import History
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.writer import Writer
from twisted_p2p.run.archive import ArchiveOptions, _adapt, _database_of, _split_database, _warnings
from twisted_p2p.run.process import Options
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.doctor import examine
from twisted_p2p.web.monitor.overview import Overview


def adapted(*words: str) -> Options:
    """The options of an archive that is started with these words."""
    options = ArchiveOptions()
    options.parseOptions([*words])
    _adapt(options)
    return options


class ArchiveOptionsTests(SynchronousTestCase):
    """What somebody types behind `p2p archive`."""

    def test_without_options(self) -> None:
        """It keeps its log and its database in a folder of its own, asks for what others have, and says what it is."""
        options = adapted("--network", "shop")
        self.assertTrue(options["data-dir"].endswith(os.path.join("twisted-p2p", "shop-archive")), options["data-dir"])
        self.assertEqual(_database_of([], options).name, os.path.join(options["data-dir"], "archive.sqlite"))
        self.assertEqual(adapted("--network", "shop", "--port", "5050")["data-dir"], options["data-dir"])
        self.assertEqual((options["history"], options["about"]), (History(), {"roles": "archive"}))

    def test_as_told(self) -> None:
        """What is said counts; a further role stays."""
        words = ["--data-dir", "/srv/shop", "--history", "0", "--about", "roles=miner", "--about", "nick=ann"]
        options = adapted(*words)
        self.assertEqual((options["data-dir"], options["history"]), (os.path.abspath("/srv/shop"), History(count=0)))
        self.assertEqual(options["about"], {"roles": "miner,archive", "nick": "ann"})
        self.assertEqual(os.path.basename(_database_of(["sqlite:///a.db"], options).name), "a.db")

    def test_plain_file(self) -> None:
        """Whoever gives a file and not an address reads how that is written; a misspelt option is still told."""
        for word in ("shop.sqlite", "sqlite:shop.sqlite"):
            self.assertRaisesRegex(UsageError, "written sqlite:///shop.sqlite$", adapted, word)
        self.assertRaisesRegex(UsageError, "Do you mean --network?", adapted, "network")

    def test_web_origin_is_not_the_database(self) -> None:
        """The URL after --web-origin stays the value of that option."""
        origin = ["--web-origin", "http://localhost:3000"]
        self.assertEqual(_split_database(origin), ([], origin))
        self.assertEqual(_split_database([*origin, "sqlite:///a.db"]), (["sqlite:///a.db"], origin))

    def test_ephemeral(self) -> None:
        """An archive without a log could miss something, and is refused."""
        with self.assertRaisesRegex(ValueError, "needs a log"):
            adapted("--ephemeral")


class StuckTests(SynchronousTestCase):
    """An archive whose database is away."""

    def test_told(self) -> None:
        """`p2p status` and `p2p doctor` say so, until it is back."""
        network = MemoryNetwork()
        node = network.node()
        overview = Overview(node, network.world.seconds)
        overview.start()
        folder = Path(self.mktemp())
        database = open_sqlite(f"{folder}/archive", "p2p")
        self.addCleanup(database.close)
        writer = Writer(node, database, network.world, execute, self.fail)
        overview.findings.others.append(lambda: _warnings(writer))
        writer.start()
        self.addCleanup(writer.stop)
        network.advance(15)
        [warning] = overview.status()["warnings"]
        self.assertEqual(warning["code"], "archive-stuck")
        self.assertIn(f"can't be used: there is no folder {folder}.", warning["text"])
        wrong = [check["check"] for check in examine(overview.findings) if not check["ok"]]
        self.assertEqual(wrong, ["disk"])
        folder.mkdir()
        network.advance(40)
        self.assertEqual(overview.status()["warnings"], [])
