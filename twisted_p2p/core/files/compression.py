"""Compresses file data with Zstandard, in independent chunks, and decides whether a line is too fast for that.

A chunk that is shorter than its content is one Zstandard frame (RFC 8878). Any other chunk is the content itself.
"""

import attrs

from twisted_p2p.core.files.pipeline import RECORD_BYTES

try:
    from compression import zstd
except ImportError:  # Python can be built without it.
    HAS_ZSTD = False
else:
    HAS_ZSTD = True

CHUNK_SIZE = 2**18
"""The bytes of content in each chunk of a response but the last. Files are also read in chunks of this size."""
MIN_COMPRESSED_SIZE = 512
"""A smaller part would save about as many bytes as the additional fields cost."""
_PREFIX_SIZE = 4
_LEVEL = 3
"""The default of Zstandard. Level 6 saves up to 12 % more, for three times the CPU time."""
_MAX_WINDOW_LOG = 18
FAST_RATE = 20e6
"""Bytes per second above which a slow processor could not compress as fast as the line sends."""
SAMPLE_BYTES = 2**22
"""A line must sustain `FAST_RATE` for this many bytes, because a traffic shaper allows bursts."""


def compress(content: bytes) -> bytes:
    """Return the chunk for up to `CHUNK_SIZE` bytes. Takes about a millisecond, without the GIL."""
    frame: bytes = zstd.compress(content, _LEVEL)
    return min(content, frame, key=len)


def decompress(chunk: bytes | bytearray, size: int) -> bytes:
    """Decompress an untrusted frame to exactly `size` bytes, in bounded memory. Raises ValueError."""
    reader = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: _MAX_WINDOW_LOG})
    try:
        content: bytes = reader.decompress(chunk, size + 1)
    except zstd.ZstdError as error:
        raise ValueError(error) from None
    if len(content) != size or not reader.eof or reader.unused_data:
        raise ValueError("the compressed data has the wrong length")
    return content


def with_length(chunk: bytes) -> bytes:
    """Return a chunk as it travels on a piece link."""
    return len(chunk).to_bytes(_PREFIX_SIZE, "big") + chunk


@attrs.define(eq=False, repr=False)
class ChunkDecoder:
    """Reads the chunks of one response on a piece link, and appends their `size` bytes of content to `content`.

    Attributes:
        length: The length of the current chunk, or 0 while its prefix is incomplete.
        ratio: The bytes of the latest chunk per byte of its content.
    """

    content: bytearray
    size: int
    length: int = 0
    ratio: float = 1.0
    _buffer: bytearray = attrs.field(factory=bytearray)

    @property
    def wanted(self) -> int:
        """The bytes that complete the current prefix or chunk."""
        return (self.length or _PREFIX_SIZE) - len(self._buffer)

    def feed(self, data: bytes) -> int:
        """Take up to `wanted` bytes. Return how much content is missing, pro rata within a chunk. Raises ValueError."""
        self._buffer += data
        size = min(CHUNK_SIZE, self.size - len(self.content))
        if not self.wanted:
            if self.length:
                self.content += self._buffer if self.length == size else decompress(self._buffer, size)
                self.length = 0
            else:
                self.length = int.from_bytes(self._buffer, "big")
                if not 0 < self.length <= size:
                    raise ValueError("the chunk has an invalid length")
                self.ratio = self.length / size
            self._buffer.clear()
        partial = size * len(self._buffer) // self.length if self.length else 0
        return self.size - len(self.content) - partial


@attrs.define(eq=False, repr=False)
class LineGauge:
    """Judges whether the line from one holder is faster than `FAST_RATE`.

    Only the time within a chunk counts. Otherwise a slow compressor would look like a slow line, and stay in use.
    """

    is_fast: bool = False
    _bytes: int = 0
    _seconds: float = 0.0

    def on_chunk(self, length: int, seconds: float) -> None:
        """Record the seconds between the first and the last byte of a chunk, or of an uncompressed response."""
        if length > RECORD_BYTES:  # The bytes of the first record arrive together.
            self._bytes += length - RECORD_BYTES
            self._seconds += seconds
        if max(self._bytes, FAST_RATE * self._seconds) >= SAMPLE_BYTES:
            self.is_fast = self._bytes > FAST_RATE * self._seconds
            self._bytes, self._seconds = 0, 0.0
