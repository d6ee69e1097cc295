"""An update keeps the local edits of an SQLite database, and leaves no journal of it beside the new copy."""

import contextlib
import shutil
import sqlite3
from contextlib import closing
from itertools import count
from pathlib import Path

from tests.nodes.folders.histories import InjectedCrash, crashing
from tests.nodes.folders.test_switch import SwitchCase, deny, needs_hard_links
from tests.nodes.folders.trees import read_files, write_tree
from tests.systems import posix_only
from twisted_p2p.store.folders.file_updates import TargetEditor
from twisted_p2p.store.user_files import user_files
from twisted_p2p.system import disk

needs_open_renames = posix_only("on Windows, an open database cannot be replaced")


def connect(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None)
    connection.execute("PRAGMA synchronous = OFF")
    return connection


def insert(connection: sqlite3.Connection, name: str) -> None:
    connection.execute("INSERT INTO names VALUES (?)", [name])


class DatabaseTests(SwitchCase):
    def database(self, *names: str, mode: str = "WAL") -> bytes:
        """Return the content of a closed database."""
        with closing(connect(path := Path(self.mktemp()))) as connection:
            connection.execute(f"PRAGMA journal_mode = {mode}")
            connection.execute("CREATE TABLE names (name)")
            for name in names:
                insert(connection, name)
        return path.read_bytes()

    def open(self, path: str = "a.db") -> sqlite3.Connection:
        connection = connect(self.root / path)
        self.addCleanup(user_files.close_idle)
        self.addCleanup(connection.close)
        return connection

    def names(self, path: str) -> list[str]:
        with closing(connect(self.root / path)) as connection:
            return [name for (name,) in connection.execute("SELECT name FROM names")]

    def commit_and_crash(self, name: str) -> None:
        """Leave a commit in the log of `a.db`, as a killed program does."""
        shutil.copy(self.root / "a.db", path := Path(self.mktemp()))
        with closing(connect(path)) as connection:
            insert(connection, name)
            shutil.copy(f"{path}-wal", self.root / "a.db-wal")

    def test_commit_that_is_only_in_the_log_is_an_edit(self) -> None:
        self.apply({"a.db": self.database("old")})
        self.commit_and_crash("mine")
        self.assertEqual(self.apply({"a.db": self.database("new")}).conflicts, {"a.db": "a.conflict-1.db"})
        self.assertEqual((self.names("a.db"), self.names("a.conflict-1.db")), (["new"], ["old", "mine"]))

    def test_commit_after_the_check_is_an_edit(self) -> None:
        self.apply({"a.db": self.database("old")})
        with self.before_placing("a.db", lambda: self.commit_and_crash("mine")):
            self.apply({"a.db": self.database("new")})
        self.assertEqual((self.names("a.db"), self.names("a.conflict-1.db")), (["new"], ["old", "mine"]))

    def test_commit_survives_the_deletion_or_renaming_of_its_database(self) -> None:
        old = self.database("old")
        for number, tree in enumerate(({}, {"b.db": old}), 1):
            self.apply({"a.db": old})
            self.commit_and_crash("mine")
            self.apply(tree)
            self.assertEqual(self.names(f"a.conflict-{number}.db"), ["old", "mine"])
        self.assertEqual(self.names("b.db"), ["old"])

    @needs_open_renames
    def test_open_connection_goes_on_writing_to_the_conflict_copy(self) -> None:
        self.apply(tree := {"a.db": self.database("old")})
        insert(connection := self.open(), "before")
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        self.apply(tree)
        insert(connection, "after")
        self.assertEqual(self.names("a.db"), ["old"])
        connection.close()
        self.assertEqual(self.names("a.conflict-1.db"), ["old", "before", "after"])

    def test_hot_journal_is_not_rolled_back_into_the_new_copy(self) -> None:
        self.apply({"a.db": self.database("old", mode="DELETE")})
        with closing(connect(self.root / "a.db")) as connection:
            connection.execute("BEGIN")
            insert(connection, "unfinished")
            journal = (self.root / "a.db-journal").read_bytes()
        write_tree(self.root, {"a.db-journal": journal})
        self.apply({"a.db": self.database("new", mode="DELETE")})
        self.assertEqual((self.names("a.db"), self.names("a.conflict-1.db")), (["new"], ["old"]))

    @needs_open_renames
    def test_reader_causes_no_conflict_copy(self) -> None:
        self.apply({"a.db": self.database("old")})
        self.open().execute("SELECT * FROM names").fetchall()
        self.assertEqual(self.apply({"a.db": self.database("new")}).conflicts, {})
        self.assertEqual(self.names("a.db"), ["new"])

    def test_journal_of_a_finished_transaction_causes_no_conflict_copy(self) -> None:
        self.apply({"a.db": self.database("old", mode="DELETE")})
        write_tree(self.root, {"a.db-journal": bytes(28) + b"old pages"})
        self.assertEqual(self.apply({"a.db": self.database("new", mode="DELETE")}).conflicts, {})

    def test_published_log_is_an_ordinary_file(self) -> None:
        versions = [{"a.db": self.database(name), "a.db-wal": name.encode()} for name in ("old", "new")]
        for tree in (*versions, {"a.db": self.database("last")}):
            self.apply(tree)
            self.assertEqual(read_files(self.root), tree)

    def test_file_that_is_no_database_has_no_journal(self) -> None:
        self.apply({"travel": bytes(512)})
        write_tree(self.root, {"travel-journal": b"mine"})
        self.apply({"travel": b"new"})
        self.assertEqual(read_files(self.root), {"travel": b"new", "travel-journal": b"mine"})

    def test_conflict_copy_avoids_the_log_of_an_earlier_one(self) -> None:
        self.apply(tree := {"a.db": self.database("old")})
        write_tree(self.root, {"a.db": self.database("mine"), "a.conflict-1.db-wal": b"earlier"})
        self.assertEqual(self.apply(tree).conflicts, {"a.db": "a.conflict-2.db"})

    def test_database_that_cannot_be_renamed_keeps_its_log(self) -> None:
        self.apply({"a.db": self.database("old")})
        self.commit_and_crash("mine")
        rename = disk.rename_new
        self.patch(TargetEditor, "add_name", lambda *_: False)
        self.patch(disk, "rename_new", lambda old, new: deny() if old.endswith("a.db") else rename(old, new))
        self.assertEqual([*self.apply({"a.db": self.database("new")}).failed], ["a.db"])
        self.assertEqual(self.names("a.db"), ["old", "mine"])

    @needs_hard_links
    def test_commit_survives_a_crash_at_any_step(self) -> None:
        old, new = {"a.db": self.database("old")}, {"a.db": self.database("new")}
        for step in count():
            self.apply(old)
            self.commit_and_crash("mine")
            result = None
            with contextlib.suppress(InjectedCrash), crashing(step):
                result = self.apply(new)
            self.apply(new)
            self.assertEqual(self.names("a.db"), ["new"], step)
            copies = sorted(self.root.glob("a.conflict-*.db"))
            self.assertIn(["old", "mine"], [self.names(each.name) for each in copies], step)
            if result is not None:
                break
            for each in self.root.glob("a.conflict-*"):
                each.unlink()

    def test_log_of_a_deleted_database_is_not_applied_to_the_new_copy(self) -> None:
        self.apply({"a.db": self.database("old")})
        self.commit_and_crash("mine")
        (self.root / "a.db").rename(self.root / "a.conflict-1.db")
        self.assertEqual(self.apply({"a.db": self.database("new")}).conflicts, {"a.db-wal": "a.conflict-2.db-wal"})
        self.assertEqual(self.names("a.db"), ["new"])
