"""Piece links: dedicated connections on which a downloader requests file pieces and an uploader streams them."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec
from OpenSSL import SSL
from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.buckets import Bucket
from twisted_p2p.core.files.frames import Pieces
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.wire import encode
from twisted_p2p.errors import AskError, LogError, PeerAway, PeerLost
from twisted_p2p.net.pieceformat import Bytes, Find, Given, Question, Read, read_hint
from twisted_p2p.net.tlswrites import make_bulky

CHUNK = 2**18
"""Bytes per file read and per write."""
AHEAD = 4
"""The number of chunks that are read from disk before the connection can accept them."""
DISK_PATIENCE = 3.0
"""Seconds after which a response that waits for the disk is abandoned, to unblock the responses behind it."""
LINE_MAX = 1_024
"""The maximum length in bytes of a request line or response header."""
FOREIGN_MAX = 1_000
"""How many unrecognised lines a link tolerates. Some may be in flight when it becomes a piece link."""
QUESTIONS, QUESTIONS_LEAST = 64, 16
"""How many requests this peer queues per link, and how many every uploader must accept."""
CHUNK_MIN, CHUNK_TIME = 2**10, 0.25
"""With a `pieces_rate` limit: the minimum size of a write in bytes, and its target duration in seconds at that rate.

Short writes share the bandwidth among all links, so that no downloader times out.
"""
ASKED_PATIENCE, IDLE = 30.0, 60.0
"""Seconds until a link is closed: without a byte of an awaited response; and without a request or write progress."""
UNUSED = 5.0
"""Seconds without an uploaded piece after which a link counts as unused, and may be evicted."""

READY = encode(Pieces(give=True))
"""The line that a dialling uploader repeats when it is ready. The downloader sends no request before that."""

OPEN_PATIENCE = 10.0
"""Seconds to wait for a link to open."""

_question = msgspec.json.Decoder(Question).decode
_given = msgspec.json.Decoder(Given).decode
_encode = msgspec.json.Encoder().encode


class _Asked:
    """A request of ours, with the response bytes received so far."""

    def __init__(self, question: Question, most: int, on_bytes: Callable[[], object] | None) -> None:
        self.done: Deferred[Bytes] = Deferred(lambda _: None)
        self.question, self.most, self.on_bytes = question, most, on_bytes
        # A single buffer instead of a list of chunks, because the uploader could send each byte as a separate chunk.
        self.data = bytearray()


class _Chunk:
    """A queued write: an optional header line, followed by file data that may still be being read."""

    def __init__(self, line: bytes, is_piece: bool) -> None:
        self.line, self.is_piece = line, is_piece
        self.data: bytes | None = None
        self.reading: Deferred[None] | None = None


class PieceLink:
    """One end of a piece link: either the downloader or the uploader.

    Args:
        transport: The connection. Backpressure is reported through `on_congested` and `on_drained`.
        find: Looks up the requested parts if this end uploads; None if it downloads.
        waits_for_ready: Send no request until the uploader has sent `READY`.
        rate_limiter: The token bucket that limits the upload rate.
        report_unused: For an uploader: called with True when no piece has been sent for a while, and with False when
            uploads resume.
    """

    def __init__(
        self,
        peer: str,
        transport: Any,
        clock: Any,
        find: Find | None = None,
        waits: bool = False,
        pace: Bucket | None = None,
        tell_unused: Callable[[bool], object] | None = None,
    ) -> None:
        self.peer, self.has_ended = peer, False
        self._is_ready = not waits
        """Whether requests may be sent."""
        self.proposals: dict[str, int] = {}
        """The piece that the uploader proposes next, by file id."""
        self._transport, self._clock, self._find, self._pace = transport, clock, find, pace
        self._chunk = CHUNK if pace is None else round(min(CHUNK, max(CHUNK_MIN, CHUNK_TIME * pace.rate)))
        self._resting: IDelayedCall | None = None
        """Ends a pause in writing that the `pieces_rate` limit has imposed."""
        self._write_much = make_bulky(transport)
        self._line = b""
        """The incomplete line."""
        self._foreign = 0
        """The number of unrecognised lines received."""
        self._asked: deque[_Asked] = deque()
        self._sent, self._room = 0, QUESTIONS_LEAST
        """How many pending requests have been sent, and how many the uploader accepts at a time."""
        self._left = 0
        """The remaining bytes of the current response."""
        self._questions: deque[Question] = deque()
        self._giving: tuple[int, int, Read] | None = None
        """The response that is being read from disk: the next offset, the end offset and the reader."""
        self._ahead: deque[_Chunk] = deque()
        """The write queue. Several chunks are read ahead, to hide the latency of each disk read."""
        self._is_writing = self._gives_piece = False
        self._slow: IDelayedCall | None = None
        """Fires when the disk has taken too long for the next chunk."""
        self._paused = self._has_come = False
        self._late: IDelayedCall | None = clock.callLater(IDLE, self._is_late)
        self._tell_unused = tell_unused
        self._unused = None if tell_unused is None else clock.callLater(UNUSED, self._is_unused)

    # --- downloading

    def get(
        self, file: str, part: int | str, size: int, on_bytes: Callable[[], object] | None = None
    ) -> Deferred[Bytes]:
        """Request a part of `size` bytes. The Deferred fails with AskError or PeerLost.

        Args:
            on_bytes: Called whenever some of the part's bytes arrive.
        """
        asked = _Asked(Question(file, part), size, on_bytes)
        if self.has_ended:
            asked.done.errback(PeerLost())
            return asked.done
        self._asked.append(asked)
        if len(self._asked) == 1:
            self._wait(ASKED_PATIENCE)
        self._send()
        return asked.done

    def _send(self) -> None:
        """Send as many pending requests as the uploader's window allows."""
        while self._is_ready and self._sent < min(self._room, len(self._asked)):
            asked = self._asked[self._sent]
            if asked.done.called:
                # The request was cancelled.
                del self._asked[self._sent]
            else:
                self._sent += 1
                self._transport.write(_encode(asked.question) + b"\n")

    def _came(self, chunk: bytes) -> None:
        """Append bytes to the current response."""
        asked = self._asked[0]
        asked.data += chunk
        self._left -= len(chunk)
        self._has_come = True
        if asked.on_bytes is not None and not asked.done.called:
            asked.on_bytes()
        if not self._left:
            self._answered()

    def _answered(self) -> None:
        """Complete the oldest request. A short or empty response means that the uploader lacks the part."""
        asked = self._asked.popleft()
        self._sent -= 1
        self._wait(ASKED_PATIENCE if self._asked else IDLE)
        self._send()
        if asked.done.called:
            return
        if len(asked.data) == asked.most:
            asked.done.callback(asked.data)
        else:
            asked.done.errback(AskError("The peer does not have that part of the file."))

    # --- uploading

    def _go_on(self) -> None:
        """Write queued responses until backpressure, the rate limit or the disk forces a pause."""
        if self._is_writing:
            return
        self._is_writing = True
        while not (self._paused or self.has_ended or self._resting):
            self._read_ahead()
            if not self._ahead:
                break
            if self._ahead[0].data is None:
                if self._slow is None:
                    self._slow = self._clock.callLater(DISK_PATIENCE, self._pass_over, self._ahead[0])
                break
            chunk = self._ahead.popleft()
            if chunk.line:
                self._write(chunk.line)
            if chunk.data:
                self._write(chunk.data)
            if chunk.is_piece:
                self._use()
            rest = 0.0 if self._pace is None else self._pace.spend(len(chunk.data or b""), self._clock.seconds())
            if rest and not self.has_ended:
                self._resting = self._clock.callLater(rest, self._rested)
        self._is_writing = False

    def _pass_over(self, chunk: _Chunk) -> None:
        """Report a part as missing if its first chunk is still being read, to avoid head-of-line blocking."""
        self._slow = None
        if self._ahead and self._ahead[0] is chunk and chunk.data is None and chunk.line:
            while self._ahead and (self._ahead[0] is chunk or not self._ahead[0].line):
                reading = self._ahead.popleft().reading
                if reading is not None:
                    reading.cancel()
            if not self._ahead:
                self._giving = None
            instead = _Chunk(_encode(Given(0, room=QUESTIONS)) + b"\n", is_piece=False)
            instead.data = b""
            self._ahead.appendleft(instead)
        self._go_on()

    def _read_ahead(self) -> None:
        """Start disk reads until the write queue is full."""
        assert self._find is not None or not self._questions
        while len(self._ahead) < AHEAD and not self.has_ended:
            line = b""
            if self._giving is None:
                if self._find is None or not self._questions:
                    return
                question = self._questions.popleft()
                found = self._find(question.file, question.part)
                line = (
                    _encode(Given(0, room=QUESTIONS) if found is None else Given(found.size, found.next, QUESTIONS))
                    + b"\n"
                )
                self._giving = None if found is None or not found.size else (0, found.size, found.read)
                self._gives_piece = found is not None and isinstance(question.part, int)
            chunk = _Chunk(line, self._gives_piece)
            self._ahead.append(chunk)
            if self._giving is None:
                chunk.data = b""
                continue
            begin, end, read = self._giving
            size = min(self._chunk, end - begin)
            self._giving = (begin + size, end, read) if begin + size < end else None
            chunk.reading = read(begin, size).addCallback(self._was_read, chunk)
            chunk.reading.addErrback(lambda failure: failure.trap(CancelledError))

    def _was_read(self, data: bytes | None, chunk: _Chunk) -> None:
        """Store a chunk that has been read from its file, and continue writing."""
        if not data:
            # The header has announced the length, so closing the link is the only way to abort the response.
            self.end()
        else:
            chunk.data = data
            self._wait(IDLE)
            self._go_on()

    def _use(self) -> None:
        """Mark the link as in use, because a piece has been sent."""
        if self._unused is not None:
            self._unused.reset(UNUSED)
        elif self._tell_unused is not None and not self.has_ended:
            self._unused = self._clock.callLater(UNUSED, self._is_unused)
            self._tell_unused(False)

    def _is_unused(self) -> None:
        self._unused = None
        if self._resting or (self._ahead and self._ahead[0].data is None):
            # The delay is ours: the downloader waits for our rate limit or our disk.
            self._unused = self._clock.callLater(UNUSED, self._is_unused)
        elif self._tell_unused is not None:
            self._tell_unused(True)

    def _rested(self) -> None:
        self._resting = None
        self._wait(IDLE)
        self._go_on()

    def _write(self, data: bytes) -> None:
        try:
            self._write_much(data)
        except SSL.Error:
            self.end()

    def pause(self) -> None:
        """Stop writing until `on_drained`, because the write buffer is full."""
        self._paused = True

    def go_on(self) -> None:
        """Resume writing, because the write buffer has drained."""
        self._paused = False
        if self._find is not None:
            self._wait(IDLE)
            self._go_on()

    # --- both directions

    def received(self, data: bytes) -> None:
        """Parse received bytes into lines and response data.

        Each line or chunk is copied only once, and never the rest of the read, which may hold half a million lines.
        """
        place = 0
        while place < len(data) and not self.has_ended:
            if self._left:
                chunk = data[place : place + self._left]
                place += len(chunk)
                self._came(chunk)
                continue
            room = LINE_MAX + 1 - len(self._line)
            end = data.find(b"\n", place, place + room)
            self._line += data[place : place + room if end < 0 else end]
            if end >= 0:
                place = end + 1
                line, self._line = self._line, b""
                self._heard(line)
            elif len(self._line) > LINE_MAX:
                self.end()
            else:
                break
        # Serve requests only after the whole read, so that a flood closes the link before it causes much work.
        self._go_on()

    def _heard(self, line: bytes) -> None:
        """Handle a request, a response header or an unrecognised line."""
        if not self._is_ready and line == READY:
            self._is_ready = True
            self._send()
            return
        frame: Given | Question | None = None
        if self._is_ready:
            with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
                frame = _given(line) if self._find is None else _question(line)
        if frame is None:
            self._ignore()
        elif isinstance(frame, Given):
            self._announced(frame)
        else:
            self._questions.append(frame)
            self._wait(IDLE)
            if len(self._questions) > QUESTIONS:
                self.end()

    def _ignore(self) -> None:
        """Ignore a line that was in flight when the link became a piece link. Close the link if there are too many."""
        self._foreign += 1
        if self._foreign > FOREIGN_MAX:
            self.end()

    def _announced(self, given: Given) -> None:
        size = given.bytes
        if not self._sent or not 0 <= size <= self._asked[0].most:
            self.end()
            return
        self._room = max(QUESTIONS_LEAST, min(read_hint(given.room) or 0, QUESTIONS))
        if (proposal := read_hint(given.next)) is not None:
            self.proposals[self._asked[0].question.file] = proposal
        if size:
            self._left = size
        else:
            self._answered()

    def _is_late(self) -> None:
        """Close the link after a timeout, unless part of a long response has arrived in the meantime."""
        self._late = None
        if self._has_come:
            self._has_come = False
            self._late = self._clock.callLater(ASKED_PATIENCE, self._is_late)
        else:
            self.end()

    def _wait(self, seconds: float) -> None:
        if self._late is not None:
            self._late.reset(seconds)

    def end(self) -> None:
        """Abort the connection."""
        if not self.has_ended:
            transport = self._transport
            self.lost()
            transport.abortConnection()

    def lost(self) -> None:
        """Cancel all timers and disk reads, and fail the pending requests."""
        if self.has_ended:
            return
        self.has_ended, self._transport, self._giving = True, None, None
        self._questions.clear()
        for call in (self._late, self._resting, self._unused, self._slow):
            if call is not None and call.active():
                call.cancel()
        self._late = self._resting = self._unused = self._slow = None
        for chunk in self._ahead:
            if chunk.reading is not None:
                chunk.reading.cancel()
        self._ahead.clear()
        asked, self._asked = self._asked, deque()
        for each in asked:
            if not each.done.called:
                each.done.errback(PeerLost())


class PieceLinks:
    """Opens and accepts the piece links of one peer.

    Args:
        run: Runs a call into the core.
        rate: The total upload limit in bytes per second; 0 means unlimited.
    """

    def __init__(self, run: Callable[[Callable[[PeerCore, float], Any]], None], clock: Any, rate: int = 0) -> None:
        self._pace = Bucket(CHUNK, rate) if rate else None
        self._find: Find = lambda file, part: None
        self._run, self._clock = run, clock
        self._waiting: dict[str, Deferred[PieceLink]] = {}

    def serve(self, find: Find) -> None:
        """Set the function that looks up the file parts that other peers request."""
        self._find = find

    def open(self, peer: str, is_dialled: bool = True) -> Deferred[PieceLink]:
        """Open a link for downloading pieces from `peer`. The Deferred fails with PeerAway.

        Args:
            is_dialled: Whether this peer dials. If False, wait for `peer` to dial.
        """
        if peer in self._waiting:
            return fail(PeerAway())

        def forget(_: object) -> None:
            self._waiting.pop(peer, None)

        waiting = self._waiting[peer] = Deferred(forget)
        if is_dialled:
            try:
                self._run(lambda core, now: core.carry(peer, False, now))
            except LogError:
                # The log has failed, and this peer is suspended until it recovers.
                waiting.errback(PeerAway())
                forget(None)
                return waiting
        return waiting.addTimeout(OPEN_PATIENCE, self._clock, lambda *_: Failure(PeerAway()))

    def give(self, peer: str) -> None:
        """Dial a peer that wants pieces but cannot dial this peer."""
        self._run(lambda core, now: core.carry(peer, True, now))

    def handed(self, action: HandOver, transport: Any) -> PieceLink | None:
        """Take over a connection as a piece link. A `transport` of None means that the link could not be opened."""
        if transport is None:
            waiting = None if action.give else self._waiting.pop(action.peer, None)
            if waiting is not None:
                waiting.errback(PeerAway())
            return None
        if action.give:
            if action.is_ours:
                transport.write(READY + b"\n")

            def tell_unused(is_unused: bool) -> None:
                # After a log failure the core has no links, so it needs no notification.
                with contextlib.suppress(LogError):
                    self._run(lambda core, now: core.set_unused(action.link, is_unused, now))

            return PieceLink(action.peer, transport, self._clock, self._find, False, self._pace, tell_unused)
        link = PieceLink(action.peer, transport, self._clock, waits=not action.is_ours)
        self._clock.callLater(0, _tell_opened, self._waiting.pop(action.peer, None), link)
        return link


def _tell_opened(waiting: Deferred[PieceLink] | None, link: PieceLink) -> None:
    """Pass a new link to the waiting caller, or close it if the caller has stopped waiting."""
    if waiting is None or waiting.called:
        link.end()
    else:
        waiting.callback(link)
