"""Tests that reading a user's file keeps the locks that the process has on it."""

import contextlib
import os
import sqlite3
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.trees import finish
from tests.systems import posix_only
from twisted_p2p.run.options.config_file import _read_text
from twisted_p2p.store.access_files import AccessError, _read_lines
from twisted_p2p.store.folders.file_hashing import hash_path
from twisted_p2p.store.shared_files import hash_file
from twisted_p2p.store.user_files import UserFileReader, open_user_file, user_files
from twisted_p2p.web.page_server import read_token
from twisted_p2p.web.user_pages import UserPagesFolder, _is_undeclared_utf8

_WRITE = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"


class LockTests(SynchronousTestCase):
    """The process has a database open."""

    def setUp(self) -> None:
        self.path = str(Path(self.mktemp()).resolve())
        self.addCleanup(user_files.close_idle)
        self.database = sqlite3.connect(self.path, isolation_level=None)
        self.addCleanup(self.database.close)
        self.database.execute("CREATE TABLE rows (number)")

    @posix_only("Windows ties a lock to its handle.")
    def test_hashing_and_serving_keep_the_write_lock_of_a_transaction(self) -> None:
        self.database.execute("BEGIN IMMEDIATE")
        finish(hash_path(self.path))
        self.assertEqual(finish(hash_file(self.path)).read(0, 6), b"SQLite")
        other = subprocess.run([sys.executable, "-S", "-c", _WRITE, self.path], capture_output=True, text=True)
        self.assertIn("database is locked", other.stderr)

    @posix_only("Windows ties a lock to its handle.")
    def test_reading_it_as_a_web_page_or_as_settings_keeps_the_write_lock(self) -> None:
        self.database.execute("BEGIN IMMEDIATE")
        page = UserPagesFolder(self.path)
        for _ in range(2):
            with page.openForReading() as file:
                self.assertEqual(file.read(6), b"SQLite")
        _is_undeclared_utf8(self.path)
        for read in read_token, _read_text, lambda path: [*_read_lines(Path(path))]:
            with contextlib.suppress(AccessError, ValueError):
                read(self.path)
        other = subprocess.run([sys.executable, "-S", "-c", _WRITE, self.path], capture_output=True, text=True)
        self.assertIn("database is locked", other.stderr)

    def test_file_object_closes_its_descriptor_if_the_file_is_not_in_use(self) -> None:
        self.database.close()
        with open_user_file(self.path) as file:
            opened = file.fileno()
        self.assertRaises(OSError, os.fstat, opened)

    @posix_only("Windows ties a lock to its handle.")
    def test_descriptor_is_reused_and_is_closed_after_the_database(self) -> None:
        reader, descriptors = UserFileReader(), set[int]()
        for _ in range(5):
            descriptors.add(opened := reader.open(self.path, 0))
            reader.close(opened)
        reader.close_idle()
        self.assertEqual((descriptors, os.fstat(opened).st_ino), ({opened}, os.stat(self.path).st_ino))
        self.database.close()
        reader.close_idle()
        self.assertRaises(OSError, os.fstat, opened)

    @posix_only("Windows ties a lock to its handle.")
    def test_file_that_is_opened_and_locked_during_the_read_keeps_its_descriptor(self) -> None:
        self.database.close()
        reader = UserFileReader()
        reader.close(reader.open(self.path, 0))
        opened = reader.open(self.path, 0)
        with contextlib.closing(sqlite3.connect(self.path, isolation_level=None)) as database:
            database.execute("BEGIN IMMEDIATE")
            reader.close(opened)
            self.assertEqual(os.fstat(opened).st_ino, os.stat(self.path).st_ino)
        reader.close_idle()
