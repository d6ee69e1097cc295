"""The spool: a memory-mapped copy of the broadcasts that a call has accepted, and that are not in the log yet.

A store into a mapping needs no system call, and the page cache preserves it if the process is killed. The next start
commits what the log lacks.

Each message has a *serial*, and reaches the log in that order. The turn that commits messages also stores the last of
their serials in the log, so a kill at any moment neither loses a message nor repeats one.

The spool is never synced. A power failure can therefore leave it and the log at different moments, and a restored copy
may have been overtaken by its original. Its messages may then have been sent already, so they are only set aside. So
are those that a release without a spool has left in it, because they would follow the later messages of that run.
"""

import contextlib
import errno
import itertools
import mmap
import os
import struct
import threading
import zlib
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs
import msgspec
from twisted.logger import Logger

from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.wire import MessageFields, pack_batches
from twisted_p2p.errors import NotRunning
from twisted_p2p.store.log.index import log_errors
from twisted_p2p.system import disk

_log = Logger(namespace="p2p")

SPOOLED_KEY = "spooled"
"""Log key: the serial of the last message that has reached the log from the spool."""
FIRST_BLOCK_BYTES, _BLOCK_BYTES = 2**16, 2**20
"""The size of the permanent file, and the least size of each further one."""
MAX_SPARE_BYTES = 2**24
"""The size of the empty files that are kept for reuse. This exceeds what `Network` queues before its calls block."""

_VERSION = 1
_FORMAT, _CREATED, _RESTORES, _LOGGED, _COMMITTING, _DONE, _ROLLBACKS = range(7)
"""The cells of the header. The log's serial is from `_LOGGED` to `_COMMITTING`; `_DONE` also covers rejections."""
_HEADER_BYTES = 64
_SERIAL_MAX = 2**52
"""A header with a higher serial is damaged. The log could not store its successors."""
_PREFIX = struct.Struct("<QI")
"""The length and the checksum of a record."""
_PREFIX_BYTES = _PREFIX.size
_CHECKSUM_STEP = 5_120
"""zlib releases the GIL for more bytes than this. The thread switches would cost more than the rest of the spool."""
_NO_MAPPING = errno.ENODEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP
"""The errors of file systems without shared, writable mappings, such as JFFS2 and some shared folders of VMs."""
_ZEROS = memoryview(bytes(FIRST_BLOCK_BYTES))
_encode = msgspec.msgpack.Encoder(enc_hook=bytes).encode  # The dependencies of a message are a subclass of bytes.
_decode = msgspec.msgpack.Decoder(tuple[int, list[MessageFields]]).decode


@attrs.define(eq=False, repr=False, on_setattr=attrs.setters.NO_OP)
class _MappedBlock:
    """One mapped file. Its records lie between `start` and `end`, and `last` is their highest serial.

    If the file system cannot map files, `data` is only a copy in memory, and `is_mapped` is false.
    """

    path: Path
    data: mmap.mmap
    size: int
    start: int
    end: int
    last: int = 0
    is_mapped: bool = True

    @classmethod
    def open(cls, path: Path, size: int, start: int = 0) -> _MappedBlock:
        """Map a file, and create it if necessary. Raises OSError."""
        with open(disk.open_file(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
            # Writing allocates the space, also in a sparse copy. On a full disk, a store into a hole raises SIGBUS.
            content = file.read(size)
            file.seek(0)
            file.write(content)
            for at in range(len(content), size, len(_ZEROS)):
                file.write(_ZEROS[: size - at])
            file.flush()
            try:
                return cls(path, mmap.mmap(file.fileno(), size, trackfd=False), size, start, start)
            except OSError as error:
                if error.errno not in _NO_MAPPING:
                    raise
        data = mmap.mmap(-1, size)
        data[: len(content)] = content
        return cls(path, data, size, start, start, is_mapped=False)

    def erase(self) -> None:
        """Overwrite the records, so that no message outlasts the retention of the log."""
        for at in range(self.start, self.end, len(_ZEROS)):
            zeros = _ZEROS[: self.end - at]
            self.data[at : at + len(zeros)] = zeros
        self.end = self.start

    def delete(self) -> None:
        self.data.close()  # Windows cannot delete a mapped file.
        with contextlib.suppress(OSError):  # The next start deletes it.
            self.path.unlink()


def _checksum(record: bytes) -> int:
    view, checksum = memoryview(record), 1
    for at in range(0, len(record), _CHECKSUM_STEP):
        checksum = zlib.adler32(view[at : at + _CHECKSUM_STEP], checksum)
    return checksum


def _read_records(content: bytes, at: int) -> Iterator[tuple[int, MessageFields]]:
    """Yield each message with its serial, up to the first record that is incomplete."""
    while at + _PREFIX_BYTES <= len(content):
        length, checksum = _PREFIX.unpack_from(content, at)
        at += _PREFIX_BYTES + length
        record = content[at - length : at]
        if not record or _checksum(record) != checksum:
            return
        before, messages = _decode(record)
        yield from enumerate(messages, before + 1)


class Spool:
    """A ring of blocks, which is as large as the queue that it copies. Only `add` may be called from other threads.

    Args:
        path: The first block, which also has the header. The further blocks have a number appended to its name.

    Attributes:
        logged: The value of `SPOOLED_KEY`, which the log sets when it is loaded.
        rollbacks: The same for the number of times that a release without a spool was found to have used the log.
        last: The serial of the newest message.
    """

    def __init__(self, path: Path) -> None:
        self._path, self._numbers = path, itertools.count(1)
        self._lock: contextlib.AbstractContextManager[Any] = threading.RLock()
        self._header = memoryview(bytes(_HEADER_BYTES)).cast("q")
        self._first: _MappedBlock | None = None
        self._blocks: deque[_MappedBlock] = deque()
        """The blocks in use, oldest first. This is empty while the spool is closed."""
        self._spare: list[_MappedBlock] = []
        self.logged = self.rollbacks = self.last = 0
        self.is_hosted = False
        """Whether a queue has called `host`."""

    def host(self, lock: contextlib.AbstractContextManager[Any]) -> None:
        """Reserve `add` for one queue, which holds `lock` during that call."""
        self._lock, self.is_hosted = lock, True

    # --- opening and closing

    def open(self, generation: tuple[int, int], batch_bytes: int, commit: Callable[[list[bytes]], object]) -> None:
        """Open the spool, and pass on what the previous run has left. Raises LogError, and then keeps those messages.

        Args:
            generation: The creation time of the log, and how often it was restored.
            batch_bytes: As for `pack_batches`.
            commit: Commits message batches durably, in a turn that calls `record_in`.
        """
        identity = [_VERSION, *generation]
        with log_errors(self._path):
            first = self._first = _MappedBlock.open(self._path, FIRST_BLOCK_BYTES, _HEADER_BYTES)
            header = self._header = memoryview(first.data)[:_HEADER_BYTES].cast("q")
            others = [each for each in self._path.parent.iterdir() if each.name.startswith(f"{self._path.name}-")]
            found = dict(_read_records(first.data[:], _HEADER_BYTES))
            for path in others:
                found.update(_read_records(path.read_bytes(), 0))
            if max(header[_LOGGED:]) > _SERIAL_MAX:
                first.data[:_HEADER_BYTES] = _ZEROS[:_HEADER_BYTES]
            done = max(header[_DONE], self.logged)
            self.last = max([done, header[_COMMITTING], *found])
            serials = sorted(serial for serial in found if serial > done)
            batches = pack_batches(map(found.__getitem__, serials), batch_bytes)
            is_in_step = header[:_LOGGED].tolist() == identity and header[_LOGGED] <= self.logged <= header[_COMMITTING]
            is_in_step &= self.rollbacks <= header[_ROLLBACKS]  # A rebuilt index counts from 0 again.
            if serials and not (is_in_step and len(serials) == self.last - done):
                self._set_aside(batches, len(serials))
                serials = []
        if serials:
            self.begin(self.last)
            commit(batches)
            self.logged = self.last
        # `_DONE` comes first, so that a kill between these steps leaves nothing to send.
        header[_DONE], header[_LOGGED], header[_COMMITTING] = self.last, self.logged, self.logged
        header[_FORMAT], header[_CREATED], header[_RESTORES], header[_ROLLBACKS] = *identity, self.rollbacks
        first.end = first.size
        first.erase()
        with log_errors(self._path):
            for path in others:
                path.unlink()
            if not first.is_mapped:
                os.truncate(self._path, 0)
                _log.warn(
                    "The file system of {path} does not support memory-mapped files, so a kill loses the broadcasts "
                    "that are still queued. Choose a data directory on a local disk.",
                    path=str(self._path),
                )
        self._blocks.append(first)

    def _set_aside(self, batches: list[bytes], count: int) -> None:
        path = self._path.with_suffix(".unsent")
        with open(disk.open_file(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
            file.writelines(batch + b"\n" for batch in batches)
            file.flush()
            disk.sync(file.fileno())
        _log.warn(
            "Broadcasts that were still queued when this data directory was copied, lost power or was used by an older "
            "release: {n}. They could arrive twice or out of order, so they are not sent. They are saved in {path}.",
            n=count,
            path=str(path),
        )

    def close(self) -> None:
        """Unmap the files. Messages that were not released stay in them for the next start."""
        with self._lock:
            first, blocks, spare = self._first, [*self._blocks], self._spare
            self._blocks.clear()
            self._first, self._spare = None, []
            if first is not None:
                self._header.release()
                for block in blocks:
                    block.data.close()
                for block in spare:
                    block.data.close() if block is first else block.delete()
                first.data.close()

    # --- writing

    def add[T: MessageFields](self, messages: Sequence[T], queue: list[T]) -> None:
        """Store the messages of one call, which a kill leaves all or none of, and append them to `queue`.

        Raises:
            LogError: The spool is full, and the disk has no room for another block.
            NotRunning: The spool is closed.
        """
        blocks, count = self._blocks, len(messages)
        while count:
            last = self.last
            record = _encode((last, messages))
            size = len(record)
            prefix = _PREFIX.pack(size, zlib.adler32(record) if size <= _CHECKSUM_STEP else _checksum(record))
            # A signal handler may broadcast, stop the peer or raise. CPython runs one only at a call or a loop, and the
            # check and the stores have neither.
            if not blocks:
                raise NotRunning()
            block = blocks[-1]
            at = block.end + _PREFIX_BYTES
            if last == self.last and at + size <= block.size:
                block.data[at : at + size] = record
                block.data[block.end : at] = prefix
                block.end = at + size
                block.last = self.last = last + count
                queue += messages
                return
            if last == self.last:
                self._grow(_PREFIX_BYTES + size)

    def _grow(self, size: int) -> None:
        """Continue in an empty block with room for `size` bytes. Raises LogError."""
        spare, unfit = self._spare, list[_MappedBlock]()
        while spare and spare[-1].size - spare[-1].start < size:
            unfit.append(spare.pop())
        block = spare.pop() if spare else None
        spare[:0] = unfit
        if block is None:
            # A process may have only so many mappings, so a long queue gets larger blocks.
            size = max(size, _BLOCK_BYTES, sum(each.size for each in [*self._blocks]) // 16)
            block = self._create_block(1 << (size - 1).bit_length())
        if self._blocks:
            self._blocks.append(block)

    def _create_block(self, size: int) -> _MappedBlock:
        path = self._path.with_name(f"{self._path.name}-{next(self._numbers)}")
        with log_errors(self._path):
            try:
                return _MappedBlock.open(path, size)
            except OSError:
                path.unlink(missing_ok=True)  # The log needs that space.
                raise

    # --- passing messages on to the log

    def begin(self, serial: int) -> None:
        """Record that the log is about to get the messages up to `serial`."""
        if self._first is not None and serial > self._header[_COMMITTING]:
            self._header[_COMMITTING] = serial

    def record_in(self, log: IMessageLog) -> None:
        """Store the serial from `begin` in the log, in the turn that has those messages."""
        if self._first is not None and self._header[_COMMITTING] > self._header[_DONE]:
            log.keep(SPOOLED_KEY, self._header[_COMMITTING])

    def release(self, serial: int, is_logged: bool) -> None:
        """Forget the messages up to `serial`, which the log has committed or rejected."""
        with self._lock:
            blocks, header = self._blocks, self._header
            if self._first is None or serial <= header[_DONE]:
                return
            header[_DONE] = serial
            if is_logged:
                header[_LOGGED] = serial
            else:
                # The program may send them again, so they must not return after a power failure either.
                with contextlib.suppress(OSError):
                    self._first.data.flush()
            while len(blocks) > 1 and blocks[0].last <= serial:
                self._recycle(blocks.popleft())
            if serial < self.last:
                return
            if blocks[0] is self._first or self._first not in self._spare:
                blocks[0].erase()
            else:
                self._spare.remove(self._first)
                blocks.append(self._first)
                self._recycle(blocks.popleft())

    def _recycle(self, block: _MappedBlock) -> None:
        if block is self._first or block.size + sum(each.size for each in self._spare) <= MAX_SPARE_BYTES:
            block.erase()
            self._spare.append(block)
        else:
            block.delete()
