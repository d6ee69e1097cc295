"""Passes every bundle with dictionary writes that enters a node's log to its `DictionaryKeeper`.

Every node runs this for every bundle, so it only searches for a byte string, and imports the rest on first use.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twisted_p2p.core.actions import CURSOR_BITS, Bundle, cursor_after
from twisted_p2p.errors import DataDirError, LogError
from twisted_p2p.nodes.dictionary.log_follower import MARKER, bundles_with_writes
from twisted_p2p.nodes.reader import BATCH_BYTES, LogWaiters, fingerprint_of
from twisted_p2p.nodes.waiters import Waiters

if TYPE_CHECKING:
    from twisted_p2p.nodes.dictionary.keeper import DictionaryKeeper

FLUSH_DELAY = 0.25
"""Seconds for which bundles are collected, so that they share a transaction. The log has them meanwhile."""
RETRY_DELAY = 5.0
"""Seconds until the log is read again after an error."""
CHECKPOINT_ENTRIES = 10_000
"""The position is stored after this many log entries without writes, so that a start after a crash skips them."""
SMALL_LOG = 4 * 1024 * 1024
"""A log of up to this many bytes is read again at each start, rather than creating a database for its position."""


class LogIndexer:
    """Feeds the keeper: from the log after a start or an error, and otherwise from the bundles that are delivered.

    Attributes:
        keeper: None until it is needed.
    """

    _log = Logger()

    def __init__(self, readers: LogWaiters) -> None:
        self._readers, self._shell = readers, readers.shell
        self.keeper: DictionaryKeeper | None = None
        self._pending: list[Bundle] = []
        self._pending_bytes = 0
        self._stored = 0
        """The number of the log entry up to which the keeper has all writes."""
        self._checkpoint = 0
        """That number when it was last written to the database."""
        self._losses = 0
        self._is_behind = self._is_new = True
        """Whether the log must be read, and whether the stored position is still unknown."""
        self._is_failing = self._is_ending = False
        self._timer: IDelayedCall | None = None
        self._progress = Waiters()

    def load_keeper(self) -> DictionaryKeeper:
        """Return the keeper, and create it on first use."""
        if self.keeper is None:
            from twisted_p2p.nodes.dictionary.keeper import DictionaryKeeper

            self.keeper = DictionaryKeeper(self._shell)
        return self.keeper

    def start(self) -> None:
        """Begin to read what the log has gained since the stored position, or under an earlier release."""
        if self._readers.log.last:
            self._schedule(0.0)
        else:
            self._is_behind = self._is_new = False

    def on_bundles(self, bundles: Sequence[Bundle]) -> None:
        """Collect the delivered bundles that have dictionary writes."""
        if self._is_behind and not self._is_ending:
            return
        for bundle in bundles:
            messages = bytes(bundle.messages)
            # The marker ends with a dot, and Base64 has none. Finding one byte is ten times as fast.
            if messages.find(MARKER, 0, messages.rfind(b".") + 1) >= 0:
                self._pending.append(bundle)
                self._pending_bytes += len(messages)
        if self._pending_bytes > BATCH_BYTES or (self._pending and self._is_ending):
            self.flush()
        elif self._pending or bundles[-1].number > self._checkpoint + CHECKPOINT_ENTRIES:
            self._schedule(FLUSH_DELAY)

    def flush(self) -> None:
        """Pass the collected bundles to the keeper now. After an error, they are read from the log again."""
        bundles, self._pending, self._pending_bytes = self._pending, [], 0
        database = self._shell.dictionaries
        if database is not None and database.losses != self._losses:
            # The log may still have the rows that a damaged file has lost.
            self._losses, self._stored, self._checkpoint = database.losses, 0, 0
            self._is_behind, self._is_new = True, False
            self._schedule(0.0)
        try:
            if bundles:
                self._store(bundles, self._stored if self._is_behind else bundles[-1].number)
        except DataDirError as error:
            self._on_error(error)

    async def when_current(self) -> None:
        """Wait until the keeper has all writes of the log. Raises DataDirError, NotRunning."""
        self.flush()
        while self._is_behind:
            if self._is_failing:
                raise DataDirError("The dictionary writes in the log cannot be read or stored at the moment.")
            await self._progress.wait()

    def catch_up(self) -> None:
        """Like `when_current`, but block the reactor, and return after an error."""
        self.flush()
        while self._is_behind and self._read_step():
            pass

    def end(self) -> None:
        """Store everything, because the node is stopping. Bundles that still arrive are stored at once."""
        self._is_ending = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self.flush()
        self._save_checkpoint()
        self._progress.close()

    def _schedule(self, delay: float) -> None:
        if self._timer is None and not self._is_ending:
            self._timer = self._shell.clock.callLater(delay, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self._is_behind and self._read_step() and self._is_behind:
            self._schedule(0.0)
        self.flush()
        if not self._is_behind and self._readers.log.last > self._checkpoint + CHECKPOINT_ENTRIES:
            self._save_checkpoint()
        self._progress.wake()

    def _read_step(self) -> bool:
        """Pass one batch of the log to the keeper, and return whether that has succeeded."""
        log, database = self._readers.log, self._shell.dictionaries
        try:
            if self._is_new and database is not None:
                cursor, fingerprint = database.indexed_position()
                # The log may have been replaced, restored or cut short. Reading it again is safe.
                if fingerprint and fingerprint == fingerprint_of(log, cursor):
                    self._stored = self._checkpoint = cursor >> CURSOR_BITS
            self._is_new = False
            entries = log.entries(self._stored, BATCH_BYTES)
            last = entries[-1].number if entries else log.last
            if bundles := bundles_with_writes(entries):
                self._store(bundles, last)
        except (DataDirError, LogError) as error:
            self._on_error(error)
            return False
        self._stored, self._is_behind, self._is_failing = last, last < log.last, False
        return True

    def _position(self, number: int) -> tuple[int, int]:
        cursor = cursor_after(number)
        return cursor, 0 if self._shell.dictionaries is None else fingerprint_of(self._readers.log, cursor)

    def _store(self, bundles: Sequence[Bundle], last: int) -> None:
        if self.load_keeper().add(bundles, lambda: self._position(last)):
            self._checkpoint = last
        self._stored = last

    def _save_checkpoint(self) -> None:
        log, database = self._readers.log, self._shell.dictionaries
        last = self._stored if self._is_behind else log.last
        is_due, self._checkpoint = last > self._checkpoint, last
        if is_due and database is not None and (database.exists or log.size > SMALL_LOG):
            with contextlib.suppress(DataDirError), database.keeping() as transaction:  # it only saves time
                transaction.set_position(*self._position(last))

    def _on_error(self, error: DataDirError | LogError) -> None:
        if not self._is_failing:
            self._log.error(
                "Cannot keep the writes to dictionaries that are not open: {error} Retrying from the log.", error=error
            )
        self._is_behind = self._is_failing = True
        self._schedule(RETRY_DELAY)
