"""The SQLite file of a log, its index: how it is opened, what it contains, and what its errors mean."""

from __future__ import annotations

import contextlib
import errno
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from twisted_p2p.errors import LogDamaged, LogError
from twisted_p2p.system import disk

BUSY_TIMEOUT = 1.0
"""For another program to let go of the file, in seconds. It holds up the reactor."""
CACHE_KIB = 2_048
"""Of pages in memory. With eight times as many a commit or a read takes no less CPU: the system has them, too."""
PAGE_BYTES = 8_192
"""Of a new file. Bundles of 24 KB take a sixth less CPU than with SQLite's 4,096, small ones alone a tenth more."""
JOURNAL_BYTES = 16_384_000
"""The size of the write-ahead log from which on a commit moves its pages into the file, and waits for the disk. If the
write-ahead log had to grow beyond this size, it is cut back to it."""
JOURNAL_LEAST, JOURNAL_PART = 2_048_000, 8
"""A log that keeps little has a smaller write-ahead log: so many bytes at least, and else this part of what is kept.
With less, many single turns would fill it."""

_FIRST = """
CREATE TABLE entries (
    number INTEGER PRIMARY KEY, stream INTEGER NOT NULL, seq INTEGER NOT NULL, last INTEGER NOT NULL,
    arrived REAL NOT NULL, replayed INTEGER NOT NULL, line BLOB
);
CREATE UNIQUE INDEX by_seq ON entries (stream, seq);
CREATE TABLE streams (
    id INTEGER PRIMARY KEY, origin TEXT NOT NULL, epoch INTEGER NOT NULL, position INTEGER,
    floor INTEGER NOT NULL, next INTEGER NOT NULL, newest INTEGER NOT NULL
);
CREATE TABLE peers (peer TEXT PRIMARY KEY, record BLOB NOT NULL, claim BLOB, since REAL NOT NULL) WITHOUT ROWID;
CREATE TABLE kept (name TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE state (
    last INTEGER NOT NULL, first INTEGER NOT NULL, count INTEGER NOT NULL, size INTEGER NOT NULL,
    boot TEXT, synchronous TEXT NOT NULL, clean INTEGER NOT NULL
);
INSERT INTO state VALUES (0, 1, 0, 0, NULL, 'FULL', 1);
"""
_LOSS_IS_TOLD = "ALTER TABLE state ADD COLUMN whole INTEGER NOT NULL DEFAULT 1;"
_SHARES = """
ALTER TABLE streams ADD COLUMN count INTEGER NOT NULL DEFAULT 0;
ALTER TABLE streams ADD COLUMN size INTEGER NOT NULL DEFAULT 0;
UPDATE streams SET (count, size) =
    (SELECT count(line), coalesce(sum(length(line)), 0) FROM entries WHERE stream = streams.id);
CREATE TABLE runs (
    last INTEGER PRIMARY KEY, first INTEGER NOT NULL, stream INTEGER NOT NULL, seq INTEGER NOT NULL
);
"""

_SUMS = "ALTER TABLE entries ADD COLUMN sum INTEGER;"

_FORGOTTEN = "CREATE TABLE forgotten (id INTEGER PRIMARY KEY);"

_SEGMENTS = """
ALTER TABLE entries ADD COLUMN place INTEGER;
ALTER TABLE entries ADD COLUMN length INTEGER;
CREATE TABLE segments (number INTEGER PRIMARY KEY, first INTEGER NOT NULL, held INTEGER NOT NULL);
ALTER TABLE state ADD COLUMN turn INTEGER NOT NULL DEFAULT 0;
ALTER TABLE state ADD COLUMN taken INTEGER NOT NULL DEFAULT 0;
ALTER TABLE state ADD COLUMN sound INTEGER NOT NULL DEFAULT 0;
"""
"""Lines are in the segments, and here is where: `place` and `length`. Those of older versions stay in `line`.
`segments` has the first entry of each file, and about how many bytes of it are held; `state` how far the index has
taken over the segments, and which is the first file that may not be on the disk."""

STEPS = (_FIRST, _LOSS_IS_TOLD, _SHARES, _SUMS, _FORGOTTEN, _SEGMENTS)
"""Step n makes version n + 1 of version n; a new file takes them all."""

_DAMAGED = "The log {path} is damaged: move it and the files {name}-* beside it away, and a new one is begun."
_DAMAGE = "malformed", "decode to UTF-8", "too big", "no such column", "no such table"
"""What SQLite says of a file in which not everything is as it was written, its description of the tables included."""
_ADVICE = (
    ("disk is full", "The disk is full: make room for the log {path}, or restart with a lower --retention."),
    ("readonly database", "The log {path} is read-only: let this program write it, and the folder that it is in."),
    ("is locked", "Another program holds the log {path}: end that program."),
    *((words, _DAMAGED) for words in _DAMAGE),
    (
        "not a database",
        "The log {path} is damaged or no log: move it and the files {name}-* beside it away, and a new one is begun.",
    ),
    ("disk I/O error", "The log {path} can't be read or written: check the disk that it is on."),
    (
        "unable to open",
        "The log {path} can't be opened: see that its folder is there, and that this program may use it.",
    ),
)
_NO_SHARED_MEMORY = ("unable to open", "disk I/O error", "locking protocol", "readonly database")
"""What SQLite may say where that is the reason."""
_WORDS = {
    errno.ENOSPC: "disk is full",
    errno.EDQUOT: "disk is full",
    errno.EROFS: "readonly database",
    errno.EACCES: "unable to open",
    errno.EPERM: "unable to open",
    errno.ENOENT: "unable to open",
    errno.ENOTDIR: "unable to open",
    errno.EIO: "disk I/O error",
    errno.EFBIG: "disk I/O error",
}
"""SQLite's words for what the operating system says by number."""


def is_damage(error: Exception) -> bool:
    """Whether what was read can't be what was written; else the disk, or another program, is in the way."""
    return not isinstance(error, OSError) and (
        not isinstance(error, sqlite3.Error) or any(words in str(error) for words in _DAMAGE)
    )


def is_disk_full(error: LogError) -> bool:
    """Whether a lack of space can be the cause. SQLite reports some such failures as I/O errors."""
    cause = error.__cause__
    if isinstance(cause, OSError):
        return cause.errno in (errno.ENOSPC, errno.EDQUOT)
    return isinstance(cause, sqlite3.Error) and ("disk is full" in str(cause) or "disk I/O error" in str(cause))


def is_lost(error: LogError) -> bool:
    """Whether the index can't be used any more, as SQLite says."""
    return isinstance(error, LogDamaged) or "not a database" in str(error.__cause__)


@contextlib.contextmanager
def ours(path: Path) -> Iterator[None]:
    """Make a LogError of what the database or the operating system complains of; of damage a LogDamaged."""
    try:
        yield
    except (sqlite3.Error, OSError) as error:
        text = f"The log {{path}} fails ({error}): check the disk that it is on."
        said = _WORDS.get(error.errno or 0, "") if isinstance(error, OSError) else str(error)
        for words, advice in _ADVICE:
            if words in said:
                text = advice
                break
        kind = LogDamaged if is_damage(error) else LogError
        raise kind(text.replace("{path}", str(path)).replace("{name}", path.name)) from error
    except (TypeError, ValueError, IndexError, OverflowError, msgspec.MsgspecError) as error:
        # SQLite holds columns to no type: what is damaged may come out as a value of another one.
        raise LogDamaged(_DAMAGED.replace("{path}", str(path)).replace("{name}", path.name)) from error


def journal_bytes(kept: int) -> int:
    """The size of the write-ahead log for a log that keeps so many bytes of lines at most."""
    return max(JOURNAL_LEAST, min(JOURNAL_BYTES, kept // JOURNAL_PART))


def connect(path: Path, journal: int = JOURNAL_BYTES) -> sqlite3.Connection:
    """Open the file, or make it, and bring it to the present version. What it returns commits nothing by itself.

    Args:
        journal: the size of the write-ahead log, in bytes.
    """
    _make_private(path)
    try:
        return _connect(path, "NORMAL", journal)
    except sqlite3.OperationalError as error:
        if not any(words in str(error) for words in _NO_SHARED_MEMORY):
            raise
    # Some disks have no memory that processes share, as those of other machines. SQLite says "wal" there all the same,
    # and fails when the write-ahead log is first used. A process that has the file to itself needs none.
    return _connect(path, "EXCLUSIVE", journal)


def _connect(path: Path, locking: str, journal: int) -> sqlite3.Connection:
    database = sqlite3.connect(path, timeout=BUSY_TIMEOUT, isolation_level=None)
    try:
        # It counts only if it is said before the file is looked at.
        database.execute(f"PRAGMA locking_mode = {locking}")
        database.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        migrate(database, path)
        if database.execute("PRAGMA journal_mode = WAL").fetchone()[0] != "wal":
            raise LogError(f"The log {path} is on a disk that can't be used: give a data directory on a local one.")
        database.execute("BEGIN IMMEDIATE")
        database.execute("ROLLBACK")
        # Whatever the log runs with, opening and closing it are lasting: they say whether anything can be missing.
        wait_for_disk(database, "FULL")
        database.execute("PRAGMA checkpoint_fullfsync = ON")
        database.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        # A statement that could be undone alone is noted in a temporary file: a container may have no place for one.
        database.execute("PRAGMA temp_store = MEMORY")
        page = database.execute("PRAGMA page_size").fetchone()[0]
        # Where the file can be opened only once, no thread moves the pages before that.
        by_itself = journal // 2 if locking == "EXCLUSIVE" else journal
        database.execute(f"PRAGMA wal_autocheckpoint = {by_itself // page}")
        database.execute(f"PRAGMA journal_size_limit = {journal}")
    except BaseException:
        database.close()
        raise
    return database


def is_exclusive(database: sqlite3.Connection) -> bool:
    """Whether nobody else can open the file meanwhile."""
    return bool(database.execute("PRAGMA locking_mode").fetchone()[0] == "exclusive")


def wait_for_disk(database: sqlite3.Connection, synchronous: str) -> None:
    """Have commits wait for the disk, or not. On macOS only `fullfsync` has the disk empty its own cache."""
    database.execute(f"PRAGMA synchronous = {synchronous}")
    database.execute(f"PRAGMA fullfsync = {'ON' if synchronous == 'FULL' else 'OFF'}")


def migrate(database: sqlite3.Connection, path: Path, steps: tuple[str, ...] = STEPS) -> None:
    """Take the steps that the file has not taken yet, each as a whole."""
    version = database.execute("PRAGMA user_version").fetchone()[0]
    if version > len(steps):
        raise LogError(
            f"The log {path} was written by a newer version of this program (format {version}, we know {len(steps)}):"
            " use that version, or another data directory."
        )
    for number in range(version, len(steps)):
        database.executescript(f"BEGIN IMMEDIATE; {steps[number]} PRAGMA user_version = {number + 1}; COMMIT;")


def _make_private(path: Path) -> None:
    """See that nobody else can read the file; those beside it get the same mode."""
    try:
        file = disk.open_file(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
    except FileExistsError:
        # SQLite would only say that it can't be opened.
        if not os.access(path, os.W_OK):
            raise OSError(errno.EROFS, "may not be written") from None
        if path.stat().st_mode & 0o077:
            # On a volume that was restored it may be another user's, who lets our group write it.
            with contextlib.suppress(PermissionError):
                path.chmod(0o600)
    else:
        # The umask may have taken away even what the owner needs.
        disk.set_mode(file, 0o600)
        os.close(file)


def state(database: sqlite3.Connection, columns: str) -> tuple[Any, ...]:
    """What the log has noted of itself."""
    found: tuple[Any, ...] | None = database.execute(f"SELECT {columns} FROM state").fetchone()
    if found is None:
        raise sqlite3.DatabaseError("malformed: the table of its state is empty")
    return found
