"""Writes everything that arrives in a node's log into the database of an archive."""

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
"""Seconds until a database that can't be used is tried again: after the first failure, and after many."""
SLOW = 20.0
"""Seconds after which a database that has not answered yet counts as away."""
IDLE = 30.0
"""Seconds without a message after which the archive looks whether a backup was put back."""
TOLD_AGAIN = 600.0
"""Seconds between two lines in the log that say that the database can't be used."""

FILL_TOLD = 30.0
"""Seconds between two lines in the log about how far a new archive has been filled from another one."""
HEAD_START = 30.0
"""Seconds for which a new archive stores only older bundles, so that a short backfill keeps the order of arrival."""

T = TypeVar("T")

_log = Logger(namespace="p2p")


@attrs.define(eq=False)
class Writer:
    """Follows one node, and archives each bundle once.

    The database also keeps a cursor: how far the node's log is archived. It is written in one transaction with the
    bundles. So after a crash, of the archive or of the database, the writer goes on behind the last bundle that is
    stored. While the database can't be used, the log keeps what arrives.

    Args:
        clock: the node's reactor.
        call: calls what waits for the database.
        give_up: called with the reason when the archive can't go on, as with the database of another network.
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
    """Whether this archive is new, and does not have yet all that another archive has."""
    away: str = ""
    """Why the database can't be used now; "": it can."""
    _told: float = 0.0
    """When it was told last that the database is away."""
    _fill_told: float = 0.0
    _gap_lines: Budget = attrs.field(factory=lambda: Budget("{n} further gaps were not logged: see p2p_gaps."))
    _is_dropping: bool = False
    """Whether the log file says already that messages are lost because the database can't be used."""

    def __attrs_post_init__(self) -> None:
        self._mender = Mender(self.node, self.database, self.call)
        self._census = Census(self.node, self.database, self.call)

    def start(self) -> None:
        """Begin, once the node listens."""
        self.node.on_change(self._on_change)
        self._following = Deferred.fromCoroutine(self._follow()).addErrback(self._failed)

    def stop(self) -> None:
        """Write nothing more; what is not there yet is in the log, for the next start."""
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
        # A new archive begins with the oldest message that the log has now. If the log drops that before the database
        # can be used for the first time, it is noted as a gap.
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
                    "The archive's database {name} is an older copy than a moment ago. What came since then is added "
                    "again, as far as the log has it.",
                    name=self.database.name,
                )
                self._mender.compare_again()
                # Where two archives take each other for a backup, as with copies of one data directory.
                await pause(self.clock, SOONEST)

    async def _copy_log(self, oldest: int) -> None:
        """Archive the log from where the database ends, for as long as this peer runs. Raises OtherCopy.

        Args:
            oldest: the cursor with which to begin where the database has none of this log.
        """
        archived = await self._insist(lambda: self.database.cursor_of(self.node.peer))
        reader = self.node.lines(archived or oldest)
        if reader.cursor < archived:
            # The log is an older copy, or a new one. What is archived already stays as it is.
            reader = self.node.lines(oldest)
        self._read = self._archived = reader.cursor >> CURSOR_BITS
        _log.info("All messages are archived in {name}.", name=self.database.name)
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
        """These items, with exact gaps in place of those that do not say which bundles the log has dropped unread."""
        named = [item for item in items if item.origin]
        if len(named) < len(items):
            named += self._gaps_before_log()
        return named

    def _gaps_before_log(self) -> list[Gap]:
        # The first bundle of each gap is 0: the database begins it behind the last bundle that it has.
        return [Gap(each.origin, each.epoch, 0, each.last) for each in before_log(self.node) if each.size > 0]

    async def _fill(self) -> None:
        """Store all that other archives have, as a newcomer reads it. Then start the periodic repair."""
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
            _log.info("This archive is filled from another one: {progress}.", progress=progress)

    async def _next(self, reader: MessageReader) -> list[Item]:
        """What follows in the log; nothing after a while without a message, or when the node has stopped."""
        while True:
            try:
                return await reader.next_batch(IDLE)
            except LogDamaged as error:
                _log.error("{error} So it is in the archive.", error=error)

    async def _add(self, items: Sequence[Item]) -> None:
        """Store items that do not come from the node's log."""
        if items:
            await self._insist(lambda: self.database.add(items))

    async def _write(self, items: Sequence[Item], cursor: int, since: int) -> None:
        """Store some items of the log, and log how many bundles are lost. Raises OtherCopy."""
        peer = self.node.peer
        lost = await self._insist(lambda: self.database.write(peer, items, cursor, since))
        if lost and not self.is_filling:
            if self._gap_lines.take(self.clock.seconds()):
                _log.warn("{n} bundles could not be had any more, and are not in the archive: see p2p_gaps.", n=lost)
            self._mender.compare_again()

    async def _insist(self, function: Callable[[], T]) -> T:
        """Call a function of the database again and again, until the database can be used."""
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
        """Call it once. If the database neither answers nor refuses for a while, that counts as away, too."""
        late = LoopingCall(self._is_away, "it does not answer")
        late.clock = self.clock
        late.start(SLOW, now=False)
        try:
            result: T = await self.call(function)
            return result
        finally:
            late.stop()

    def _is_away(self, why: str) -> None:
        """Note that the database can't be used. The log file says so at once, and again after a while."""
        now = self.clock.seconds()
        if not self.away or now - self._told >= TOLD_AGAIN:
            self._told = now
            _log.warn(
                "The archive's database {name} can't be used: {why}. It is tried again and again, and the log keeps "
                "what comes (bundles so far: {n}).",
                name=self.database.name,
                why=why.rstrip(".?"),
                n=self.waiting,
            )
        self.away = why
        self._tell_dropped()

    def _is_back(self) -> None:
        if self.away:
            _log.info("The archive's database can be used again.")
        self.away, self._is_dropping = "", False

    def _tell_dropped(self) -> None:
        """The node's log has a limit. Say so as soon as it drops messages that are not archived."""
        if self._log_kept.first > self._read + 1 and not self._is_dropping:
            self._is_dropping = True
            _log.error("The log is full, and drops messages that are not archived yet. Bring back the database.")

    @property
    def waiting(self) -> int:
        """How many entries of the log are not archived yet."""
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
            self.give_up("The archive has stopped, see above.")
