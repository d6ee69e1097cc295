"""Retention for the durable log: drops entries by age, count and size, in bounded steps."""

from __future__ import annotations

import contextlib
import heapq
import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator

import attrs

from twisted_p2p.core.config import Config
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.store.log import droppedranges
from twisted_p2p.store.log.compaction import Dropped, drop
from twisted_p2p.store.log.forgotten import SLICE, SLICE_BYTES, Forgotten
from twisted_p2p.store.log.holdings import Holdings
from twisted_p2p.store.log.shares import Part
from twisted_p2p.store.log.streamlog import ROOM

_Bundle = tuple[int, Stream, int, int, int | None]
"""A bundle's entry number, stream, seq, length, and location in the segments."""
_Open = Callable[[], contextlib.AbstractContextManager[sqlite3.Connection]]


@attrs.define
class _Slice:
    """Limits what one turn drops: at most `entries` entries, and only while the log is larger than `min_size`."""

    least: int
    entries: int = SLICE

    def is_used_up(self, size: int) -> bool:
        """Charge one entry, and return whether the budget is exhausted for a log of `size` bytes."""
        self.entries -= 1
        return self.entries < 0 or size <= self.least


@attrs.define(eq=False, repr=False)
class Expiry:
    """Applies the retention limits to the index.

    Args:
        reading, writing: Open the database for one operation.
    """

    _holdings: Holdings
    _forgotten: Forgotten
    _reading: _Open
    _writing: _Open
    has_runs: bool = True
    """Whether the `runs` table may have rows."""

    def expire(self, config: Config, now: float) -> bool:
        """Drop a bounded number of entries that exceed the retention limits, and return whether more remain.

        Entries past the age limit go first, then those of origins that exceed their share, then the oldest of all.
        """
        if self._forgotten.ids and not self.is_full(config):
            with self._writing() as database:
                if self._forgotten.expire(database):
                    return True
        oldest = now - config.retention_age
        count, size = config.retention_count, config.retention_bytes
        if self.is_full(config):
            count, size = count - count // ROOM, size - size // ROOM
        totals, first = self._holdings.totals, self._holdings.totals.first
        portion = _Slice(totals.size - SLICE_BYTES)
        is_more = False
        if payers := self._holdings.shares.payers(config) if self.is_full(config) else []:
            is_more = self._expire_oldest(portion, lambda arrived: arrived < oldest) or self._expire_shares(
                config, portion, payers, count, size
            )
        is_more = is_more or self._expire_oldest(
            portion, lambda arrived: arrived < oldest or totals.count > count or totals.size > size
        )
        if totals.first > first and self.has_runs:
            self._pass_runs()
        return is_more or (self.is_full(config) and self._expire_spared(config))

    def _expire_oldest(self, portion: _Slice, is_due: Callable[[float], bool]) -> bool:
        """Drop the oldest entries while `is_due` holds. Return whether the budget ran out first."""
        dropped = list[Dropped]()
        is_more = False
        with self._reading() as database:
            columns = "number, stream, seq, arrived, coalesce(length, length(line)), place"
            wanted = f"SELECT {columns} FROM entries WHERE number >= ? ORDER BY number"
            with contextlib.closing(database.execute(wanted, (self._holdings.totals.first,))) as rows:
                for number, name, seq, arrived, length, place in rows:
                    if not is_due(arrived):
                        break
                    is_more = portion.is_used_up(self._holdings.totals.size)
                    if is_more:
                        break
                    if name in self._forgotten.ids:
                        dropped.append((number, place, length))
                        continue
                    self._holdings.totals.first = number + 1
                    stream = self._holdings.name(name)
                    if self._pass(stream, number, seq, length):
                        dropped.append((number, place, length))
        self._delete(dropped)
        return is_more

    def _expire_shares(self, config: Config, portion: _Slice, payers: list[Part], count: int, size: int) -> bool:
        """Drop the oldest bundles of origins that exceed their share. Return whether the budget ran out first."""
        totals = self._holdings.totals
        dropped, entries = list[Dropped](), list[tuple[int, Stream, int]]()
        is_more = False
        with self._reading() as database:
            for payer in payers:
                with contextlib.closing(self._eldest(database, payer.streams)) as rows:
                    for number, stream, seq, length, place in rows:
                        if not payer.is_over(config, totals.count > count, totals.size > size):
                            break
                        is_more = portion.is_used_up(totals.size)
                        if is_more:
                            break
                        if self._pass(stream, number, seq, length):
                            dropped.append((number, place, length))
                            entries.append((number, stream, seq))
        if dropped:
            self._delete(dropped)
            with self._writing() as database:
                droppedranges.add(
                    database, sorted(entries), lambda stream: self._holdings.streams[stream].id, self._holdings.name
                )
            self._pass_runs()
        return is_more

    def _pass_runs(self) -> None:
        """Advance the log's first entry number past the dropped ranges at its front."""
        with self._writing() as database:
            self._holdings.totals.first = droppedranges.pass_front(database, self._holdings.totals.first)
            self.has_runs = droppedranges.is_any(database)

    def _eldest(self, database: sqlite3.Connection, streams: Iterable[Stream]) -> Generator[_Bundle, None, None]:
        """Yield the bundles of `streams` in order of arrival."""
        wanted = (
            "SELECT number, seq, coalesce(length, length(line)), place FROM entries"
            " WHERE stream = ? AND last = 0 ORDER BY seq"
        )
        with contextlib.ExitStack() as open_ones:
            found = []
            for stream in streams:
                rows = database.execute(wanted, (self._holdings.streams[stream].id,))
                open_ones.enter_context(contextlib.closing(rows))
                found.append(_named(rows, stream))
            yield from heapq.merge(*found)

    def _pass(self, stream: Stream, number: int, seq: int, length: int | None) -> bool:
        """Account for dropping an entry, and return True. Spare a stream's newest bundle, and return False."""
        held = self._holdings.streams[stream]
        if held.floor and held.newest == number:
            return False
        held = self._holdings.touch(stream)
        if held.floor == seq:
            held.floor += 1
        if length is not None:
            self._holdings.lose(held, 1, length)
        return True

    def _delete(self, entries: list[Dropped]) -> None:
        if entries:
            with self._writing() as database:
                drop(database, entries)

    def _expire_spared(self, config: Config) -> bool:
        """Drop the newest bundles that were spared earlier. Return whether more must be dropped."""
        with self._writing() as database:
            wanted = (
                "SELECT number, stream, coalesce(length, length(line)), place FROM entries"
                " WHERE number < ? ORDER BY number LIMIT ?"
            )
            rows = database.execute(wanted, (self._holdings.totals.first, SLICE)).fetchall()
            least = self._holdings.totals.size - SLICE_BYTES
            for number, name, size, place in rows:
                if not self.is_full(config) or self._holdings.totals.size <= least:
                    break
                if name not in self._forgotten.ids:
                    held = self._holdings.touch(self._holdings.name(name))
                    held.floor = 0
                    self._holdings.lose(held, 1, size)
                drop(database, [(number, place, size)])
        return bool(rows) and self.is_full(config)

    def is_full(self, config: Config) -> bool:
        return (
            self._holdings.totals.count > config.retention_count or self._holdings.totals.size > config.retention_bytes
        )


def _named(rows: Iterable[tuple[int, int, int, int | None]], stream: Stream) -> Iterator[_Bundle]:
    """Add the stream to each row of the index."""
    for number, seq, length, place in rows:
        yield number, stream, seq, length, place
