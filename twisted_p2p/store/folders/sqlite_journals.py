"""Finds the files that SQLite keeps beside a database, which a fetch must not leave beside another one.

A write-ahead log holds commits that the database file lacks, and a hot journal the pages that undo an unfinished
transaction. SQLite finds both by name alone, and applies them to whichever database has that name
(https://sqlite.org/howtocorrupt.html, section 1.4).
"""

import os

from twisted_p2p.store.folders.file_hashing import opened_file
from twisted_p2p.system import disk

_LOG, _JOURNAL = "-wal", "-journal"
SUFFIXES = _LOG, _JOURNAL, "-shm"
_DATABASE_MAGIC = b"SQLite format 3\0"
_MIN_PAGE_BYTES = 512


def journal_suffixes(path: str, size: int, staged: str | None = None) -> list[str]:
    """Return the suffixes of the journal files beside a regular file, if it is a database. Raises OSError.

    Args:
        staged: Where the file is, if it has yet to be renamed to `path`.
    """
    if size % _MIN_PAGE_BYTES:  # This spares most files the look-ups.
        return []
    found = [suffix for suffix in SUFFIXES if os.path.isfile(path + suffix)]
    return found if found and _read_start(staged or path, len(_DATABASE_MAGIC)) == _DATABASE_MAGIC else []


def has_changes(path: str, suffixes: list[str]) -> bool:
    """Return whether the journal files of a database alter its content. Raises OSError.

    A reader leaves an empty log, and a finished transaction can leave a journal that is empty or begins with zeros.
    """
    try:
        has_commits = _LOG in suffixes and os.path.getsize(path + _LOG) > 0
        return has_commits or (_JOURNAL in suffixes and any(_read_start(path + _JOURNAL, 1)))
    except FileNotFoundError:  # SQLite has just removed it, and has changed the database file if necessary.
        return False


def _read_start(path: str, count: int) -> bytes:
    with opened_file(path) as (opened, _):
        return disk.read_at(opened, count, 0)
