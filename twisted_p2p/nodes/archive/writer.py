"""Copies everything that arrives in a node's log to the archive's database."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.actions import CURSOR_BITS, Changed, Gap, Kind, cursor_behind
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.errors import LogDamaged, NotRunning, P2PError
from twisted_p2p.net.boundedlog import Budget
from twisted_p2p.nodes.archive.backfill import CHECK_INTERVAL, START_DELAY, Mender
from twisted_p2p.nodes.archive.database import Database, DatabaseAway, OtherCopy, WrongDatabase
from twisted_p2p.nodes.archive.newcomer import HistoryProgress, HistoryReader, NoArchive, before_log
from twisted_p2p.nodes.archive.peertable import Census
from twisted_p2p.nodes.archive.worker import Call
from twisted_p2p.nodes.files.waiting import Bell, pause
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.reader import Item, MessageReader

SOONEST, LATEST = 1.0, 30.0
"""The initial and maximum delay, in seconds, before an unavailable database is retried."""
SLOW = 20.0
"""Seconds without a response after which the database is reported as unavailable."""
IDLE = 30.0
"""Seconds without a message after which the archive checks whether a backup was restored."""
TOLD_AGAIN = 600.0
"""Seconds between two warnings that the database is unavailable."""

FILL_TOLD = 30.0
"""Seconds between two log lines about the progress of a new archive's backfill."""
HEAD_START = 30.0
"""Seconds for which a new archive stores only older bundles, so that a short backfill keeps the order of arrival."""

T = TypeVar("T")

_log = Logger(namespace="p2p")


@attrs.define(eq=False)
class Writer:
    """Follows one node's log, and archives each bundle once.

    The database also stores the cursor up to which the log is archived, in the same transaction as the bundles. After a
    crash of the archive or the database, the writer therefore resumes after the last stored bundle. While the database
    is unavailable, the log buffers new bundles.

    Args:
        clock: the node's reactor.
        call: runs a blocking database function outside the reactor's thread.
        give_up: called with the reason for a fatal error, such as a database that belongs to another network.
    """

    node: Node
    database: Database
    clock: Any
    call: Call
    give_up: Callable[[str], object]
    _mender: Mender = attrs.field(init=False)
    _census: Census = attrs.field(init=False)
    _following: Deferred[None] | None = None
    _filling: Deferred[None] | None = None
    _has_joined: bool = True
    """Whether the node has started or joined since the bundles before its log were last checked for gaps."""
    _read: int = 0
    """The number of the last entry of the node's log that was read."""
    _archived: int = 0
    """The number of the last entry that is archived."""
    is_filling: bool = True
    """Whether this archive is new and still copying the history from another archive."""
    away: str = ""
    """Why the database is unavailable, or "" if it is available."""
    _told: float = 0.0
    """When the outage was last logged."""
    _fill_told: float = 0.0
    _gap_lines: Budget = attrs.field(factory=lambda: Budget("{n} further gaps were not logged: see p2p_gaps."))
    _is_dropping: bool = False
    """Whether the loss of messages during the current outage has been logged."""

    def __attrs_post_init__(self) -> None:
        self._mender = Mender(self.node, self.database, self.call)
        self._census = Census(self.node, self.database, self.call)

    def start(self) -> None:
        """Start archiving as soon as the node is listening."""
        self.node.on_change(self._on_change)
        self._following = Deferred.fromCoroutine(self._follow()).addErrback(self._failed)

    def stop(self) -> None:
        """Stop writing. Unarchived bundles stay in the log for the next start."""
        self.node.remove_callback(self._on_change)
        for running in (self._following, self._filling):
            if running is not None:
                running.cancel()
        self._mender.stop()
        self._census.stop()

    def _on_change(self, changed: Changed) -> None:
        # A peer that rejoins as a newcomer skips bundles without a gap in its log.
        if changed.kind is Kind.READY:
            self._has_joined = True
            self._mender.compare_again()

    async def _follow(self) -> None:
        await self.node.when_listening()
        # A new archive starts with the oldest message that the log has now. If the log drops that message before the
        # database first becomes available, a gap is recorded.
        oldest = cursor_behind(max(0, self._log_kept.first - 1))
        self._read = self._archived = self._log_kept.last
        if await self._insist(self.database.is_new):
            filled = Bell(self.clock)
            self._filling = Deferred.fromCoroutine(self._fill()).addCallbacks(lambda _: filled.ring(), self._failed)
            if self.is_filling:
                await filled.wait(HEAD_START)
        else:
            self.is_filling = False
            self._mender.start()
        self._census.start()
        while True:
            try:
                await self._copy_log(oldest)
                return
            except OtherCopy:
                _log.warn(
                    "The archive's database {name} has reverted to an older state. Archiving the missing messages "
                    "again, as far as the log still has them.",
                    name=self.database.name,
                )
                self._mender.compare_again()
                # Avoid a busy loop if two archives overwrite each other's cursor, as with copied data directories.
                await pause(self.clock, SOONEST)

    async def _copy_log(self, oldest: int) -> None:
        """Archive the log from the stored cursor until the node stops. Raises CursorMismatch.

        Args:
            oldest: the cursor at which to start if the database has none for this log.
        """
        archived = await self._insist(lambda: self.database.cursor_of(self.node.peer))
        reader = self.node.lines(archived or oldest)
        if reader.cursor < archived:
            # The log was restored from a backup or is new. Archived bundles stay unchanged.
            reader = self.node.lines(oldest)
        self._read = self._archived = reader.cursor >> CURSOR_BITS
        _log.info("Archiving all messages in {name}.", name=self.database.name)
        while True:
            if self._has_joined:
                self._has_joined = False
                await self._add(self._gaps_before_log())
            began = self.clock.seconds()
            items = await self._next(reader)
            if items:
                self._read = items[-1].cursor >> CURSOR_BITS
                await self._write(self._named(items), items[-1].cursor, archived)
                archived, self._archived = items[-1].cursor, self._read
            elif self.clock.seconds() - began < IDLE / 2:
                return  # The node has stopped.
            elif await self._insist(lambda: self.database.cursor_of(self.node.peer)) != archived:
                raise OtherCopy()

    def _named(self, items: Sequence[Item]) -> list[Item]:
        """Return `items`, with exact gaps in place of those that do not identify the bundles that the log dropped."""
        named = [item for item in items if item.origin]
        if len(named) < len(items):
            named += self._gaps_before_log()
        return named

    def _gaps_before_log(self) -> list[Gap]:
        # With `first` set to 0, the database starts each gap after its last stored bundle.
        return [Gap(each.origin, each.epoch, 0, each.last) for each in before_log(self.node) if each.size > 0]

    async def _fill(self) -> None:
        """Copy the history from the other archives with a HistoryReader, and then start the periodic repair."""
        reader = HistoryReader(self.node, True, None, self._tell_filling, as_lines=True)
        delay = START_DELAY
        try:
            while not reader.is_live:
                await self._add([item for item in await reader.next_batch(timeout=0) if item.origin])
        except WrongDatabase:
            raise
        except P2PError as error:
            if not isinstance(error, NoArchive | NotRunning):
                delay = CHECK_INTERVAL
                _log.warn("The backfill has stopped, and the periodic repair continues it. {error}", error=error)
        finally:
            reader.close()
        self.is_filling = False
        self._mender.start(delay)

    def _tell_filling(self, progress: HistoryProgress) -> None:
        now = self.clock.seconds()
        if now - self._fill_told >= FILL_TOLD:
            self._fill_told = now
            _log.info("Copying the history from another archive: {progress}.", progress=progress)

    async def _next(self, reader: MessageReader) -> list[Item]:
        """Return the next log items, or an empty list after `IDLE_INTERVAL` or when the node has stopped."""
        while True:
            try:
                return await reader.next_batch(IDLE)
            except LogDamaged as error:
                _log.error("{error} The archive is also missing the damaged part.", error=error)

    async def _add(self, items: Sequence[Item]) -> None:
        """Store items that do not come from the node's log."""
        if items:
            await self._insist(lambda: self.database.add(items))

    async def _write(self, items: Sequence[Item], cursor: int, since: int) -> None:
        """Store items of the log, and log the number of lost bundles. Raises CursorMismatch."""
        peer = self.node.peer
        lost = await self._insist(lambda: self.database.write(peer, items, cursor, since))
        if lost and not self.is_filling:
            if self._gap_lines.take(self.clock.seconds()):
                _log.warn("{n} bundles are no longer available and are missing from the archive: see p2p_gaps.", n=lost)
            self._mender.compare_again()

    async def _insist(self, function: Callable[[], T]) -> T:
        """Call a database function, retrying with exponential backoff until the database is available."""
        wait = SOONEST
        while True:
            try:
                result = await self._call(function)
            except DatabaseAway as error:
                self._is_away(str(error))
                await pause(self.clock, wait)
                wait = min(2 * wait, LATEST)
            else:
                self._is_back()
                return result

    async def _call(self, function: Callable[[], T]) -> T:
        """Call a database function once, and report an outage if it does not return within `SLOW_CALL_TIMEOUT`."""
        late = LoopingCall(self._is_away, "it does not respond")
        late.clock = self.clock
        late.start(SLOW, now=False)
        try:
            result: T = await self.call(function)
            return result
        finally:
            late.stop()

    def _is_away(self, why: str) -> None:
        """Record an outage. Log it immediately, and then every `OUTAGE_LOG_INTERVAL` seconds."""
        now = self.clock.seconds()
        if not self.away or now - self._told >= TOLD_AGAIN:
            self._told = now
            _log.warn(
                "The archive's database {name} is unavailable: {why}. Retrying; the log buffers new messages "
                "(bundles so far: {n}).",
                name=self.database.name,
                why=why.rstrip(".?"),
                n=self.waiting,
            )
        self.away = why
        self._tell_dropped()

    def _is_back(self) -> None:
        if self.away:
            _log.info("The archive's database is available again.")
        self.away, self._is_dropping = "", False

    def _tell_dropped(self) -> None:
        """Log an error as soon as the log's retention limit drops messages that are not archived."""
        if self._log_kept.first > self._read + 1 and not self._is_dropping:
            self._is_dropping = True
            _log.error(
                "The log is full and is dropping messages that are not archived yet. Make the database available again."
            )

    @property
    def waiting(self) -> int:
        """The number of log entries that are not archived yet."""
        log, archived = self._log_kept, self._archived
        return log.last - archived - sum(max(0, after - max(before, archived)) for before, after in log.jumps)

    @property
    def _log_kept(self) -> IMessageLog:
        kept: IMessageLog = self.node.shell.core.log
        return kept

    def _failed(self, failure: Failure) -> None:
        if failure.check(WrongDatabase):
            self.give_up(str(failure.value))
        elif not failure.check(CancelledError):
            _log.failure("Messages are no longer archived", failure)
            self.give_up("The archive has stopped because of the error logged above.")
