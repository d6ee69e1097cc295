"""Applies the retention limits of a log on a full disk, in steps that each need little space."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Callable

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.config import Config
from twisted_p2p.store.log.backgroundsync import Checkpointer
from twisted_p2p.store.log.expiry import RetentionEnforcer
from twisted_p2p.store.log.writer import TurnWriter


@attrs.define(eq=False, repr=False)
class Reclaimer:
    """Frees disk space while a log is being opened.

    Args:
        open: opens the index for one operation.
        end_turn: called after each commit.
    """

    _expiry: RetentionEnforcer
    _turns: TurnWriter
    _checkpoints: Checkpointer
    _open: Callable[[], contextlib.AbstractContextManager[sqlite3.Connection]]
    _end_turn: Callable[[], None]

    def run(self, config: Config, synchronous: str, is_whole: bool) -> None:
        """Drop what exceeds the limits by count and bytes, and then compact the segments. Raises LogError.

        Compaction comes last, because it would copy lines that are about to be dropped. The age limit does not apply:
        the log does not know the time yet.

        Args:
            is_whole: as `SavedState` has it. These commits leave it unchanged for the next start.
        """
        while self._expiry.is_full(config):
            self._expiry.expire(config, 0.0)
            if not self._turns.is_changed:
                break
            self._commit(config, synchronous, is_whole, compact=False)
        self._turns.may_compact = True
        while self._turns.may_compact:
            self._commit(config, synchronous, is_whole, compact=True)

    def _commit(self, config: Config, synchronous: str, is_whole: bool, compact: bool) -> None:
        """Commit, remove the obsolete segments, and empty the write-ahead log."""
        with self._open() as database:
            self._turns.update_index(database, config.retention_bytes, synchronous, compact=compact, is_whole=is_whole)
            self._end_turn()
            self._checkpoints.wait()
            self._turns.remove_obsolete(synchronous)
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
