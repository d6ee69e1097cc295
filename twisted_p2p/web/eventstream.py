"""Handles `GET /api/events`, which streams messages and changes as server-sent events."""

from __future__ import annotations

from collections import deque
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure
from twisted.web.server import NOT_DONE_YET, Request

from twisted_p2p.core.actions import CURSOR_BITS, Changed, Fork, Gap
from twisted_p2p.core.queries import log_created_at
from twisted_p2p.errors import LogDamaged, P2PError
from twisted_p2p.nodes.archive.historyreader import HistoryProgress, HistoryReader
from twisted_p2p.nodes.argumentchecks import read_patterns, read_topic_filter
from twisted_p2p.nodes.directmessaging import Direct
from twisted_p2p.nodes.eventjson import OWN_CHANGE_KINDS, PEER_CHANGE_KINDS, events_of
from twisted_p2p.nodes.listenerqueue import CursorCheckpoint
from twisted_p2p.nodes.messagecodec import Message
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.reader import MessageReader
from twisted_p2p.nodes.topicfilters import TopicFilter
from twisted_p2p.web.apibase import BadRequest, log_of, query_flag, query_parameter, query_values
from twisted_p2p.web.eventids import EventId, log_number
from twisted_p2p.web.eventwriter import EventWriter
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.recentmessages import find_newest

MAX_QUEUED_CHANGES = 1_000
"""The maximum number of changes, such as `joined`, queued for a slow client. Further changes are only counted."""
MAX_PATTERNS = 100
"""The maximum number of patterns of one client. Each message is matched against all of them."""

DISMISSED = "This client stopped reading for too long, so later direct messages went only to other readers. Reconnect."
_UNKNOWN_LOG_MESSAGE = (
    "Messages may be missing: this peer does not have the log that the client was reading. It has restarted without "
    "a data directory, or it is a different peer. Use --data-dir DIR to keep messages across restarts."
)


def serve_events(overview: NodeOverview, request: Request) -> Any:
    """Stream events until the client disconnects. Raises BadRequest.

    docs/reference/http-api.md lists the parameters. The Last-Event-ID header of a reconnecting browser overrides all
    parameters that select the starting position.
    """
    last, most, history = (
        _count_parameter(request, "last"),
        _count_parameter(request, "most"),
        query_parameter(request, "history"),
    )
    after, last_event_id = query_parameter(request, "after"), request.getHeader("last-event-id")
    if history not in (None, "all") or (history and not (after is None and last is None)):
        raise BadRequest("The query parameter history must be all, and cannot be combined with after or last.")
    if after is not None and last is not None:
        raise BadRequest("The query parameters after and last both set where the stream starts: give only one.")
    with_progress = query_flag(request, "progress")
    if with_progress and not history:
        raise BadRequest("The query parameter progress requires history=all.")
    begin = last_event_id or after
    position = None if begin is None else EventId.read(begin)
    if begin is not None and position is None:
        raise BadRequest(
            "The query parameter after must be the id or cursor of the last processed event (digits only)."
        )
    topics, patterns = query_values(request, "topic"), query_values(request, "pattern")
    if len(patterns) > MAX_PATTERNS:
        raise BadRequest(f"The query parameter pattern may be given at most {MAX_PATTERNS} times.")
    topic = read_patterns(patterns, topics) if patterns else read_topic_filter(topics or None)
    own = query_flag(request, "own")
    events = EventStream(overview, request, position, topic, own, most, query_flag(request, "all_direct"))
    if position is None and last is not None:
        events.begin_at_newest(last)
    if history and not last_event_id:
        events.begin_at_first(send_progress=with_progress)
    events.start()
    return NOT_DONE_YET


def _count_parameter(request: Request, name: str) -> int | None:
    """Return a query parameter as a count, or None if it is absent. Raises BadRequest."""
    count = query_parameter(request, name)
    if count is None:
        return None
    if not (count.isascii() and count.isdigit() and len(count) <= 9):
        raise BadRequest(f"The query parameter {name} must be a number of messages.")
    return int(count)


class EventStream:
    """Sends events to one client, with backpressure. Broadcasts wait in the log, and other events in queues."""

    def __init__(
        self,
        overview: NodeOverview,
        request: Request,
        after: EventId | None,
        topic: TopicFilter,
        own: bool,
        most: int | None = None,
        all_direct: bool = False,
    ) -> None:
        self._node: Node = overview.node
        self._nick, self._inbox = overview.nick, overview.inbox
        self._date = overview.date
        self._request, self._topic = request, topic
        self._direct_topic = None if all_direct else topic
        self._read_after = lambda cursor: self._node.messages(cursor, own=own, topic=topic)
        self._log_number = log_number(self._node)
        self._is_live = after is not None and after.is_live
        """Whether messages from before this peer joined are skipped."""
        self._is_log_unknown = False
        """Whether the client was reading a different log, and must be warned that messages may be missing."""
        self._reader: MessageReader | HistoryReader = self._begin_after(after)
        self._most, self._own = most, own
        self._last: int | None = None
        """The number of recent messages to start with, or None to start at the reader's position."""
        self._counted = 0
        """The log entry up to which the backlog has been counted."""
        self._progress: HistoryProgress | None = None
        """The progress of the archive replay, if it has not been sent yet."""
        self._sent_cursor = 0
        """The newest cursor sent to the client."""
        self._changes: deque[Changed | Fork] = deque()
        self._dropped = 0
        self._directs: deque[tuple[Direct, Deferred[bool]]] = deque()
        """The direct messages that have not left the transport's buffer yet. The inbox limits their number."""
        self._is_direct_buffered = False
        """Whether the first of them has been written to the transport."""
        self._is_dismissed = False
        """Whether the stream ends after them, because the client has missed a later one."""
        self._writer = EventWriter(overview.node.shell.clock, request)
        self._writer.on_resumed = self._flush
        self._reading: Deferred[None] | None = None

    def _begin_after(self, after: EventId | None) -> MessageReader:
        """Return a reader that resumes at the client's position.

        If that position is in another log, the client may already have any message from before this peer joined. Later
        messages are certainly new only if the client has received nothing since this log was created.
        """
        if after is None:
            return self._read_after(None)
        if after.log in (None, self._log_number):
            reader = self._read_after(after.cursor)
            self._is_log_unknown = reader.cursor < after.cursor
            return reader
        log_of(self._request).warn("An HTTP API client has reconnected. {text}", text=_UNKNOWN_LOG_MESSAGE)
        self._is_log_unknown = self._is_live = True
        is_new = after.date < log_created_at(self._node.shell.core)
        return self._read_after(0 if is_new else None)

    def begin_at_first(self, send_progress: bool) -> None:
        """Start with the network's first message, read from an archive. `send_progress` enables progress events."""
        on_progress = self._on_progress if send_progress else None
        self._reader = self._node.all_messages(own=self._own, topic=self._topic, progress=on_progress)

    def begin_at_newest(self, count: int) -> None:
        """Start with the newest `count` messages that match the client's filter."""
        self._last = count

    def _on_progress(self, progress: HistoryProgress) -> None:
        self._progress = progress
        self._flush()

    def start(self) -> None:
        """Start streaming, until the client disconnects or the peer stops."""
        self._writer.open(self._on_disconnect)
        if self._last is None:
            self._send_start()
        else:
            # Send a comment, so that the client sees at once that it is connected.
            self._writer.send_comment()
        self._node.directory.subscribe(self._on_change)
        self._inbox.add(self._on_direct, self._direct_topic, dismiss=self._dismiss)
        self._reading = Deferred.fromCoroutine(self._read())
        self._reading.addErrback(self._on_failure)

    def _send_start(self) -> None:
        """Send the initial resume position, and start the keepalives."""
        if self._is_log_unknown:
            # Send this before the new id, so that a client that disconnects in between is warned again.
            self._writer.send({"event": "forgotten", "text": _UNKNOWN_LOG_MESSAGE})
        self._write(CursorCheckpoint(self._reader.cursor), self._reader.cursor)
        self._writer.start_keepalives(self._send_cursor)

    async def _read(self) -> None:
        if self._last is not None:
            found = await find_newest(self._node, self._read_after, self._last)
            self._reader = self._read_after(await found.cursor_before(self._last))
            self._send_start()
        while not self._writer.is_closed:
            await self._skip_backlog()
            try:
                items = await self._reader.next_batch()
            except LogDamaged:
                # The next batch begins with a Gap for the damaged part.
                continue
            except P2PError as error:
                self._writer.send({"event": "error", "error": str(error)})
                break
            if not items:
                break
            self._flush()
            for item in items:
                # A batch of small messages can grow a hundredfold as events, so check for backpressure after each item.
                while self._writer.is_paused:
                    await self._writer.ready()
                if self._is_live and isinstance(item, Message) and item.replayed:
                    continue
                self._write(item if isinstance(item, Gap) else [item], item.cursor)
        if not self._writer.is_closed:
            self._flush()
            self._unsubscribe()
            self._writer.finish()

    async def _skip_backlog(self) -> None:
        """If more than `most` messages are waiting, skip all but the newest `most // 2`."""
        after = self._reader.cursor
        waiting = self._node.shell.core.log.last - max(after >> CURSOR_BITS, self._counted)
        if self._most is not None and after and waiting > self._most:
            found = await find_newest(self._node, self._read_after, self._most + 1, after)
            self._counted = self._node.shell.core.log.last
            if len(found) > self._most:
                self._reader = self._read_after(await found.cursor_before(self._most // 2))

    def _on_failure(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            log_of(self._request).failure("Unhandled error in an event stream", failure)
            if not self._writer.is_closed:
                self._request.loseConnection()

    def _write(self, item: Any, cursor: int = 0) -> None:
        events = events_of(self._date(), item)
        for event in events:
            nick = self._nick(event.get("peer", ""))
            if nick:
                event["nick"] = nick
        self._sent_cursor = max(self._sent_cursor, cursor)
        position = EventId(cursor, self._log_number, int(self._date() * 1000), self._is_live)
        self._writer.send_all(events, str(position) if cursor else "")

    # --- changes

    def _on_change(self, changed: Changed) -> None:
        is_wanted = changed.kind in OWN_CHANGE_KINDS or (
            changed.kind in PEER_CHANGE_KINDS and changed.peer != self._node.peer
        )
        if is_wanted and not self._writer.is_closed:
            if len(self._changes) < MAX_QUEUED_CHANGES:
                self._changes.append(changed)
            else:
                self._dropped += 1
            if not self._writer.is_paused:
                self._flush()

    def _on_direct(self, direct: Direct) -> Deferred[bool]:
        """Queue a direct message. The result is False if the stream ends before the client has accepted it."""
        sent: Deferred[bool] = Deferred()
        self._directs.append((direct, sent))
        self._flush()
        return sent

    def _dismiss(self) -> None:
        self._is_dismissed = True

    def _flush_directs(self) -> None:
        while self._directs and not (self._writer.is_paused or self._writer.is_closed):
            if self._is_direct_buffered:
                self._is_direct_buffered = False
                self._directs.popleft()[1].callback(True)
            else:
                self._is_direct_buffered = True
                self._write(self._directs[0][0])
        if self._is_dismissed and not (self._directs or self._writer.is_closed):
            self._writer.send({"event": "error", "error": DISMISSED})
            self._writer.finish()
            self._on_disconnect()

    def _flush(self) -> None:
        self._flush_directs()
        while self._changes and not self._writer.is_paused:
            self._write(self._changes.popleft())
        if self._dropped and not self._changes:
            self._writer.send({"event": "dropped", "changes": self._dropped})
            self._dropped = 0
        if self._progress is not None and not (self._writer.is_paused or self._writer.is_closed):
            self._writer.send({"event": "progress", "done": self._progress.done, "total": self._progress.total})
            self._progress = None

    # --- keepalives and disconnection

    def _send_cursor(self) -> None:
        """Send the reader's cursor if it has advanced, or else a keepalive comment.

        Otherwise a reconnecting client would resume after its last message, and would see a gap if the log has dropped
        messages since then, even if all of them were on other topics.
        """
        cursor = self._reader.cursor
        if cursor > self._sent_cursor:
            self._write(CursorCheckpoint(cursor), cursor)
        else:
            self._writer.send_comment()

    def _on_disconnect(self) -> None:
        self._unsubscribe()
        if self._reading is not None:
            self._reading.cancel()

    def _unsubscribe(self) -> None:
        self._reader.close()
        self._node.directory.unsubscribe(self._on_change)
        self._inbox.remove(self._on_direct)
        while self._directs:
            self._directs.popleft()[1].callback(False)
