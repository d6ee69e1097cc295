"""Reads a peer's log from a cursor on, and continues as messages arrive, so that an application loses nothing."""

from __future__ import annotations

import contextlib
import math
from collections import deque

import attrs
from twisted.internet.defer import TimeoutError
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_p2p.core.actions import CURSOR_BITS, Bundle, Gap, cursor_behind
from twisted_p2p.core.interfaces import IMessageLog, LogEntry
from twisted_p2p.core.shell import IPeerShell
from twisted_p2p.core.wire import read_bundle
from twisted_p2p.errors import LogDamaged, LogError
from twisted_p2p.net.boundedlog import RateLimitedLog
from twisted_p2p.nodes.messages import Message, decode, visible
from twisted_p2p.nodes.waiters import Waiters
from twisted_p2p.nodes.wording import is_same

BATCH = 262_144
"""How many bytes are read in one turn of the reactor."""
AGAIN = 1.0
"""Seconds until the next attempt, if the log can't be read."""

Item = Message | Gap


@attrs.define(eq=False, repr=False)
class LogWaiters(Waiters):
    """The readers of one node that wait for new entries in its log.

    Attributes:
        start: the last entry of the log when the node started; None: it has not started yet.
        is_over: the node has stopped, and nothing is added to the log any more.
    """

    shell: IPeerShell
    start: int | None = None
    is_over: bool = False
    warnings: RateLimitedLog = attrs.field(init=False)
    """Shared by all readers, because each HTTP client gets a reader of its own."""

    def __attrs_post_init__(self) -> None:
        self.warnings = RateLimitedLog(MessageReader.log, lambda: self.shell.clock.seconds())

    @property
    def log(self) -> IMessageLog:
        """The log of the node. After a failure of the disk this is another object."""
        log: IMessageLog = self.shell.core.log
        return log

    def open(self) -> None:
        """The node has started, and its log can be read."""
        self.start = self.log.last
        self.wake()

    def end(self) -> None:
        """The node has stopped."""
        self.is_over = True
        self.wake()


class MessageReader:
    """Reads messages and gaps from the log, in the order in which they arrived, and then those that arrive.

        async for item in node.messages(after=cursor):
            if isinstance(item, Gap):
                ...                                     # no peer has item.first to item.last any more
            else:
                ...                                     # item is a Message
            cursor = item.cursor

    Run this in a coroutine, with `Deferred.fromCoroutine`. The reader is never ahead of you, so a slow program uses no
    memory. It ends when the node has stopped.

    You also get a `Gap` if the log drops messages before you read them. If their stream is not known any more, `origin`
    is "", `epoch` is 0, and `first` and `last` are the numbers of entries in the log, which may include messages of
    this peer.

    If the log is damaged, the reader raises LogDamaged, which is a LogError, once. If you then continue, with this
    reader or with another one from the last cursor, you get a `Gap` for the lost messages, and then the others.
    """

    log = Logger()

    def __init__(
        self,
        waiters: LogWaiters,
        peer: str,
        after: int | None,
        own: bool,
        topic: str | None = None,
        as_lines: bool = False,
    ) -> None:
        """`Node.messages` creates readers.

        Args:
            peer: the id of this peer.
            as_lines: return each bundle as one message, whose value is its signed line.
        """
        self._waiters = waiters
        self._skipped = "" if own else peer
        self._topic = topic
        self._as_lines = as_lines
        self._after = after
        self._number = -1
        """The number of the last entry that was read; -1: it is not known yet where to begin."""
        self._given = after or 0
        self._items: deque[Item] = deque()
        self._last = waiters.log.last if waiters.start is not None else None
        """The last entry of the log when this reader was made; None: the node had not started yet."""
        self._closed = self._failed = False
        self._has_complained = False
        """Whether an error was reported since the log could be read last."""
        self._begin()

    @property
    def cursor(self) -> int:
        """The cursor of the last item that was returned, or of later ones that were skipped: own messages, and other
        topics."""
        if self._items or self._number < 0:
            return self._given
        return max(self._given, cursor_behind(self._number))

    def close(self) -> None:
        """Close the reader. Calls that are waiting for it get nothing more."""
        self._closed = True
        self._items.clear()
        self._waiters.wake()

    def __aiter__(self) -> MessageReader:
        return self

    async def __anext__(self) -> Item:
        """The next message or gap, as soon as there is one."""
        if not self._items:
            self._items.extend(await self._next())
        if not self._items:
            raise StopAsyncIteration
        item = self._items.popleft()
        self._given = item.cursor
        return item

    async def next_batch(self, timeout: float | None = None) -> list[Item]:
        """Return some messages and gaps, as soon as there are any. The list is empty once the reader has been closed or
        has ended.

        Args:
            timeout: return an empty list after so many seconds without an item. 0 means: do not wait; None means no
                limit.
        """
        items = [*self._items] or await self._next(timeout)
        self._items.clear()
        if items:
            self._given = items[-1].cursor
        return items

    async def _next(self, timeout: float | None = None) -> list[Item]:
        clock = self._waiters.shell.clock
        end = math.inf if timeout is None else clock.seconds() + timeout
        while not self._closed:
            if self._is_at_end():
                left = end - clock.seconds()
                if self._waiters.is_over or left <= 0:
                    break
                woken = self._waiters.wait()
                # Nothing wakes this reader when a log that has failed can be read again.
                left = min(left, AGAIN) if self._failed else left
                if left < math.inf:
                    woken.addTimeout(left, clock)
                with contextlib.suppress(TimeoutError):
                    await woken
                self._failed = False
            else:
                # A reader with much to read lets the reactor do other things after each batch.
                await deferLater(clock, 0)
                items = [] if self._closed else self._read()
                if items:
                    return items
        return []

    def _is_at_end(self) -> bool:
        """Whether there is nothing to read for now."""
        self._begin()
        return self._failed or self._number < 0 or self._number >= self._waiters.log.last

    def _begin(self) -> None:
        """Find out at which entry to begin, as soon as the log can be read."""
        start = self._waiters.start if self._last is None else self._last
        if self._number >= 0 or start is None:
            return
        after = self._after
        if after is None:
            self._number = start
        elif after == 0:
            self._number = max(0, self._waiters.log.first - 1)
        elif after >> CURSOR_BITS > start:
            self._waiters.warnings.warn(
                "The cursor {after} is beyond this peer's log. The peer has restarted without a data directory or with "
                "an older copy of it, or the cursor is another peer's. Going on from the end of the log, so messages "
                "may be missing. With a data directory (--data-dir, data_dir) a restart loses none.",
                after=after,
            )
            self._number, self._given = start, 0
        else:
            # If the entry of the cursor was not read to its end, read it again: `_read` leaves out what was given.
            self._number = max(0, ((after + 1) >> CURSOR_BITS) - 1)
        self._after = self._given
        self._pass_jumps()

    def _pass_jumps(self) -> None:
        """Move behind the jumps at the start position, and warn if the cursor is that of an entry that the log lost."""
        for before, after in self._waiters.log.jumps:
            if before < self._given >> CURSOR_BITS < after:
                self._waiters.warnings.warn(
                    "The cursor {after} refers to an entry that this peer's log has lost, by a restored backup or a "
                    "power failure. Continuing with all that arrived since then, so messages may be repeated.",
                    after=self._given,
                )
            if before <= self._number < after and self._number >= self._waiters.log.first - 1:
                self._number = after

    def _read(self) -> list[Item]:
        """Read the next entries of the log. The list is empty if all of them are left out, or the log can't be read.

        Raises:
            LogDamaged: the log is damaged, and this was not reported yet.
        """
        log, items = self._waiters.log, list[Item]()
        try:
            entries = log.entries(self._number, BATCH)
        except LogError as error:
            is_news, self._failed, self._has_complained = not self._has_complained, True, True
            if is_news and isinstance(error, LogDamaged):
                raise
            if is_news:
                self._waiters.warnings.error("The messages can't be read for now: {error}", error=error)
            return items
        self._has_complained = False
        for entry in entries:
            self._pass(min(entry.number, log.first) - 1, items)
            items += self._items_of(entry)
            self._number = entry.number
        if not entries:
            self._pass(log.first - 1, items)
            self._number = max(self._number, log.last)
        after, self._after = self._after or 0, 0
        return [item for item in items if item.cursor > after]

    def _pass(self, number: int, items: list[Item]) -> None:
        """Go on behind an entry. If entries before it are missing, the log has dropped them: add a gap."""
        if self._number < number:
            items.append(Gap("", 0, self._number + 1, number, number))
            self._number = number

    def _items_of(self, entry: LogEntry) -> list[Item]:
        origin, epoch = entry.stream
        if origin == self._skipped:
            return []
        if entry.line is None:
            return [Gap(origin, epoch, entry.seq, entry.last, entry.number)]
        if self._as_lines:
            end = cursor_behind(entry.number)
            return [Message(entry.line, 0.0, origin, epoch, entry.seq, "", cursor=end, replayed=entry.replayed)]
        messages = read_bundle(entry.line).messages
        bundle = Bundle(origin, epoch, entry.seq, messages, entry.number, entry.replayed)
        found = decode(bundle, self._waiters.warnings)
        if self._topic is None:
            return [*visible(found)]
        return [message for message in found if is_same(message.topic, self._topic)]
