"""Writes a peer's events as JSON lines to the `--events` file.

If an fsync of the file fails, the peer logs that, and rewrites the unsynced lines before the next fsync. It warns if
they are no longer in memory.
"""

import contextlib
import errno
import math
import os
import stat
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

from twisted.internet import defer
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Changed, Gap, Kind
from twisted_p2p.errors import LogDamaged
from twisted_p2p.net.clocks import wall_clock_of
from twisted_p2p.net.logs.log_limits import RateLimitedLog
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.event_json import OWN_CHANGE_KINDS, PEER_CHANGE_KINDS, encode_lines, events_of
from twisted_p2p.nodes.listener_queue import CursorCheckpoint, EventBacklog
from twisted_p2p.run.events_resume import (
    Bookmark,
    complete_lines_size,
    last_cursor,
    open_to_append,
    rewrite_end,
    synced_size,
)
from twisted_p2p.run.resumed_output import ResumedOutput, resume_output
from twisted_p2p.system import disk, machine
lazy from twisted_p2p.nodes.codec.messages import Message
lazy from twisted_p2p.nodes.listener_queue import Item, TimedItem
lazy from twisted_p2p.nodes.node import Node
lazy from twisted_p2p.nodes.reader import Item as Read
lazy from twisted_p2p.nodes.reader import MessageReader

_READ_AHEAD_MESSAGES, _READ_AHEAD_BYTES = 10_000, 8 * 1024 * 1024
"""Read-ahead limits for the log, in messages and in bytes of JSON."""
_QUEUE_POLL_INTERVAL = 0.02
"""Seconds between polls of a full queue."""
_WRITE_RETRY_DELAY = 0.5
"""Seconds before retrying a failed write, for example on a full disk."""
_SYNC_INTERVAL = 30.0
"""The minimum seconds between two syncs of the file. The log repairs a lost end, so they need not be frequent."""

STDOUT = "-"
"""`--events -` writes to standard output."""


class LineWriter:
    """Writes whole lines to a file descriptor.

    By default, lines that cannot be written are dropped. Each run of consecutive failures is logged once.
    """

    log = Logger()
    around_terminal_write: ClassVar[Callable[[], contextlib.AbstractContextManager[object]]] = contextlib.nullcontext
    """Encloses each write to a terminal. The console's line editor sets it, to keep its line below all output."""

    def __init__(self, fd: int, name: str, gives_up: Callable[[], bool] = lambda: True) -> None:
        """Wrap the descriptor `fd`, which log messages call `name`.

        Args:
            gives_up: Called when a write fails. Returns True to drop the lines, or False to retry.
        """
        self._fd = fd
        self._is_terminal = os.isatty(fd)
        self._name = name
        self._gives_up = gives_up
        self._is_mid_line = self._failing = False
        self._lost = 0

    def write(self, data: bytes) -> bool:
        """Write all of `data`, which must end with a newline. Block for a slow reader, and never raise.

        Returns:
            Whether the data was written.
        """
        with LineWriter.around_terminal_write() if self._is_terminal else contextlib.nullcontext():
            return self._write_all(data)

    def _write_all(self, data: bytes) -> bool:
        lines = data.count(b"\n")
        rest = memoryview(b"\n" + data if self._is_mid_line else data)
        while rest:
            try:
                rest = rest[self._write_some(rest) :]
                self._is_mid_line = bool(rest)
            except OSError as error:
                is_lost = self._gives_up()
                self._fail(error, is_lost)
                if is_lost:
                    self._lost += lines
                    return False
                time.sleep(_WRITE_RETRY_DELAY)
        if self._failing:
            self.log.info("Resumed writing to {name}; {n} lines were lost.", name=self._name, n=self._lost)
            self._failing, self._lost = False, 0
        return True

    def _fail(self, error: OSError, is_lost: bool) -> None:
        if not self._failing:
            then = "Lines are dropped until writing works again." if is_lost else "Retrying."
            self.log.error("Cannot write to {name}: {error}. {then}", name=self._name, error=error.strerror, then=then)
        self._failing = True

    def _write_some(self, data: memoryview) -> int:
        try:
            return machine.write(self._fd, data)
        except BlockingIOError:
            # Another program that shares the descriptor has made it non-blocking.
            machine.wait_writable(self._fd)
            return 0


class EventsWriter:
    """Appends a node's events to a file, one JSON object per line.

    Messages and gaps come from the node's callbacks or, if `resume` is set, from its log. Reading the log starts after
    the last cursor in the file, so each message is written exactly once, even across crashes. A new file continues from
    the previous file of the same name, or else from the end of the log. Standard output cannot be read back, so it
    continues at a stored position.
    """

    log = Logger()

    def __init__(
        self, node: Node, clock: IReactorTime, path: str, resume: bool = False, bookmark: Path | None = None
    ) -> None:
        """Create a writer. No I/O happens until `open` is called.

        Args:
            path: The file, or "-" for standard output.
            resume: Continue after the last cursor in the file. Requires a durable log.
            bookmark: The file that persists that cursor, in case the events file is rotated.
        """
        self._node = node
        self._clock = clock
        self._path = path
        self._reads_log = resume and path != STDOUT
        self._bookmark = Bookmark(bookmark, path) if self._reads_log and bookmark is not None else None
        self._fd = -1
        self._output: LineWriter | None = None
        self._resumes_stdout = resume and path == STDOUT
        self._resumed: ResumedOutput | None = None
        self._is_moved = False
        """Whether `reopen` was called, meaning that the file may have been rotated."""
        self._written = 0
        """The last cursor written to the file."""
        self._sync_due = -math.inf
        """When to sync the file next, in monotonic seconds. Without its first cursor, a restart would skip messages."""
        self._is_name_synced = False
        """Whether the folder has been synced since the file was opened."""
        self._synced_size = 0
        """The offset up to which the file is on the disk."""
        self._needs_rewrite = False
        """Whether a sync of the rest may have failed. A later one then proves nothing, unless the rest is rewritten."""
        self._limited_log = RateLimitedLog(self.log)
        self._following: defer.Deferred[None] | None = None
        self._reader: MessageReader | None = None
        self._queued = 0
        """The last cursor added to the queue."""
        self._is_caught_up = True
        """Whether every item that the reader has returned has been queued."""
        limits = {"limit": _READ_AHEAD_MESSAGES, "limit_bytes": _READ_AHEAD_BYTES} if self._reads_log else {}
        self._backlog = EventBacklog(self._write, wall_clock_of(clock), "events", **limits)
        if not self._reads_log:
            node.on_messages(self._backlog.put_messages, resume=False)
            node.on_gap(self._backlog.put_gap)
        node.on_fork(self._backlog.put)
        node.on_change(self._on_change)

    def open(self) -> None:
        """Open the file and start writing. Raises OSError."""
        if self._path == STDOUT:
            if sys.__stdout__ is None:
                raise OSError(errno.EBADF, "standard output is closed")
            self._fd = os.dup(1)
        else:
            self._fd = open_to_append(self._path)
        self._output, self._synced_size = self._make_output(), os.fstat(self._fd).st_size
        after = self._find_end() if self._is_file else None
        self._written = after or 0
        is_new = after is None
        if is_new and self._is_file and self._bookmark is not None:
            after = self._bookmark.read()
        if self._resumes_stdout:
            self._node.when_listening().addCallbacks(self._resume_stdout, lambda _: None, (self._output,))
        self._backlog.start()
        if self._reads_log:
            self._following = defer.Deferred.fromCoroutine(self._follow(after, is_new)).addErrback(
                self._on_follow_failed
            )

    def _resume_stdout(self, _: None, output: LineWriter) -> None:
        def render(at: float, item: Item) -> list[bytes]:
            return encode_lines(events_of(at, item)).splitlines(keepends=True)

        self._resumed = resume_output(self._node, self._backlog, render, output.write)

    @property
    def _is_file(self) -> bool:
        """Whether the output is resumed and is a regular file, so that the last cursor can be read back from it."""
        return self._reads_log and stat.S_ISREG(os.fstat(self._fd).st_mode)

    def _make_output(self) -> LineWriter:
        name = "standard output" if self._path == STDOUT else self._path
        return (
            LineWriter(self._fd, name, lambda: self._backlog.abandoned) if self._is_file else LineWriter(self._fd, name)
        )

    def reopen(self) -> None:
        """Reopen the path after log rotation. No line is split between the two files."""
        if self._output is not None and self._path != STDOUT:
            self._is_moved = True
            # Wake the writer thread, which checks the flag before each write.
            self._backlog.put("")

    def _switch(self, at: float) -> None:
        """Switch to the new file if the path now refers to one. Runs in the writer thread."""
        self._is_moved = False
        old = self._fd
        try:
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(os.fstat(old), os.stat(self._path)):
                    return
            self._sync()  # The new file's first line states that this file is complete.
            self._fd = open_to_append(self._path)
        except OSError as error:
            self.log.error(
                "Cannot reopen {path}: {error}. Events are still written to the previous file.",
                path=self._path,
                error=error.strerror,
            )
            return
        os.close(old)
        self._is_name_synced = self._needs_rewrite = False
        self._synced_size = os.fstat(self._fd).st_size
        self._output = output = self._make_output()
        if self._written and self._is_file:
            output.write(encode_lines(events_of(at, CursorCheckpoint(self._written))))
            self._sync()
        self.log.info("Reopened the events file {path}.", path=self._path)

    def _find_end(self) -> int | None:
        """Truncate an incomplete last line, and return the last cursor in the file."""
        with open(self._path, "rb") as file:
            fd = file.fileno()
            end, size = complete_lines_size(fd), os.fstat(fd).st_size
            if end < size:
                self.log.warn("Removed an incomplete line from the end of {path}.", path=self._path)
                os.ftruncate(self._fd, end)
            synced = 0 if self._bookmark is None else self._bookmark.read_synced()[0]
            self._synced_size = synced_size(fd, end, synced) if synced else end
            self._needs_rewrite = self._synced_size < end
            return last_cursor(fd, end)

    async def _follow(self, after: int | None, is_new: bool) -> None:
        """Copy messages from the log to the queue, pausing while the queue is full."""
        await self._node.when_listening()
        reader = self._reader = self._node.messages(after=after)
        if is_new or after is None or reader.cursor < after:
            # Record the starting cursor, in case the peer crashes before the first message.
            self._backlog.put(CursorCheckpoint(reader.cursor))
        self._queued = reader.cursor
        while items := await self._next(reader):
            self._is_caught_up = False
            for item in _group_messages(items):
                while self._backlog.is_full:
                    await deferLater(self._clock, _QUEUE_POLL_INTERVAL)
                if isinstance(item, list):
                    self._backlog.put_messages(item)
                else:
                    self._backlog.put(item)
            self._queued, self._is_caught_up = items[-1].cursor, True

    async def _next(self, reader: MessageReader) -> list[Read]:
        """Return the next messages and gaps from the log. If the log is corrupt, wait until it has been repaired."""
        while True:
            try:
                return await reader.next_batch()
            except LogDamaged as error:
                self.log.error("{error} The same applies to the events file {path}.", error=error, path=self._path)

    def _queue_cursor(self) -> None:
        """Queue a record of the reader's current cursor.

        The peer's own messages are not written. Without this record, they would look like a gap at the next start if
        the log has dropped them by then.
        """
        reader, self._reader = self._reader, None
        if reader is not None and self._is_caught_up and reader.cursor > self._queued:
            self._backlog.put(CursorCheckpoint(reader.cursor))

    def _on_follow_failed(self, failure: Failure) -> None:
        if not failure.check(defer.CancelledError):
            self.log.failure("Messages are no longer written to {path}", failure, path=self._path)

    def direct(self, direct: Direct, call_from_thread: Callable[..., object]) -> defer.Deferred[bool]:
        """Write and sync a direct message. The result is False if either fails."""
        return self._backlog.put_direct(direct, call_from_thread)

    def ready(self) -> None:
        """Write the `ready` event: the peer has joined its network, or is a genesis peer and is listening."""
        self._backlog.put(Changed(Kind.READY, self._node.peer, port=self._node.port))

    def close(self, timeout: float = 2.0) -> None:
        """Flush pending events, waiting up to `timeout` seconds, and close the file."""
        if self._following is not None:
            self._queue_cursor()
            self._following.cancel()
        if self._output is not None:
            self._backlog.close(timeout)
            if not self._backlog.abandoned:
                self._sync()
                os.close(self._fd)
                if self._bookmark is not None:
                    self._bookmark.close()
            self._output = None

    def _on_change(self, changed: Changed) -> None:
        if changed.kind in OWN_CHANGE_KINDS or (changed.kind in PEER_CHANGE_KINDS and changed.peer != self._node.peer):
            self._backlog.put(changed)

    def _write(self, entries: list[TimedItem]) -> bool:
        if self._is_moved:
            self._switch(entries[0][0])
        output = self._output
        if output is None:
            return False
        if self._resumed is not None:
            return self._resumed.write(entries)
        lines = [event for at, item in entries for event in events_of(at, item)]
        is_written = output.write(encode_lines(lines))
        if is_written and self._is_file:
            self._save_cursor(lines)
        if is_written and any(isinstance(item, Direct) for _, item in entries):
            return self._sync_directs()
        return is_written

    def _sync_directs(self) -> bool:
        """Sync a regular file, because the log cannot repair a lost direct message. Return whether that succeeded."""
        try:
            if self._path != STDOUT and stat.S_ISREG(os.fstat(self._fd).st_mode):
                self._sync_file()
        except OSError as error:
            self._on_sync_failed(error)
            return False
        return True

    def _on_sync_failed(self, error: OSError) -> None:
        self._needs_rewrite = True
        self._limited_log.warn("Cannot sync {path}: {error}.", path=self._path, error=error.strerror)

    def _sync_file(self) -> None:
        """Sync the file and, the first time, its folder. Raises OSError."""
        if self._needs_rewrite and not rewrite_end(self._path, self._fd, self._synced_size):
            self._limited_log.warn(
                "Events after byte {offset} of {path} may not have reached the disk. Check the file and the disk.",
                offset=self._synced_size,
                path=self._path,
            )
        disk.sync(self._fd)
        self._synced_size, self._needs_rewrite = os.fstat(self._fd).st_size, False
        if not self._is_name_synced:
            with contextlib.suppress(PermissionError):  # The folder need not be readable.
                disk.sync_folder(Path(self._path).resolve().parent)
            self._is_name_synced = True

    def _save_cursor(self, lines: list[dict[str, Any]]) -> None:
        """Save the last cursor of the lines that were just written."""
        cursor = next((line["cursor"] for line in reversed(lines) if "cursor" in line), 0)
        if cursor:
            self._written = cursor
            if self._bookmark is not None:
                self._bookmark.save(cursor)
            if time.monotonic() >= self._sync_due:
                self._sync()

    def _sync(self) -> None:
        """Sync the file and its folder, and record that in the bookmark."""
        if not (self._written and self._is_file):
            return
        self._sync_due = time.monotonic() + _SYNC_INTERVAL
        try:
            self._sync_file()
        except OSError as error:
            self._on_sync_failed(error)
        else:
            # After an error, the previous sync remains the last one.
            with contextlib.suppress(OSError):
                if self._bookmark is not None:
                    self._bookmark.save_synced(self._written)


def _group_messages(items: list[Read]) -> Iterator[list[Message] | Gap]:
    """Group consecutive messages into lists, and yield gaps individually."""
    messages: list[Message] = []
    for item in items:
        if isinstance(item, Gap):
            if messages:
                yield messages
            yield item
            messages = []
        else:
            messages.append(item)
    if messages:
        yield messages
