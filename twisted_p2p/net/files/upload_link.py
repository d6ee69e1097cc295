"""The end of a piece link that reads parts of files from disk, and streams them."""

from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec
from OpenSSL import SSL
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twisted_p2p.core.files.compression import CHUNK_SIZE, with_length
from twisted_p2p.core.files.ledger import FirstCopy, UploadLedger
from twisted_p2p.core.files.upload_queue import UploadQueue
from twisted_p2p.net.files.file_traffic import BITMAP_PARTS, TrafficMeter, UploadLimit
from twisted_p2p.net.files.piece_protocol import (
    BYTES_PER_ACK,
    IDLE_TIMEOUT,
    MAX_QUEUED_REQUESTS,
    CompressFunction,
    FindPartFunction,
    PieceAck,
    PieceLink,
    PieceLinkRequest,
    PieceResponseHeader,
    ReadPartFunction,
    ServedPart,
    cancel_timers,
    decode_line,
    encode_line,
)

READ_AHEAD_CHUNKS = 4
"""The number of chunks that are read from disk before the connection can accept them."""
DISK_TIMEOUT = 3.0
"""Seconds after which a piece that waits for the disk is abandoned, if it blocks the responses for another file."""
UNUSED_TIMEOUT = 5.0
"""Seconds without an uploaded piece after which a link counts as unused, and may be evicted."""
TURN_TIMEOUT = 1.5
"""Seconds for which a request waits for its turn. The downloader is then free to get the piece from another holder."""
_decode_request = msgspec.json.Decoder(PieceLinkRequest | PieceAck).decode


class _OutgoingChunk:
    """A queued write: an optional header line, followed by file data that may still be being read."""

    def __init__(self, line: bytes, is_piece: bool, file: str = "", request: PieceLinkRequest | None = None) -> None:
        self.line, self.is_piece, self.file = line, is_piece, file
        self.request = request
        """The request whose response it begins."""
        self.data: bytes | None = None
        self.is_denied = False
        self.reading: Deferred[None] | None = None


class UploadLink(PieceLink):
    """The end of a piece link that responds to requests.

    Args:
        find: Looks up the requested parts.
        rate_limiter: The token bucket that limits the upload rate.
        report_unused: Called with True when no piece has been sent for a while, and with False when uploads resume.
        ledger: The first copies on all of the uploader's links.
        queue: Decides when it is this link's turn.
        compress: None turns compression off.
    """

    def __init__(
        self,
        peer: str,
        transport: Any,
        clock: IReactorTime,
        find: FindPartFunction,
        rate_limiter: UploadLimit | None = None,
        report_unused: Callable[[bool], object] | None = None,
        meter: TrafficMeter | None = None,
        ledger: UploadLedger | None = None,
        queue: UploadQueue | None = None,
        compress: CompressFunction | None = None,
    ) -> None:
        super().__init__(peer, transport, clock, meter)
        self._find, self._compress = find, compress
        self._rate_limiter = rate_limiter or UploadLimit(clock)
        self._ledger = ledger or UploadLedger()
        self._queue = queue or UploadQueue()
        self._place = self._queue.add(self._write_responses)
        self._turn_timer: IDelayedCall | None = None
        self._responses = self._acks_allowed = 0
        """The responses that have begun, and the acknowledgements that are due."""
        self._first_copies: deque[tuple[int, FirstCopy]] = deque()
        """The first copies that are not acknowledged yet, each with the number of its response."""
        self._throttle_timer: IDelayedCall | None = None
        """Ends a pause in writing that the `pieces_rate` limit has imposed."""
        self._incoming_requests: deque[tuple[PieceLinkRequest, float]] = deque()
        """Each request, and the time until which it may wait for its turn."""
        self._current_upload: tuple[int, int, ReadPartFunction] | None = None
        """The response that is being read from disk: the next offset, the end offset and the reader."""
        self._write_queue: deque[_OutgoingChunk] = deque()
        """The write queue. Several chunks are read ahead, to hide the latency of each disk read."""
        self._is_writing = self._is_uploading_piece = False
        self._uploading_file = ""
        self._disk_timer: IDelayedCall | None = None
        """Fires when the disk has taken too long for the next chunk."""
        self._paused = False
        self._report_unused = report_unused
        self._unused_timer = None if report_unused is None else clock.callLater(UNUSED_TIMEOUT, self._on_unused_timeout)

    def on_data(self, data: bytes) -> None:
        """Serve requests only after the whole read, so that a flood closes the link before it causes much work."""
        super().on_data(data)
        self._write_responses()

    def _on_line(self, line: bytes) -> None:
        frame = decode_line(_decode_request, line)
        if frame is None:
            self._ignore()
        elif isinstance(frame, PieceAck):
            self._on_ack(frame)
        else:
            self._incoming_requests.append((frame, self._clock.seconds() + TURN_TIMEOUT))
            self._reset_timeout(IDLE_TIMEOUT)
            if len(self._incoming_requests) > MAX_QUEUED_REQUESTS:
                self.end()

    def _write_responses(self) -> None:
        """Write queued responses until backpressure, the rate limit or the disk forces a pause."""
        if self._is_writing:
            return
        self._is_writing = True
        while not (self._paused or self.has_ended or self._throttle_timer):
            self._read_ahead()
            if not self._write_queue:
                break
            if self._write_queue[0].data is None:
                if self._disk_timer is None:
                    self._disk_timer = self._clock.callLater(DISK_TIMEOUT, self._on_disk_timeout, self._write_queue[0])
                break
            if self._write_queue[0].is_denied:
                self._deny_first_response()
                continue
            chunk = self._take_chunk()
            if chunk.line:
                self._write(chunk.line)
            if chunk.data:
                self._write(chunk.data)
                self._meter.count(self.peer, len(chunk.data), is_sent=True, file=chunk.file)
            if chunk.is_piece:
                self._mark_used()
            if chunk.data and not self.has_ended:
                self._throttle_timer = self._rate_limiter.charge(len(chunk.data), self._on_throttle_end)
        self._is_writing = False

    def _take_chunk(self) -> _OutgoingChunk:
        """Remove the first chunk from the write queue, or as much of it as the rate limit allows in one write."""
        chunk = self._write_queue.popleft()
        if chunk.data and (size := self._rate_limiter.fit(len(chunk.data))) < len(chunk.data):
            rest = _OutgoingChunk(b"", chunk.is_piece, chunk.file)
            chunk.data, rest.data = chunk.data[:size], chunk.data[size:]
            self._write_queue.appendleft(rest)
        return chunk

    def _on_disk_timeout(self, chunk: _OutgoingChunk) -> None:
        """Report a piece as missing if its first chunk is still being read, to avoid head-of-line blocking."""
        self._disk_timer = None
        if self._write_queue and self._write_queue[0] is chunk and chunk.data is None and chunk.request:
            requests = [each.request for each in self._write_queue] + [each for each, _ in self._incoming_requests]
            # A downloader requests a piece again, but takes the denial of a batch as final.
            if isinstance(chunk.request.part, int) and len({each.file for each in requests if each}) > 1:
                self._deny_first_response()
        self._write_responses()

    def _deny_first_response(self) -> None:
        """Replace the first response of the write queue by an empty one, or close the link if it has begun."""
        first = self._write_queue[0]
        if not first.line:
            self.end()
            return
        while self._write_queue and (self._write_queue[0] is first or not self._write_queue[0].line):
            reading = self._write_queue.popleft().reading
            if reading is not None:
                reading.cancel()
        if not self._write_queue:
            self._current_upload = None
        instead = _OutgoingChunk(encode_line(PieceResponseHeader(0, room=MAX_QUEUED_REQUESTS)), is_piece=False)
        instead.data = b""
        self._write_queue.appendleft(instead)

    def _read_ahead(self) -> None:
        """Start disk reads until the write queue is full."""
        while len(self._write_queue) < READ_AHEAD_CHUNKS and not self.has_ended:
            line, request = b"", None
            if self._current_upload is None:
                if not self._incoming_requests:
                    return
                request, deadline = self._incoming_requests[0]
                is_busy = self._must_wait(request)
                self._place.is_waiting = is_busy and deadline - self._clock.seconds() > 0.001
                if self._place.is_waiting:
                    if self._turn_timer is None:
                        self._turn_timer = self._clock.callLater(
                            deadline - self._clock.seconds(), self._on_turn_timeout
                        )
                    return
                self._incoming_requests.popleft()
                found = None if is_busy else self._find(request.file, request.part)
                header = self._begin_response(request, found, is_busy)
                line = encode_line(header)
                if found is not None and header.bytes:
                    self._current_upload = 0, found.size, self._compressing(found.read) if header.zstd else found.read
                self._is_uploading_piece = found is not None and request.part not in ("list", *BITMAP_PARTS)
                self._uploading_file = request.file if self._is_uploading_piece else ""
            chunk = _OutgoingChunk(line, self._is_uploading_piece, self._uploading_file, request)
            self._write_queue.append(chunk)
            if self._current_upload is None:
                chunk.data = b""
                continue
            begin, end, read = self._current_upload
            size = min(CHUNK_SIZE, end - begin)
            self._current_upload = (begin + size, end, read) if begin + size < end else None
            chunk.reading = read(begin, size).addCallback(self._on_chunk_read, chunk)
            chunk.reading.addErrback(lambda failure: failure.trap(CancelledError))

    def _compressing(self, read: ReadPartFunction) -> ReadPartFunction:
        """Return a reader that yields the compressed chunks of the current response."""
        response, compress = self._responses, self._compress
        assert compress is not None

        async def read_chunk(offset: int, length: int) -> bytes | None:
            if not (content := await read(offset, length)):
                return content
            chunk = await compress(self.peer, content)
            self._queue.on_compressed(self._place, response, len(content) - len(chunk))
            return with_length(chunk)

        return lambda offset, length: Deferred.fromCoroutine(read_chunk(offset, length))

    def _is_declined(self, request: PieceLinkRequest) -> bool:
        now = self._clock.seconds()
        is_reserved = request.patient is True and self._ledger.is_reserved((request.file, request.part), self.peer, now)
        return is_reserved and not self._queue.is_underused(now)

    def _must_wait(self, request: PieceLinkRequest) -> bool:
        return request.queue is True and not (self._is_declined(request) or self._queue.has_room(self._clock.seconds()))

    def _on_turn_timeout(self) -> None:
        self._turn_timer = None
        self._mark_used()
        self._write_responses()

    def _begin_response(
        self, request: PieceLinkRequest, found: ServedPart | None, is_busy: bool
    ) -> PieceResponseHeader:
        """Decide whether to serve a request, and record the upload."""
        self._responses += 1
        if found is None:
            return PieceResponseHeader(0, room=MAX_QUEUED_REQUESTS, busy=is_busy)
        part, now = (request.file, request.part), self._clock.seconds()
        if self._is_declined(request):
            return PieceResponseHeader(0, found.next, MAX_QUEUED_REQUESTS, later=True)
        if wants_ack := request.patient is not None and found.size > 0:
            self._acks_allowed += 1 + found.size // BYTES_PER_ACK
            # Small and overdue requests never wait. If they counted, they could leave other downloaders no turn.
            if request.queue is True and len(self._place.uploads) < 2 * MAX_QUEUED_REQUESTS:
                self._queue.on_started(self._place, self._responses, found.size, now)
            if copy := self._ledger.on_started(part, self.peer, now):
                self._first_copies.append((self._responses, copy))
            if len(self._first_copies) > 2 * MAX_QUEUED_REQUESTS:
                self._ledger.on_lost(self._first_copies.popleft()[1])
        # An upload limit pauses between chunks, so the downloader may take the line for a fast one.
        is_slow = request.zstd is True or (request.zstd is False and self._rate_limiter.rate > 0)
        is_compressed = is_slow and found.is_compressible and self._compress is not None
        return PieceResponseHeader(found.size, found.next, MAX_QUEUED_REQUESTS, ack=wants_ack, zstd=is_compressed)

    def _on_ack(self, ack: PieceAck) -> None:
        """Handle an acknowledgement. It shows progress while the buffers of a slow line take minutes to drain."""
        if not self._acks_allowed:
            self._ignore()
            return
        self._acks_allowed -= 1
        while self._first_copies and self._first_copies[0][0] <= ack.responses:
            self._ledger.on_delivered(self._first_copies.popleft()[1], self._clock.seconds(), self._queue.is_active)
        self._reset_timeout(IDLE_TIMEOUT)
        self._mark_used()
        self._queue.on_acknowledged(self._place, ack.responses, self._clock.seconds())

    def _on_chunk_read(self, data: bytes | None, chunk: _OutgoingChunk) -> None:
        """Store a chunk that has been read from its file, and continue writing."""
        if data is None:
            # The header has announced the length, so closing the link is the only way to abort the response.
            self.end()
        else:
            chunk.data, chunk.is_denied = data, not data
            self._reset_timeout(IDLE_TIMEOUT)
            self._write_responses()

    def _mark_used(self) -> None:
        """Mark the link as in use, because a piece has been sent."""
        if self._unused_timer is not None:
            self._unused_timer.reset(UNUSED_TIMEOUT)
        elif self._report_unused is not None and not self.has_ended:
            self._unused_timer = self._clock.callLater(UNUSED_TIMEOUT, self._on_unused_timeout)
            self._report_unused(False)

    def _on_unused_timeout(self) -> None:
        self._unused_timer = None
        if self._throttle_timer or (self._write_queue and self._write_queue[0].data is None):
            # The delay is ours: the downloader waits for our rate limit or our disk.
            self._unused_timer = self._clock.callLater(UNUSED_TIMEOUT, self._on_unused_timeout)
        elif self._report_unused is not None:
            self._report_unused(True)

    def _on_throttle_end(self) -> None:
        self._throttle_timer = None
        self._reset_timeout(IDLE_TIMEOUT)
        self._write_responses()

    def _write(self, data: bytes) -> None:
        try:
            self._bulk_write(data)
        except SSL.Error:
            self.end()

    def on_congested(self) -> None:
        """Stop writing until `on_drained`, because the write buffer is full."""
        self._paused = True

    def on_drained(self) -> None:
        """Resume writing, because the write buffer has drained."""
        self._paused = False
        self._reset_timeout(IDLE_TIMEOUT)
        self._write_responses()

    def _clean_up(self) -> None:
        self._current_upload = None
        self._incoming_requests.clear()
        cancel_timers(self._throttle_timer, self._unused_timer, self._disk_timer, self._turn_timer)
        self._throttle_timer = self._unused_timer = self._disk_timer = None
        for chunk in self._write_queue:
            if chunk.reading is not None:
                chunk.reading.cancel()
        self._write_queue.clear()
        while self._first_copies:
            self._ledger.on_lost(self._first_copies.pop()[1])
        self._queue.remove(self._place, self._clock.seconds())
