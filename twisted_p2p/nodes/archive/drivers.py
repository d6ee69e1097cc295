"""How an archive connects to its database, which is in SQLite or in PostgreSQL."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

import attrs

from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.archive.schema import PATIENCE, POSTGRESQL, SQLITE, Dialect
from twisted_p2p.store.paths import full_path


class DatabaseAway(P2PError):
    __doc__ = "The database of the archive does not answer."


class WrongDatabase(P2PError):
    __doc__ = "The database can't be that of this archive."


@attrs.frozen
class Driver:
    """Connects to one database.

    Attributes:
        name: what users are told of its address, without a password.
        connect: makes a connection. Raises one of `errors`, DatabaseAway, WrongDatabase.
        errors: what a connection raises.
        is_there: whether what is written by an open connection still goes where others find it.
        is_closed: whether the server has closed a connection on which a statement has just failed.
    """

    name: str
    dialect: Dialect
    connect: Callable[[], Any]
    errors: tuple[type[Exception], ...]
    is_there: Callable[[], bool] = lambda: True
    is_closed: Callable[[Any], bool] = lambda connection: False

    def explain(self, error: Exception) -> P2PError:
        """An error of a connection as DatabaseAway, or as WrongDatabase where to wait is of no use."""
        for words, text in self.dialect.hopeless:
            if words in str(error):
                return WrongDatabase(f"{self.name} {text}")
        for words, text in self.dialect.passing:
            if words in str(error):
                return DatabaseAway(text)
        return DatabaseAway(_reason(error))


def _reason(error: Exception) -> str:
    """What a driver complains of, in one line. PostgreSQL quotes our own statement behind it, which says nothing."""
    said = getattr(getattr(error, "diag", None), "message_primary", None) or str(error)
    return " ".join(said.split()) or type(error).__name__


def sqlite_driver(path: str) -> Driver:
    """For a file, which is made when it is needed."""
    opened = list[int]()

    def file_now() -> list[int]:
        """Which file has the name; an empty list, if there is none."""
        try:
            found = os.stat(path)
        except FileNotFoundError:
            return []
        return [found.st_dev, found.st_ino]

    def connect() -> sqlite3.Connection:
        if not os.path.isdir(os.path.dirname(path) or "."):
            raise DatabaseAway(f"there is no folder {os.path.dirname(path)}")
        connection = sqlite3.connect(path, timeout=PATIENCE, isolation_level=None, check_same_thread=False)
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = NORMAL")
        opened[:] = file_now()
        return connection

    return Driver(path, SQLITE, connect, (sqlite3.Error, OSError), lambda: file_now() == opened)


def postgresql_driver(address: str) -> Driver:
    """For a database of PostgreSQL. Raises WrongDatabase where psycopg is missing or the address is written wrongly."""
    try:
        import psycopg

        from twisted_p2p.nodes.archive import postgresql
    except ImportError as error:
        raise WrongDatabase(f"PostgreSQL needs its driver: pip install 'twisted_p2p[postgresql]'. ({error})") from None
    try:
        name, parameters = postgresql.parse_url(address)
    except ValueError as error:
        raise WrongDatabase(f"The PostgreSQL URL is invalid: {error}") from None

    def connect() -> Any:
        connection = postgresql.connect(parameters)
        found = connection.execute("SHOW server_encoding").fetchone()
        if found != ("UTF8",):
            connection.close()
            raise WrongDatabase(f"{name} can't hold all characters: make it with createdb --encoding=UTF8.")
        return connection

    return Driver(name, POSTGRESQL, connect, (psycopg.Error,), is_closed=lambda connection: connection.closed)


def driver_of(address: str) -> Driver:
    """For sqlite:///FILE or postgresql://...; nothing is connected yet. Raises WrongDatabase."""
    scheme, found, rest = address.partition("://")
    scheme = scheme.lower()
    if found and scheme in ("postgresql", "postgres"):
        return postgresql_driver(f"{scheme}://{rest}")
    if found and scheme == "sqlite" and rest.startswith("/") and rest != "/":
        path = full_path(unquote(rest[1:]))
        if os.path.isdir(path):
            raise WrongDatabase(f"{path} is a folder: say which file in it.")
        return sqlite_driver(path)
    raise WrongDatabase("A database is written sqlite:///FILE or postgresql://USER@HOST/NAME.")
