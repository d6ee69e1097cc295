"""What both ends of a piece link share: the frames, the limits, and the parsing of lines."""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twisted_p2p.core.files.manifest import MAX_PIECE_COUNT
from twisted_p2p.core.files.piece_link_frame import Pieces
from twisted_p2p.core.wire import encode
from twisted_p2p.net.files.file_traffic import TrafficMeter
from twisted_p2p.net.tls import enable_bulk_mode

Bytes = bytes | bytearray
ReadPartFunction = Callable[[int, int], Deferred[bytes | None]]
"""Reads from a file, given the offset and the length. The result is None if the file has changed, which aborts the
response. An empty result at offset 0 denies the part.
"""
CompressFunction = Callable[[str, bytes], Deferred[bytes]]
"""Compresses one chunk for a peer."""

LINE_MAX = 1_024
"""The maximum length in bytes of a request line or response header."""
MAX_IGNORED_LINES = 1_000
"""How many unrecognised lines a link tolerates. Some may be in flight when it becomes a piece link."""
MAX_QUEUED_REQUESTS, MIN_REQUEST_WINDOW = 64, 16
"""How many requests this peer queues per link, and how many every uploader must accept."""
RESPONSE_TIMEOUT, IDLE_TIMEOUT = 30.0, 60.0
"""Seconds until a link is closed: without a byte of an awaited response; and without a request or write progress."""
ACK_INTERVAL, BYTES_PER_ACK = 1.0, 1_024
"""A downloader acknowledges arriving data after this many seconds. An uploader accepts one such line per so many bytes.
"""

READY = encode(Pieces(give=True))
"""The line that a dialling uploader repeats when it is ready. The downloader sends no request before that."""

_encode = msgspec.json.Encoder().encode


class ServedPart(NamedTuple):
    """A file part that this peer can serve: its length, its reader, and the piece that the peer proposes next."""

    size: int
    read: ReadPartFunction
    next: int | None = None
    is_compressible: bool = True
    """False if the compressed length could reveal that several files in the part have text in common."""


FindPartFunction = Callable[[str, int | str], ServedPart | None]
"""Looks up a part by file id and piece number or part name. Returns None if this peer does not have it."""


class Declined(Exception):
    """The uploader has just given this part to another downloader."""


class UploaderBusy(Declined):
    """The uploader is serving other downloaders first."""


class PieceLinkRequest(msgspec.Struct, frozen=True, tag_field="title", tag="#PIECE", omit_defaults=True):
    """Requests a part of a file: a piece by its number, or "list" or "held".

    `patient` is whether the uploader may decline. It is absent if the downloader sends no acknowledgements.
    `queue` is whether the request may have to wait for its turn.
    `zstd` is whether the line is slow enough for compression. It is absent if the response must not be compressed.
    """

    file: str
    part: int | str
    patient: Any = None
    queue: Any = False
    zstd: Any = None


class PieceAck(msgspec.Struct, frozen=True, tag_field="title", tag="#GOT"):
    """Reports that data is arriving, and how many `responses` are complete so far."""

    responses: int


class PieceResponseHeader(msgspec.Struct, frozen=True, tag_field="title", tag="#GIVEN", omit_defaults=True):
    """The line that precedes the bytes of a response.

    `next` and `room` are only hints, so they are untyped: an invalid value is dropped, and the response stays readable.

    Attributes:
        bytes: The number of bytes that follow.
        next: The piece that the uploader proposes.
        room: How many requests may be queued at the uploader; 0 means the minimum that every uploader accepts.
        later: The request is declined, although the uploader has the part.
        busy: The request has not had its turn.
        ack: The uploader wants acknowledgements during this response, and at its end.
        zstd: The `bytes` follow in chunks, which may be compressed.
    """

    bytes: int
    next: Any = None
    room: Any = 0
    later: Any = False
    ack: Any = False
    busy: Any = False
    zstd: Any = False


def read_hint(hint: Any) -> int | None:
    """Return a piece number or a count that a peer has sent as a hint, or None if it is invalid."""
    return hint if type(hint) is int and 0 <= hint < MAX_PIECE_COUNT else None


def encode_line(frame: msgspec.Struct) -> bytes:
    """Return a frame with its line feed."""
    return _encode(frame) + b"\n"


def decode_line[T](decode: Callable[[bytes], T], line: bytes) -> T | None:
    """Return the frame in a line, or None if the line is invalid or has another title."""
    try:
        return decode(line)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def cancel_timers(*timers: IDelayedCall | None) -> None:
    """Cancel those timers that are still pending."""
    for timer in timers:
        if timer is not None and timer.active():
            timer.cancel()


class PieceLink:
    """What both ends of a piece link share: the connection, its lines, and its timeout.

    Args:
        transport: The connection. Backpressure is reported through `on_congested` and `on_drained`.
        meter: Counts the file data.
    """

    def __init__(self, peer: str, transport: Any, clock: IReactorTime, meter: TrafficMeter | None) -> None:
        self.peer = peer
        self.has_ended = False
        self._transport = transport
        self._clock = clock
        self._meter = meter or TrafficMeter(clock)
        self._bulk_write = enable_bulk_mode(transport)
        self._line = b""
        """The incomplete line."""
        self._ignored_lines = 0
        """The number of unrecognised lines received."""
        self._idle_timer: IDelayedCall | None = clock.callLater(IDLE_TIMEOUT, self._on_idle_timeout)

    def on_data(self, data: bytes) -> None:
        """Parse received bytes into lines and response data.

        Each line or chunk is copied only once, and never the rest of the read, which may hold half a million lines.
        """
        offset = 0
        while offset < len(data) and not self.has_ended:
            if taken := self._take_raw_bytes(data, offset):
                offset += taken
                continue
            room = LINE_MAX + 1 - len(self._line)
            end = data.find(b"\n", offset, offset + room)
            self._line += data[offset : offset + room if end < 0 else end]
            if end >= 0:
                offset = end + 1
                line, self._line = self._line, b""
                self._on_line(line)
            elif len(self._line) > LINE_MAX:
                self.end()
            else:
                break

    def on_congested(self) -> None:
        """Handle a full write buffer."""

    def on_drained(self) -> None:
        """Handle a write buffer that has drained."""

    def _take_raw_bytes(self, data: bytes, offset: int) -> int:
        """Consume the bytes at `offset` that are not part of a line, and return their number."""
        return 0

    def _on_line(self, line: bytes) -> None:
        raise NotImplementedError

    def _ignore(self) -> None:
        """Ignore a line that was in flight when the link became a piece link. Close the link if there are too many."""
        self._ignored_lines += 1
        if self._ignored_lines > MAX_IGNORED_LINES:
            self.end()

    def _on_idle_timeout(self) -> None:
        self.end()

    def _reset_timeout(self, seconds: float) -> None:
        if self._idle_timer is not None:
            self._idle_timer.reset(seconds)

    def end(self) -> None:
        """Abort the connection."""
        if not self.has_ended:
            transport = self._transport
            self.on_connection_lost()
            transport.abortConnection()

    def on_connection_lost(self) -> None:
        """Release everything that the link holds."""
        if not self.has_ended:
            self.has_ended = True
            self._transport = None
            cancel_timers(self._idle_timer)
            self._idle_timer = None
            self._clean_up()

    def _clean_up(self) -> None:
        raise NotImplementedError
