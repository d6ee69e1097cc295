"""Answers `GET /api/events`: sends messages and changes as server-sent events."""

from __future__ import annotations

from collections import deque
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.python.failure import Failure
from twisted.web.server import NOT_DONE_YET, Request
from zope.interface import implementer

from twisted_p2p.core.actions import CURSOR_BITS, Changed, Fork, Gap
from twisted_p2p.errors import LogDamaged, P2PError
from twisted_p2p.nodes.archive.newcomer import HistoryProgress, HistoryReader
from twisted_p2p.nodes.backlog import Place
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.events import TOLD_OF_PEERS, TOLD_OF_US, encode_lines, events_of
from twisted_p2p.nodes.messages import Message
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.reader import MessageReader
from twisted_p2p.nodes.wording import is_same
from twisted_p2p.web.answers import WrongRequest, argument, begin_events, flag, log_of
from twisted_p2p.web.eventids import EventId, log_number
from twisted_p2p.web.monitor.overview import Overview
from twisted_p2p.web.newest import find_newest

WAITING_MAX = 1_000
"""The most changes, such as `joined`, that wait for a slow client. If there are more, it gets only their number."""
PULSE = 15.0
"""Seconds between two signs of life. The peer notices only by sending something that a client has vanished."""

_FORGOTTEN = (
    "This peer does not have the log that was read before: it has restarted without a data directory, or it is another "
    "peer. Messages may be missing. With --data-dir DIR a restart loses none."
)


def stream(overview: Overview, request: Request) -> Any:
    """Answer `GET /api/events` for as long as the client is there. Raises WrongRequest.

    docs/reference/http-api.md lists the parameters. The header Last-Event-ID, by which a browser that comes again says where it
    was, counts before all of them that say where to begin.
    """
    last, most, history = _count(request, "last"), _count(request, "most"), argument(request, "history")
    after, back = argument(request, "after"), request.getHeader("last-event-id")
    if history not in (None, "all") or (history and not (after is None and last is None)):
        raise WrongRequest("history is all, and stands without after and last.")
    if after is not None and last is not None:
        raise WrongRequest("The query parameters after and last both set where the stream begins: give one of them.")
    with_progress = flag(request, "progress")
    if with_progress and not history:
        raise WrongRequest("The query parameter progress needs history=all.")
    begin = back or after
    place = None if begin is None else EventId.read(begin)
    if begin is not None and place is None:
        raise WrongRequest("after is the id or the cursor of the last event that you are done with: digits only.")
    topic, own = argument(request, "topic"), flag(request, "own")
    begin_events(request)
    events = EventStream(overview, request, place, topic, own, most)
    if place is None and last is not None:
        events.begin_at_newest(last)
    if history and not back:
        events.begin_at_first(is_told=with_progress)
    events.start()
    return NOT_DONE_YET


def _count(request: Request, name: str) -> int | None:
    """The number in the parameter of this name; None if the request does not have it. Raises WrongRequest."""
    count = argument(request, name)
    if count is None:
        return None
    if not (count.isascii() and count.isdigit() and len(count) <= 9):
        raise WrongRequest(f"{name} is a number of messages.")
    return int(count)


@implementer(IPushProducer)
class EventStream:
    """Sends events to one client, as fast as it reads. Messages wait in the log, changes in a queue with a limit."""

    def __init__(
        self,
        overview: Overview,
        request: Request,
        after: EventId | None,
        topic: str | None,
        own: bool,
        most: int | None = None,
    ) -> None:
        self._node: Node = overview.node
        self._nick, self._letterbox = overview.nick, overview.letterbox
        self._date, self._clock = overview.date, overview.node.shell.clock
        self._request, self._topic = request, topic
        self._read_after = lambda cursor: self._node.messages(cursor, own=own, topic=topic)
        self._log_number = log_number(self._node)
        self._is_live = after is not None and after.is_live
        """Whether the client gets no messages from before this peer joined."""
        self._is_lost = False
        """Whether the client has read another log, so that it may miss messages, and does not know it yet."""
        self._reader: MessageReader | HistoryReader = self._begin_after(after)
        self._most, self._own = most, own
        self._last: int | None = None
        """With how many of the newest messages to begin; None: where the reader is."""
        self._counted = 0
        """The number of the entry of the log up to which the waiting messages were counted."""
        self._progress: HistoryProgress | None = None
        """How much of the archive has been read, if the client does not know it yet."""
        self._told = 0
        """The newest cursor that the client was told."""
        self._changes: deque[Changed | Fork] = deque()
        self._dropped = 0
        self._is_paused = self._is_over = False
        self._resumed: Deferred[None] | None = None
        self._reading: Deferred[None] | None = None
        self._pulse: Any = None

    def _begin_after(self, after: EventId | None) -> MessageReader:
        """A reader that begins where the client was.

        If that was in another log, nobody knows which of the messages that this peer has got from before its join the
        client has had, too. What came later is new to the client if it was told nothing since this log was begun.
        """
        if after is None:
            return self._read_after(None)
        if after.log in (None, self._log_number):
            reader = self._read_after(after.cursor)
            self._is_lost = reader.cursor < after.cursor
            return reader
        log_of(self._request).warn("A client of the HTTP API has come again. {text}", text=_FORGOTTEN)
        self._is_lost = self._is_live = True
        is_new = after.date < self._node.shell.core.lives.begun
        return self._read_after(0 if is_new else None)

    def begin_at_first(self, is_told: bool) -> None:
        """Begin with the first message of the network, from an archive. `is_told`: send events about the progress."""
        tell = self._tell_progress if is_told else None
        self._reader = self._node.all_messages(own=self._own, topic=self._topic, progress=tell)

    def begin_at_newest(self, count: int) -> None:
        """Begin with so many of the newest messages that the client wants."""
        self._last = count

    def _tell_progress(self, progress: HistoryProgress) -> None:
        self._progress = progress
        self._flush()

    def start(self) -> None:
        """Begin to send. This ends when the client closes the connection, or when the peer stops."""
        self._request.notifyFinish().addBoth(self._gone)
        self._request.registerProducer(self, True)
        if self._last is None:
            self._tell_begin()
        else:
            # The client learns at once that it is connected.
            self._request.write(b":\n\n")
        self._node.directory.subscribe(self._change)
        self._letterbox.add(self._direct)
        self._reading = Deferred.fromCoroutine(self._read())
        self._reading.addErrback(self._failed)

    def _tell_begin(self) -> None:
        """Tell the client where to begin if it has to connect again, and from now on, that this peer is there."""
        if self._is_lost:
            # This comes before the new id: whoever loses the connection in between is told again.
            self._write_event({"event": "forgotten", "text": _FORGOTTEN})
        self._write(Place(self._reader.cursor), self._reader.cursor)
        self._pulse_later()

    async def _read(self) -> None:
        if self._last is not None:
            found = await find_newest(self._node, self._read_after, self._last)
            self._reader = self._read_after(await found.cursor_before(self._last))
            self._tell_begin()
        while not self._is_over:
            await self._keep_up()
            try:
                items = await self._reader.next_batch()
            except LogDamaged:
                # The next batch begins with a Gap for the damaged part.
                continue
            except P2PError as error:
                self._write_event({"event": "error", "error": str(error)})
                break
            if not items:
                break
            self._flush()
            for item in items:
                # The events of one batch of small messages are a hundred times its size.
                while self._is_paused:
                    self._resumed = Deferred()
                    await self._resumed
                if self._is_live and isinstance(item, Message) and item.replayed:
                    continue
                self._write(item if isinstance(item, Gap) else [item], item.cursor)
        if not self._is_over:
            self._flush()
            self._end()
            self._request.unregisterProducer()
            self._request.finish()

    async def _keep_up(self) -> None:
        """Skip the older half of the waiting messages if there are more than the client wants (`most`)."""
        after = self._reader.cursor
        waiting = self._node.shell.core.log.last - max(after >> CURSOR_BITS, self._counted)
        if self._most is not None and after and waiting > self._most:
            found = await find_newest(self._node, self._read_after, self._most + 1, after)
            self._counted = self._node.shell.core.log.last
            if len(found) > self._most:
                self._reader = self._read_after(await found.cursor_before(self._most // 2))

    def _failed(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            log_of(self._request).failure("A stream of events has ended", failure)
            if not self._is_over:
                self._request.loseConnection()

    def _write(self, item: Any, cursor: int = 0) -> None:
        events = events_of(self._date(), item)
        for event in events:
            nick = self._nick(event.get("peer", ""))
            if nick:
                event["nick"] = nick
        self._told = max(self._told, cursor)
        lines = encode_lines(events).splitlines()
        place = EventId(cursor, self._log_number, int(self._date() * 1000), self._is_live)
        head = f"id: {place}\n".encode() if cursor else b""
        self._request.write(b"".join(b"%bdata: %b\n\n" % (head, line) for line in lines))

    # --- changes

    def _change(self, changed: Changed) -> None:
        is_told = changed.kind in TOLD_OF_US or (changed.kind in TOLD_OF_PEERS and changed.peer != self._node.peer)
        if is_told and not self._is_over:
            if len(self._changes) < WAITING_MAX:
                self._changes.append(changed)
            else:
                self._dropped += 1
            if not self._is_paused:
                self._flush()

    def _direct(self, direct: Direct) -> bool:
        """Send a message that is for this peer alone. A client that reads slowly misses it, like one that is away."""
        is_wanted = (self._topic is None or is_same(self._topic, direct.topic)) and not self._is_paused
        if is_wanted:
            self._write(direct)
        return is_wanted

    def _flush(self) -> None:
        while self._changes and not self._is_paused:
            self._write(self._changes.popleft())
        if self._dropped and not self._changes:
            self._write_event({"event": "dropped", "changes": self._dropped})
            self._dropped = 0
        if self._progress is not None and not (self._is_paused or self._is_over):
            self._write_event({"event": "progress", "done": self._progress.done, "total": self._progress.total})
            self._progress = None

    def _write_event(self, event: dict[str, Any]) -> None:
        """Write an event that exists only in this stream, and not in the file of `--events`."""
        self._request.write(b"data: %b\n\n" % encode_lines([event]).strip())

    # --- the connection

    def _pulse_later(self) -> None:
        self._pulse = self._clock.callLater(PULSE, self._beat)

    def _beat(self) -> None:
        if not self._is_paused:
            self._tell_place()
        self._pulse_later()

    def _tell_place(self) -> None:
        """Tell the client how far the log was read, if it does not know that yet.

        Then it can connect again there. Otherwise it would begin behind its last message, and be told of a gap if the
        log has dropped messages since then, even if all of them were about other topics.
        """
        cursor = self._reader.cursor
        if cursor > self._told:
            self._write(Place(cursor), cursor)
        else:
            self._request.write(b":\n\n")

    def pauseProducing(self) -> None:
        """Called when the client reads more slowly than the peer sends."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Called when the client can take more."""
        self._is_paused = False
        self._flush()
        resumed, self._resumed = self._resumed, None
        if resumed is not None:
            resumed.callback(None)

    def stopProducing(self) -> None:
        """Do nothing: `notifyFinish` tells when the connection is lost."""

    def _gone(self, result: object) -> None:
        if not self._is_over:
            self._end()
            if self._reading is not None:
                self._reading.cancel()

    def _end(self) -> None:
        self._is_over = True
        self._reader.close()
        self._node.directory.unsubscribe(self._change)
        self._letterbox.remove(self._direct)
        if self._pulse is not None and self._pulse.active():
            self._pulse.cancel()
