"""A stop empties the backlog of the dictionaries, in several turns of the reactor."""

import contextlib
import sqlite3
from pathlib import Path

from twisted.logger import Logger, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net
from tests.nodes.dictionary.test_durability import failing
from tests.store.test_dictionary_backlog import rows
from tests.systems import skip_fsync
from twisted_p2p.errors import DataDirError
from twisted_p2p.nodes.stop_wait import StopWait
from twisted_p2p.store.dictionary_backlog import DictionaryBacklog


class StopTests(SynchronousTestCase):
    def setUp(self):
        skip_fsync(self)
        self.folder, self.net = Path(self.mktemp()), Net()
        self.peer = self.net.service(data_dir=self.folder)
        self.peer.start()
        self.peer.dictionaries.store("other", rows(range(300), size=3_000), 1)
        for first in range(0, 3_000, 500):
            self.peer.dictionaries.store("a", rows(range(first, first + 500)), 1)

    def stored(self):
        with contextlib.closing(sqlite3.connect(self.folder / "dictionaries.sqlite")) as database:
            queries = "PRAGMA user_version", "SELECT count(*) FROM entries WHERE name = 'a'"
            return [database.execute(each).fetchone()[0] for each in queries]

    def test_stop_leaves_a_file_that_older_releases_open(self):
        left = self.peer.leave()
        self.assertNoResult(left)
        self.peer._on_connections_closed()  # as for a connection that is refused meanwhile
        self.net.run(1)
        self.successResultOf(left)
        self.assertEqual(self.stored(), [2, 3_000])

    def test_stop_ends_and_keeps_the_backlog_if_the_disk_is_full(self):
        self.patch(DictionaryBacklog, "move", failing(DataDirError("The disk is full.")))
        events = []
        self.peer.log = Logger(observer=events.append)
        self.successResultOf(self.peer.leave())
        self.assertEqual(self.stored(), [3, 0])
        self.assertRegex(formatEvent(events[-1]), "The disk is full. .* before you downgrade")

    def test_each_step_is_progress_for_the_watchdog_of_the_stop(self):
        wait = StopWait(self.net.reactor, self.peer, list)
        self.peer.leave()
        before = wait.waited_at
        self.net.run(1)
        self.assertNotEqual(wait.waited_at, before)
