"""Implements `p2p archive`: a peer that stores every message in a database."""

import contextlib
import os
import re
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from twisted.logger import Logger
from twisted.python import usage
from twisted.python.failure import Failure

from twisted_p2p.core.directory.metadata import write_about
from twisted_p2p.core.queries import compresses_together
from twisted_p2p.core.trunks.naming import network_of
from twisted_p2p.core.wire import History
from twisted_p2p.errors import DataDirError, JoinError
from twisted_p2p.nodes.archive.damage import DamageLog
from twisted_p2p.nodes.archive.database import ArchiveDatabase, WrongDatabase, open_database, open_sqlite
from twisted_p2p.nodes.archive.database_thread import DatabaseWorker
from twisted_p2p.nodes.archive.page_server import ARCHIVE, ROLES, TOPIC, PageServer
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.user_text import count, sanitise_text
from twisted_p2p.run.database_urls import is_connection_string
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_USAGE
from twisted_p2p.run.foreground import read_options, run_peer
from twisted_p2p.run.redaction import redact
from twisted_p2p.run.startup_signals import hold_signals
from twisted_p2p.run.twistd_service import Options, PeerProcess
from twisted_p2p.store.datadir import GROUPS_FOLDER
from twisted_p2p.store.path_validation import BadPath
from twisted_p2p.web.monitor.groups import group_nodes
from twisted_p2p.web.monitor.warnings import Finding

DEFAULT_DATABASE_FILE = "archive.sqlite"
"""The name of the default database in the data directory."""
_USAGE = "archive [sqlite:///FILE | postgresql://USER@HOST/NAME] [options]"
_is_url = re.compile("[a-z][a-z0-9+.-]*://", re.IGNORECASE).match
_HIDDEN_ARGUMENT = (
    "Unexpected argument (not shown, because it may contain a password). Give one database, as a single quoted "
    "argument: sqlite:///FILE or postgresql://USER@HOST/NAME."
)

_log = Logger(namespace="p2p")


def archive(words: Sequence[str]) -> int:
    """Run an archive peer until it leaves the network, and return the exit code."""
    hold_signals()
    options = ArchiveOptions()
    options.longdesc = (
        "Run a peer that stores every message of its network in a database, exactly once and permanently. Unlike "
        "p2p run, it has one default data directory per network, whatever its port, and does not accept --ephemeral. "
        "With --group, it archives the named groups instead of the main network."
    )
    addresses, others = _split_database(words)
    options.has_database = bool(addresses)
    if not read_options(options, others, _USAGE):
        return EXIT_USAGE
    try:
        _apply_archive_defaults(options)
        if addresses and len(options["group"]) > 1:
            raise ValueError("--group: a database stores only one group. Omit the database, or give one group.")
        databases = {group: _open_archive_database(addresses, options, group) for group in options["group"] or [""]}
    except (WrongDatabase, DataDirError, BadPath, ValueError) as error:
        print(f"p2p: {redact(str(error), words)} (Options: p2p archive --help)", file=sys.stderr)
        return EXIT_USAGE
    failed: list[str] = []

    def attach(process: PeerProcess) -> None:
        reactor = process.reactor

        def give_up(why: str) -> None:
            _log.critical("{why}", why=why)
            failed.append(why)
            reactor.stop()

        for group, database in databases.items():
            # History queries use their own connection and thread, so that readers never delay the writer.
            for_readers = _open_archive_database(addresses, options, group)
            file = None if addresses else _default_file(options, group)
            each = _Archive(process, group, database, for_readers, file, give_up)
            if not each.start():
                return
            if group and process.groups is not None:
                process.groups.archives[group] = each
            process.findings.extra_checks.append(each.warnings)
            reactor.addSystemEventTrigger("before", "shutdown", each.stop)

    code = run_peer(options, is_plain=True, attach=attach)
    return EXIT_FAILURE if failed else code


class _Archive:
    """Writes and serves the history of the main network, or of one group. Implements `GroupArchive`.

    Args:
        group: "" for the main network.
        file: The path of the default database; None if the user has chosen the database.
    """

    _writer: ArchiveWriter

    def __init__(
        self,
        process: PeerProcess,
        group: str,
        database: ArchiveDatabase,
        for_readers: ArchiveDatabase,
        file: Path | None,
        give_up: Callable[[str], object],
    ) -> None:
        self._process, self._group, self._file, self._give_up = process, group, file, give_up
        self._database, self._for_readers = database, for_readers
        self._writing = DatabaseWorker(process.reactor, database.close)
        self._reading = DatabaseWorker(process.reactor, for_readers.close)

    def start(self) -> bool:
        """Start archiving, and return True, or give up."""
        process = self._process
        node = group_nodes(process.node).get(self._group) if self._group else process.node
        if node is None:
            why = f"Cannot archive the group {self._group}, which could not be opened."
            process.reactor.callWhenRunning(self._give_up, why)
            return False
        writer = self._writer = ArchiveWriter(node, self._database, process.reactor, self._writing.call, self._give_up)
        writer.start()
        pages = PageServer(
            self._for_readers,
            self._reading.call,
            writer.is_withheld,
            progress_of=writer.progress_of,
            on_suspect=DamageLog(node).check,
            compresses=partial(_compresses_pages, node),
        )
        node.directs.set_internal_handler(TOPIC, pages.answer)
        return True

    def stop(self) -> None:
        """Stop archiving, because the process ends."""
        for each in self._writer, self._writing, self._reading:
            each.stop()

    def warnings(self) -> list[Finding]:
        """Return the warnings for `p2p status` and `p2p doctor`."""
        return _warnings(self._writer)

    async def prepare_replacement(self) -> None:
        """Stop archiving a public group. Raises DatabaseUnavailable, or JoinError if its history cannot be moved."""
        if self._file is None:
            stored = await self._writing.call(partial(self._database.audience, self._process.node.peer))
            if not stored.is_empty:
                raise JoinError(
                    f"The database {self._database.name} has the history of the public group {self._group}, which "
                    f"must not mix with that of the private one. Restart the archive with another database and "
                    f"--group {self._group}:private, and join again. The invitation was not used."
                )
        self._writer.stop()

    def resume(self, kept: str) -> None:
        """Archive the group that is open now, after moving a default database to the replaced group's data."""

        def on_failure(failure: Failure) -> None:
            self._give_up(f"Cannot set aside the archive of the public group {self._group}: {failure.value}")

        closed = self._reading.call(self._for_readers.close)
        closed.addCallback(lambda _: self._writing.call(partial(self._set_aside, kept)))
        closed.addCallbacks(lambda _: self._process.node.running and self.start(), on_failure)

    def _set_aside(self, kept: str) -> None:
        self._database.close()
        if kept and self._file is not None:
            # SQLite's own files remain while another program has the database open.
            for name in (self._file.name + suffix for suffix in ("-wal", "-shm", "")):
                with contextlib.suppress(FileNotFoundError):
                    os.rename(self._file.with_name(name), self._file.parent / GROUPS_FOLDER / kept / name)


def _split_database(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the database URL, in a list that is empty if there is none, and the other arguments."""
    for index, word in enumerate(words):
        is_value = index > 0 and words[index - 1].startswith(("--web-o", "--prox")) and "=" not in words[index - 1]
        if _is_url(word) and not is_value:
            return [word], [*words[:index], *words[index + 1 :]]
    return [], [*words]


def _compresses_pages(node: Node) -> bool:
    return compresses_together(node.shell.core)


def _warnings(writer: ArchiveWriter) -> list[Finding]:
    """Return the warning for `p2p status` and `p2p doctor` if the archive cannot use its database."""
    if not writer.outage_reason:
        return [] if writer.audience.wait_reason is None else [("archive-stuck", *writer.audience.wait_reason)]
    text = f"The archive database {writer.database.name} is unavailable: {writer.outage_reason.rstrip('.?')}."
    return [
        (
            "archive-stuck",
            text,
            f"Restore access before the log fills up; {count(writer.waiting, 'bundle')} queued so far.",
        )
    ]


class ArchiveOptions(Options):
    """The options of `p2p run`, except that the default data directory does not depend on the port."""

    role = ARCHIVE
    has_database = False
    """Whether a database URL was taken from the command line. Other arguments may be pieces of its password."""

    def parseOptions(self, options: list[str] | None = None) -> None:
        """Parse the options. Errors never quote a misplaced connection string."""
        try:
            super().parseOptions(options)
        except usage.UsageError:
            if any(is_connection_string(word) for word in options or ()):
                raise usage.UsageError(_HIDDEN_ARGUMENT) from None
            raise

    def parseArgs(self, *arguments: str) -> None:
        """Reject a positional argument, which was most likely meant as the database."""
        if arguments and (self.has_database or any("@" in word or "=" in word for word in arguments)):
            raise usage.UsageError(_HIDDEN_ARGUMENT)
        if arguments and self.known.suggest(arguments[0]):
            super().parseArgs(*arguments)
        elif arguments:
            word = sanitise_text(arguments[0])
            file = re.sub("^sqlite:/*", "", word)
            raise usage.UsageError(f"{word!r} is not a database URL. For an SQLite file, write sqlite:///{file}")


def _apply_archive_defaults(options: Options) -> None:
    """Adjust the options for an archive, which needs a durable log and requests all available history."""
    if options["ephemeral"]:
        raise ValueError("--ephemeral: an archive needs a durable log to resume after a crash. Omit this option.")
    options["no-console"] = 1
    roles = [role for role in options["about"].get(ROLES, "").split(",") if role]
    about = options["about"] | {ROLES: ",".join(dict.fromkeys([*roles, ARCHIVE]))}
    write_about(about)
    # Readers look for the role, so the peer announces it only where it archives.
    for settings in options["group"].values() or [options]:
        settings["about"], settings["history"] = about, options["history"] or History()


def _open_archive_database(addresses: Sequence[str], options: Options, group: str = "") -> ArchiveDatabase:
    """Open the database of a group or, if `group` is "", of the main network."""
    network = network_of(group) if group else options["network"]
    if addresses:
        return open_database(addresses[0], network)
    return open_sqlite(os.fspath(_default_file(options, group)), network)


def _default_file(options: Options, group: str) -> Path:
    return Path(options["data-dir"], f"archive-{group}.sqlite" if group else DEFAULT_DATABASE_FILE)
