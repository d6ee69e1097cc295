"""The current archive continues with the database that a killed archive of a release left behind."""

import contextlib
import sqlite3
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.archive.test_database import US, bundle
from tests.released import BEFORE_1_3, RELEASES, unpack
from twisted_p2p.nodes.archive.bundle_rows import messages_in
from twisted_p2p.nodes.archive.database import open_sqlite


class ArchiveTests(SynchronousTestCase):
    """Each database contains three messages from a genesis."""

    def test_released_database_opens_unchanged_and_accepts_new_messages(self) -> None:
        archives = [archive for release in RELEASES if (archive := release / "archive.tar.xz").exists()]
        self.assertTrue(archives)
        for archive in archives:
            path = unpack(archive, Path(self.mktemp())) / "archive.sqlite"
            with contextlib.closing(sqlite3.connect(path)) as old:
                [(peer, cursor)] = old.execute("SELECT peer, cursor FROM p2p_cursors")
                tables = ("p2p_messages", "p2p_bundles", "p2p_gaps")
                before = [old.execute(f"SELECT * FROM {table}").fetchall() for table in tables]
                database = open_sqlite(str(path), "p2p")
                self.addCleanup(database.close)
                self.assertEqual(database.cursor_of(peer), cursor)
                if archive.parent in BEFORE_1_3:
                    before[0] = [(*row, False) for row in before[0]]  # the new column is_binary
                self.assertEqual([old.execute(f"SELECT * FROM {table}").fetchall() for table in tables], before)
                texts = [f"{number} from the genesis" for number in range(3)]
                lines = database.page(0, 10**6).lines
                self.assertEqual([each.message for line in lines for each in messages_in(line)], texts)
                database.write(peer, [bundle(1, "new")], cursor + 1, since=cursor)
                database.store_metadata({US: {"nick": "us"}})
                found = old.execute("SELECT message FROM p2p_sheet").fetchall()
                self.assertEqual(found, [(text,) for text in [*texts, "new"]])
