"""The end of a piece link that requests parts of files."""

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twisted_p2p.core.files.compression import MIN_COMPRESSED_SIZE, ChunkDecoder, LineGauge
from twisted_p2p.core.files.pipeline import Pipeline
from twisted_p2p.errors import AskError, PeerLost
from twisted_p2p.net.files.file_traffic import BITMAP_PARTS, TrafficMeter
from twisted_p2p.net.files.piece_protocol import (
    ACK_INTERVAL,
    BYTES_PER_ACK,
    IDLE_TIMEOUT,
    MAX_QUEUED_REQUESTS,
    MIN_REQUEST_WINDOW,
    READY,
    RESPONSE_TIMEOUT,
    Bytes,
    Declined,
    PieceAck,
    PieceLink,
    PieceLinkRequest,
    PieceResponseHeader,
    UploaderBusy,
    decode_line,
    encode_line,
    read_hint,
)

_ACK_DELAY = 0.02
"""Responses that end within these seconds share an acknowledgement, which saves CPU time on a fast link."""
BUSY_TIMEOUT = 60.0
"""Seconds of `busy` responses after which a downloader stops waiting for its turn."""
MAX_UNQUEUED_SIZE = 2**16
"""A part of up to this many bytes does not wait for its turn."""
_decode_header = msgspec.json.Decoder(PieceResponseHeader).decode


class _PendingPart:
    """A request of ours, with the response bytes received so far."""

    def __init__(self, request: PieceLinkRequest, size: int, on_bytes: Callable[[int], object] | None) -> None:
        self.done: Deferred[Bytes] = Deferred(lambda _: None)
        self.request, self.size, self.on_bytes = request, size, on_bytes
        # A single buffer instead of a list of chunks, because the uploader could send each byte as a separate chunk.
        self.data = bytearray()
        self.needs_ack = False
        self.refusal: Declined | None = None
        self.unacked = 0
        self.chunks: ChunkDecoder | None = None


class DownloadLink(PieceLink):
    """The end of a piece link that requests parts.

    Args:
        waits_for_ready: Send no request until the uploader has sent `READY`.
        relay: The peer whose circuit carries the link, if any.
        gauge: Decides whether to ask for compression. None turns compression off.
    """

    def __init__(
        self,
        peer: str,
        transport: Any,
        clock: IReactorTime,
        waits_for_ready: bool = False,
        meter: TrafficMeter | None = None,
        relay: str = "",
        gauge: LineGauge | None = None,
    ) -> None:
        super().__init__(peer, transport, clock, meter)
        self.relay, self._gauge = relay, gauge
        self._chunk_began_at = 0.0
        self.pipeline = Pipeline()
        self.proposals: dict[str, int] = {}
        """The piece that the uploader proposes next, by file id."""
        self._is_ready = not waits_for_ready
        """Whether requests may be sent."""
        self._responses = 0
        """The number of complete responses."""
        self._busy_since = inf
        """The time of the first `busy` response since the last piece."""
        self._heard_at = self._reported_at = clock.seconds()
        self._owes_ack, self._next_ack_at = False, 0.0
        """Whether the end of a response is not acknowledged yet, and from when it may be."""
        self._is_doubted = False
        """Whether the uploader may have moved since the last byte."""
        self._pending: deque[_PendingPart] = deque()
        self._sent, self._window = 0, MIN_REQUEST_WINDOW
        """How many pending requests have been sent, and how many the uploader accepts at a time."""
        self._remaining = 0
        """The remaining bytes of the current response's content."""

    def get(
        self,
        file: str,
        part: int | str,
        size: int,
        on_bytes: Callable[[int], object] | None = None,
        is_patient: bool | None = None,
    ) -> Deferred[Bytes]:
        """Request a part of `size` bytes. The Deferred fails with AskError, PeerLost or Declined.

        Args:
            on_bytes: Called with the number of the part's bytes that have arrived, and about once per second with 0
                while the responses ahead of it arrive.
            is_patient: For file data, whether the uploader may decline.
        """
        may_queue = is_patient is not None and size > MAX_UNQUEUED_SIZE
        may_queue &= self._clock.seconds() < self._busy_since + BUSY_TIMEOUT
        wants_zstd = None
        if self._gauge is not None and is_patient is not None and size >= MIN_COMPRESSED_SIZE:
            wants_zstd = bool(self.relay) or not self._gauge.is_fast
        pending = _PendingPart(PieceLinkRequest(file, part, is_patient, may_queue, wants_zstd), size, on_bytes)
        if self.has_ended:
            pending.done.errback(PeerLost())
            return pending.done
        self._pending.append(pending)
        if len(self._pending) == 1:
            self._heard_at = self._clock.seconds()
            self._reset_timeout(self._time_left())
        self._send_requests()
        return pending.done

    def doubt(self) -> None:
        """Close the link soon if it is silent, because the uploader has a new address or has reconnected."""
        self._is_doubted = True
        if self._pending:
            self._reset_timeout(max(0.0, self._time_left()))

    def _time_left(self) -> float:
        """Return the seconds for which an awaited response may still be silent."""
        timeout = min(RESPONSE_TIMEOUT, self.pipeline.silence_timeout) if self._is_doubted else RESPONSE_TIMEOUT
        return float(self._heard_at + timeout - self._clock.seconds())

    def _send_requests(self) -> None:
        """Send as many pending requests as the uploader's window allows."""
        while self._is_ready and self._sent < min(self._window, len(self._pending)):
            pending = self._pending[self._sent]
            if pending.done.called:
                # The request was cancelled.
                del self._pending[self._sent]
            else:
                self._sent += 1
                self._transport.write(encode_line(pending.request))

    def _add_content(self, pending: _PendingPart, data: bytes) -> int:
        """Decode bytes of the current response, and return how much content they stand for. Raises ValueError."""
        chunks, now = pending.chunks, self._clock.seconds()
        if chunks is None:
            is_first, length = not pending.data, len(pending.data) + self._remaining
            pending.data += data
            gained, is_last = len(data), len(data) == self._remaining
        else:
            is_first, length = not chunks.length, chunks.length
            gained, is_last = self._remaining - chunks.feed(data), not chunks.length
        if is_first:
            self._chunk_began_at = now
        if self._gauge is not None and pending.request.patient is not None:
            self.pipeline.ratio = 1.0 if chunks is None else chunks.ratio
            if is_last:
                self._gauge.on_chunk(length, now - self._chunk_began_at)
        return gained

    def _on_response_data(self, chunk: bytes) -> None:
        """Append bytes to the current response."""
        pending = self._pending[0]
        try:
            gained = self._add_content(pending, chunk)
        except ValueError:
            self.end()
            return
        pending.unacked += len(chunk)
        file = "" if pending.request.part in BITMAP_PARTS else pending.request.file
        self._meter.count(self.peer, len(chunk), is_sent=False, file=file)
        self._remaining -= gained
        self._heard_at, self._is_doubted = self._clock.seconds(), False
        if is_due := self._heard_at >= self._reported_at + ACK_INTERVAL:
            self._reported_at = self._heard_at
        if self._remaining:
            is_ack_due = is_due and pending.needs_ack and pending.unacked >= BYTES_PER_ACK
            if is_ack_due or (self._owes_ack and self._heard_at >= self._next_ack_at):
                pending.unacked = 0
                self._acknowledge()
        # Responses arrive in order, so file data is progress for the requests behind it too.
        for each in [*self._pending] if is_due and pending.on_bytes is not None else [pending]:
            if each.on_bytes is not None and not each.done.called:
                each.on_bytes(gained if each is pending else 0)
        if not (self._remaining or self.has_ended):
            self._complete_request()

    def _acknowledge(self) -> None:
        self._owes_ack, self._next_ack_at = False, self._heard_at + _ACK_DELAY
        self._transport.write(encode_line(PieceAck(self._responses)))

    def _complete_request(self) -> None:
        """Complete the oldest request. A short or empty response means that the uploader lacks the part."""
        pending = self._pending.popleft()
        self._sent -= 1
        self._responses += 1
        self._heard_at, self._is_doubted = self._clock.seconds(), False
        self._owes_ack |= pending.needs_ack and bool(pending.data)
        if self._owes_ack and (not self._sent or self._heard_at >= self._next_ack_at):
            self._acknowledge()
        self._reset_timeout(RESPONSE_TIMEOUT if self._pending else IDLE_TIMEOUT)
        self._send_requests()
        if pending.done.called:
            return
        if pending.refusal is not None:
            pending.done.errback(pending.refusal)
        elif len(pending.data) == pending.size:
            pending.done.callback(pending.data)
        else:
            pending.done.errback(AskError("The peer does not have that part of the file."))

    def _take_raw_bytes(self, data: bytes, offset: int) -> int:
        chunks = self._pending[0].chunks if self._remaining else None
        size = min(self._remaining if chunks is None else chunks.wanted, len(data) - offset)
        if size:
            self._on_response_data(data[offset : offset + size])
        return size

    def _on_line(self, line: bytes) -> None:
        if not self._is_ready and line == READY:
            self._is_ready = True
            self._send_requests()
        elif self._is_ready and (header := decode_line(_decode_header, line)) is not None:
            self._on_response_header(header)
        else:
            self._ignore()

    def _on_response_header(self, header: PieceResponseHeader) -> None:
        size = header.bytes
        if not self._sent or not 0 <= size <= self._pending[0].size:
            self.end()
            return
        self._window = max(MIN_REQUEST_WINDOW, min(read_hint(header.room) or 0, MAX_QUEUED_REQUESTS))
        pending = self._pending[0]
        pending.needs_ack = header.ack is True
        if header.zstd is True and pending.request.zstd is not None:
            pending.chunks = ChunkDecoder(pending.data, size)
        if size > MAX_UNQUEUED_SIZE:
            self._busy_since = inf
        elif not size and header.busy is True and pending.request.queue:
            self._busy_since = min(self._busy_since, self._clock.seconds())
            pending.refusal = UploaderBusy()
        elif not size and header.later is True and pending.request.patient is True:
            pending.refusal = Declined()
        if (proposal := read_hint(header.next)) is not None:
            self.proposals[pending.request.file] = proposal
        if size:
            self._remaining = size
        else:
            self._complete_request()

    def _on_idle_timeout(self) -> None:
        """Close the link after a timeout, unless part of a long response has arrived in the meantime."""
        self._idle_timer = None
        if self._pending and (time_left := self._time_left()) > 0.001:
            self._idle_timer = self._clock.callLater(time_left, self._on_idle_timeout)
        else:
            self.end()

    def _clean_up(self) -> None:
        pending, self._pending = self._pending, deque()
        for each in pending:
            if not each.done.called:
                each.done.errback(PeerLost())
