"""A connection for pieces of files only: one end requests them, the other one sends them in chunks."""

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
"""Bytes that are read from a file, and written, at once."""
AHEAD = 4
"""Chunks that are read before the other end takes them."""
DISK_PATIENCE = 3.0
"""Seconds after which an answer that waits for a disk is given up, so that those behind it get on."""
LINE_MAX = 1_024
"""Bytes of the longest line: a question, or what announces an answer."""
FOREIGN_MAX = 1_000
"""Lines without a meaning that are accepted on one link. Some may be on their way when it becomes a link for pieces."""
QUESTIONS, QUESTIONS_LEAST = 64, 16
"""Questions that may wait on one link where we give, and at any giver."""
CHUNK_MIN, CHUNK_TIME = 2**10, 0.25
"""If the setting `pieces_rate` limits how fast we give: the least number of bytes in one write, and the seconds that a
write may take at that rate. Short writes let all links take turns, so that no asker gives up."""
ASKED_PATIENCE, IDLE = 30.0, 60.0
"""Seconds after which a link ends: without a byte of an answer that we wait for; without a question from the other end,
or room to write to it."""
UNUSED = 5.0
"""Seconds after which a link on which the other end takes no pieces counts as unused, and may have to make room."""

READY = encode(Pieces(give=True))
"""The line that a dialler who gives sends once more when it is ready. The other end sends no question before."""

OPEN_PATIENCE = 10.0
"""Seconds to wait for a link to open."""

_question = msgspec.json.Decoder(Question).decode
_given = msgspec.json.Decoder(Given).decode
_encode = msgspec.json.Encoder().encode


class _Asked:
    """A question of ours, and the bytes of its answer that have come so far."""

    def __init__(self, question: Question, most: int, on_bytes: Callable[[], object] | None) -> None:
        self.done: Deferred[Bytes] = Deferred(lambda _: None)
        self.question, self.most, self.on_bytes = question, most, on_bytes
        # One buffer and not a list of chunks, because the other end could send each byte in a chunk of its own.
        self.data = bytearray()


class _Chunk:
    """Bytes to be written: first a line, or nothing, and then a part of a file, which may still be read."""

    def __init__(self, line: bytes, is_piece: bool) -> None:
        self.line, self.is_piece = line, is_piece
        self.data: bytes | None = None
        self.reading: Deferred[None] | None = None


class PieceLink:
    """A link that is used for pieces of files only, at one of its two ends: the asker or the giver.

    Args:
        transport: writes, and is aborted; it says by `pause` and `go_on` how much it takes.
        find: where we give; None: we ask.
        waits: nothing may be asked before the other end has said that it is ready.
        pace: how fast we give.
        tell_unused: where we give: called with True if nobody takes a piece for a while, and with False if somebody
            does again.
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
        """Whether questions may be sent."""
        self.proposals: dict[str, int] = {}
        """By file: the piece that the other end proposes to give next."""
        self._transport, self._clock, self._find, self._pace = transport, clock, find, pace
        self._chunk = CHUNK if pace is None else round(min(CHUNK, max(CHUNK_MIN, CHUNK_TIME * pace.rate)))
        self._resting: IDelayedCall | None = None
        """Fires when we may write again; until then we wait because of the setting `pieces_rate`."""
        self._write_much = make_bulky(transport)
        self._line = b""
        """The beginning of a line whose end has not come."""
        self._foreign = 0
        """How many lines without a meaning have come."""
        self._asked: deque[_Asked] = deque()
        self._sent, self._room = 0, QUESTIONS_LEAST
        """How many of these questions were sent, and how many may be: the other end takes only some at a time."""
        self._left = 0
        """Bytes of the current answer that are still to come."""
        self._questions: deque[Question] = deque()
        self._giving: tuple[int, int, Read] | None = None
        """The answer that is being read: the next byte, the end, and what reads the file."""
        self._ahead: deque[_Chunk] = deque()
        """What is written next. The disk reads some chunks ahead, because each request to it costs time."""
        self._is_writing = self._gives_piece = False
        self._slow: IDelayedCall | None = None
        """Fires when a disk has taken too long for the next chunk."""
        self._paused = self._has_come = False
        self._late: IDelayedCall | None = clock.callLater(IDLE, self._is_late)
        self._tell_unused = tell_unused
        self._unused = None if tell_unused is None else clock.callLater(UNUSED, self._is_unused)

    # --- asking

    def get(
        self, file: str, part: int | str, size: int, on_bytes: Callable[[], object] | None = None
    ) -> Deferred[Bytes]:
        """Ask for a part of so many bytes. Raises, by the Deferred, AskError, PeerLost.

        Args:
            on_bytes: called whenever some of these bytes arrive.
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
        """Send as many questions as may wait at the other end."""
        while self._is_ready and self._sent < min(self._room, len(self._asked)):
            asked = self._asked[self._sent]
            if asked.done.called:
                # It was cancelled.
                del self._asked[self._sent]
            else:
                self._sent += 1
                self._transport.write(_encode(asked.question) + b"\n")

    def _came(self, chunk: bytes) -> None:
        """Bytes of the current answer have come."""
        asked = self._asked[0]
        asked.data += chunk
        self._left -= len(chunk)
        self._has_come = True
        if asked.on_bytes is not None and not asked.done.called:
            asked.on_bytes()
        if not self._left:
            self._answered()

    def _answered(self) -> None:
        """All that the other end gives for the eldest question has come; it may be nothing."""
        asked = self._asked.popleft()
        self._sent -= 1
        self._wait(ASKED_PATIENCE if self._asked else IDLE)
        self._send()
        if asked.done.called:
            return
        if len(asked.data) == asked.most:
            asked.done.callback(asked.data)
        else:
            asked.done.errback(AskError("It has no such part of the file."))

    # --- giving

    def _go_on(self) -> None:
        """Write what is asked for, as long as the other end takes it."""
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
        """If an answer still waits for its first chunk, say that the part is not there: others wait behind it."""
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
        """Have the next chunks read from the files."""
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
        """A chunk was read from its file."""
        if not data:
            # The number of bytes was announced already, so ending the link is the only way to say that they don't come.
            self.end()
        else:
            chunk.data = data
            self._wait(IDLE)
            self._go_on()

    def _use(self) -> None:
        """The link is in use: the other end takes pieces."""
        if self._unused is not None:
            self._unused.reset(UNUSED)
        elif self._tell_unused is not None and not self.has_ended:
            self._unused = self._clock.callLater(UNUSED, self._is_unused)
            self._tell_unused(False)

    def _is_unused(self) -> None:
        self._unused = None
        if self._resting or (self._ahead and self._ahead[0].data is None):
            # The other end waits for us: because of our limit of bytes a second, or for our disk.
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
        """The write buffer is full: write nothing until `go_on`."""
        self._paused = True

    def go_on(self) -> None:
        """The write buffer is empty again."""
        self._paused = False
        if self._find is not None:
            self._wait(IDLE)
            self._go_on()

    # --- both

    def received(self, data: bytes) -> None:
        """Bytes have come.

        Nothing is copied but each line or chunk by itself: a read may have half a million lines.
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
        # Questions are answered after the whole read, so that too many at once end the link before they cost much.
        self._go_on()

    def _heard(self, line: bytes) -> None:
        """A line has come: a question, the announcement of an answer, or one without a meaning on this link."""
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
        """Ignore a line that was on its way when the link became one for pieces. End the link if there are too many."""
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
        """Nothing was heard for too long. End the link, unless a long answer has been arriving meanwhile."""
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
        """End the connection."""
        if not self.has_ended:
            transport = self._transport
            self.lost()
            transport.abortConnection()

    def lost(self) -> None:
        """The connection is gone."""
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
    """All links for pieces of one peer.

    Args:
        run: calls into the core.
        rate: bytes a second that we give to all together; 0: as many as they take.
    """

    def __init__(self, run: Callable[[Callable[[PeerCore, float], Any]], None], clock: Any, rate: int = 0) -> None:
        self._pace = Bucket(CHUNK, rate) if rate else None
        self._find: Find = lambda file, part: None
        self._run, self._clock = run, clock
        self._waiting: dict[str, Deferred[PieceLink]] = {}

    def serve(self, find: Find) -> None:
        """Set the function that finds the parts of files that others request."""
        self._find = find

    def open(self, peer: str, is_dialled: bool = True) -> Deferred[PieceLink]:
        """A link on which this peer is asked for pieces; fails with PeerAway.

        Args:
            is_dialled: False: the peer dials us.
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
                # The log has failed, and this peer does nothing until it works again.
                waiting.errback(PeerAway())
                forget(None)
                return waiting
        return waiting.addTimeout(OPEN_PATIENCE, self._clock, lambda *_: Failure(PeerAway()))

    def give(self, peer: str) -> None:
        """Dial a peer that wants pieces, and can't dial us."""
        self._run(lambda core, now: core.carry(peer, True, now))

    def handed(self, action: HandOver, transport: Any) -> PieceLink | None:
        """A link is for pieces from now on, or could not be made."""
        if transport is None:
            waiting = None if action.give else self._waiting.pop(action.peer, None)
            if waiting is not None:
                waiting.errback(PeerAway())
            return None
        if action.give:
            if action.is_ours:
                transport.write(READY + b"\n")

            def tell_unused(is_unused: bool) -> None:
                # When the log has failed there are no links, so nothing needs to be told.
                with contextlib.suppress(LogError):
                    self._run(lambda core, now: core.set_unused(action.link, is_unused, now))

            return PieceLink(action.peer, transport, self._clock, self._find, False, self._pace, tell_unused)
        link = PieceLink(action.peer, transport, self._clock, waits=not action.is_ours)
        self._clock.callLater(0, _tell_opened, self._waiting.pop(action.peer, None), link)
        return link


def _tell_opened(waiting: Deferred[PieceLink] | None, link: PieceLink) -> None:
    """Give a new link to whoever waits for it. If nobody does any more, end the link."""
    if waiting is None or waiting.called:
        link.end()
    else:
        waiting.callback(link)
