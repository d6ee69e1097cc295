"""The keeper's record of each dictionary, ordered by use, with the total size of the stored ones."""

import contextlib
from array import array
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Container, Iterator
from itertools import count

import attrs

from twisted_p2p.nodes.dictionary.marks import Marks, merge_marks, pack_marks, sample_marks, unpack_marks
from twisted_p2p.store.dictionary_db import DictionaryDatabase, KeepingTransaction

MARKS_MAX = 100_000
"""Beyond this number of marks, which take about 10 MB, each dictionary retains half of its marks."""
NUMBERS_MAX = 1_000_000
"""Beyond this number of indexed log entries, which take 8 MB, the busiest dictionaries are found by reading the log."""
STORED_MARKS = 64
"""The number of marks that the store has for one dictionary."""


@attrs.define(eq=False)
class KeptRecord:
    """What a peer knows about a dictionary apart from its entries.

    Attributes:
        written: increases with each use of any dictionary; 0 if all its writers have removed it.
        size: the bytes that its stored entries count as; 0 if it has none, or if it has been opened here.
        is_removed: the application has removed it, and has not opened it since.
        marks: the writes that this peer has received, but has not stored or has deleted.
        marked_size: an estimate of the bytes of the keys that were marked or deleted since the peer started.
        numbers: the log entries with its writes, in order; None if they are not indexed.
        sample: marks of some of its stored entries; None until they are needed.
        lacks_room: a repair did not fit within the limit, so it takes no part in anti-entropy until the next start.
    """

    written: int = 0
    size: int = 0
    is_removed: bool = False
    marks: Marks = attrs.field(factory=dict)
    marked_size: int = 0
    numbers: array[int] | None = None
    sample: Marks | None = None
    lacks_room: bool = False


@attrs.define(eq=False, repr=False)
class RecordTable:
    """Holds each record in the table for its state. A record's size, order and removal change only within `edit`.

    Attributes:
        kept: the never-opened dictionaries with stored entries, least recently used first.
        unkept: those without stored entries, in the same order.
        opened: the dictionaries that were opened here and are in the store.
        unsaved: the records whose latest use the store lacks, or whose marks it lacks because it has failed.
        size: the sum of the records' sizes.
        order: yields the next value for `KeptRecord.written`.
    """

    _loaded: Container[str]
    _find_log_start: Callable[[], int]
    kept: OrderedDict[str, KeptRecord] = attrs.field(factory=OrderedDict)
    unkept: OrderedDict[str, KeptRecord] = attrs.field(factory=OrderedDict)
    opened: dict[str, None] = attrs.field(factory=dict)
    unsaved: dict[str, KeptRecord] = attrs.field(factory=dict)
    size: int = 0
    order: Iterator[int] = attrs.field(factory=lambda: count(1))
    _own: dict[str, KeptRecord] = attrs.field(factory=dict)
    """Removed dictionaries, and opened ones with marks. Only the application adds names, so none is forgotten."""
    _additions: int = 0

    def get(self, name: str) -> KeptRecord | None:
        """Return the record of a dictionary, if there is one."""
        return self.kept.get(name) or self.unkept.get(name) or self._own.get(name)

    def load(self, database: DictionaryDatabase) -> None:
        """Replace the records with the stored ones, plus the unsaved changes. Raises DataDirError."""
        names, rows = database.names(), database.kept_records()
        self.opened, self.size = dict.fromkeys(names), 0
        self.kept, self.unkept, self._own = OrderedDict(), OrderedDict(), {}
        self.order = count(1 + (rows[-1][1] if rows else 0))
        for name, written, size, is_removed, marks in rows:
            record = KeptRecord(written, size, bool(is_removed), unpack_marks(marks))
            if name in self.opened:  # an earlier release does not update the record when it opens a dictionary
                record.size, record.is_removed = 0, False
            self._file(name, record)
            self.limit_memory(len(record.marks))
        for name, unsaved in [*self.unsaved.items()]:
            with self.edit(name) as record:
                record.written, record.marked_size, record.numbers = next(self.order), unsaved.marked_size, None
                merge_marks(record.marks, unsaved.marks)
            self.unsaved[name] = record

    @contextlib.contextmanager
    def edit(self, name: str, transaction: KeepingTransaction | None = None) -> Iterator[KeptRecord]:
        """Yield a dictionary's record or a new one, and then file and store it. After an error, `load` must follow."""
        record = self.kept.pop(name, None) or self.unkept.pop(name, None) or self._own.pop(name, None)
        record = record or KeptRecord(numbers=array("Q"))
        self.size -= record.size
        yield record
        self._file(name, record, transaction)

    def _file(self, name: str, record: KeptRecord, transaction: KeepingTransaction | None = None) -> None:
        """Put a record at the end of its table, or at the front if its writers have removed it, and store it."""
        is_own = record.is_removed or name in self.opened or (name in self._loaded and not record.size)
        if is_own and not (record.is_removed or record.marks):
            if transaction is not None:
                transaction.delete_record(name)
            return
        (self._own if is_own else self.kept if record.size else self.unkept)[name] = record
        if name in self.kept and not record.written:
            self.kept.move_to_end(name, last=False)
        self.size += record.size
        if transaction is not None:
            self.save(name, record, transaction)

    def save(self, name: str, record: KeptRecord, transaction: KeepingTransaction) -> None:
        """Store a record."""
        record.marks = sample_marks(record.marks, STORED_MARKS)
        transaction.put_record(name, record.written, record.size, record.is_removed, pack_marks(record.marks))

    def limit_memory(self, added: int) -> None:
        """Enforce `MARKS_MAX` and `NUMBERS_MAX`. This counts only now and then, because that visits every record."""
        self._additions += added
        if self._additions <= MARKS_MAX // 4:
            return
        self._additions = 0
        records = [*self.kept.values(), *self.unkept.values(), *self._own.values()]
        if sum(len(record.marks) for record in records) > MARKS_MAX:
            for record in records:
                record.marks = sample_marks(record.marks, max(2, len(record.marks) // 2))
        room, first = NUMBERS_MAX, self._find_log_start()
        for record in sorted(records, key=lambda record: len(record.numbers or ())):
            if record.numbers is not None:
                del record.numbers[: bisect_left(record.numbers, first)]
                room -= len(record.numbers)
                record.numbers = record.numbers if room >= 0 else None
