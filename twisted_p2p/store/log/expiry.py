"""What a log in a file drops by age, number and bytes, some of it in each turn."""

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
"""Its number, stream, seq and length, and its place in the segments."""
_Open = Callable[[], contextlib.AbstractContextManager[sqlite3.Connection]]


@attrs.define
class _Slice:
    """What one turn may still drop: so many entries, and bytes until no more than `least` are held."""

    least: int
    entries: int = SLICE

    def is_used_up(self, size: int) -> bool:
        """Take one entry from it; whether there is none, or only `size` bytes are held."""
        self.entries -= 1
        return self.entries < 0 or size <= self.least


@attrs.define(eq=False, repr=False)
class Expiry:
    """Retention. First what is too old goes, then what those have who take more than their share, then the oldest.

    Args:
        reading, writing: open the database for one operation.
    """

    _holdings: Holdings
    _forgotten: Forgotten
    _reading: _Open
    _writing: _Open
    has_runs: bool = True
    """Whether there may be any of `taken`."""

    def expire(self, config: Config, now: float) -> bool:
        """Drop what retention no longer keeps, but so many at a time only.

        First what is too old, then of those who have more than their share, then the oldest arrivals of all.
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
        """Drop the oldest arrivals as long as they are due; whether some are that this turn may not drop."""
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
        """Drop the eldest bundles of those who have more than their share; as `_expire_oldest`."""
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
        """What was taken before the first entry that is left is gone like all before it."""
        with self._writing() as database:
            self._holdings.totals.first = droppedranges.pass_front(database, self._holdings.totals.first)
            self.has_runs = droppedranges.is_any(database)

    def _eldest(self, database: sqlite3.Connection, streams: Iterable[Stream]) -> Generator[_Bundle, None, None]:
        """The bundles of some streams, in the order of their arrival."""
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
        """Whether an entry goes, since it is not the newest bundle of its stream. The stream then begins after it."""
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
        """Drop what age has spared, too."""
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
    """Rows of the index, with the stream of which they are."""
    for number, seq, length, place in rows:
        yield number, stream, seq, length, place
