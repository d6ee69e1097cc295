"""Fuzzes the decompression of file data and of messages."""

import zlib
from base64 import b64encode

from tests.fuzz.choices import Choices
from twisted_p2p.core import wire
from twisted_p2p.core.files.compression import CHUNK_SIZE, HAS_ZSTD, ChunkDecoder, compress, with_length


def read_chunks(stream: bytes, size: int, cut: int) -> bytes | None:
    """Return the content of a response that arrives `cut` bytes at a time, or None if it is invalid or incomplete."""
    reader, offset, missing = ChunkDecoder(bytearray(), size), 0, size
    while missing and offset < len(stream):
        assert 0 < reader.wanted <= CHUNK_SIZE, "more than a chunk is buffered"
        data = stream[offset : offset + min(cut, reader.wanted)]
        try:
            before, missing = missing, reader.feed(data)
        except ValueError:
            return None
        assert 0 <= missing <= before, "the progress has gone backwards, or beyond the end"
        offset += len(data)
    assert bool(missing) == (len(reader.content) != size)
    return None if missing else bytes(reader.content)


def fuzz_zstd(data: bytes) -> None:
    """Check that intact chunks yield their content, and that others yield the announced size or an error."""
    if not HAS_ZSTD:
        return
    choices = Choices(data)
    cut, size_error = 1 + choices.byte(), choices.pick((0, 0, 0, 1, -1))
    content = (b"ab" + choices.take(choices.byte())) * choices.pick((1, 9, 2_000))
    intact = b"".join(with_length(compress(content[at : at + CHUNK_SIZE])) for at in range(0, len(content), CHUNK_SIZE))
    assert read_chunks(intact, len(content), cut) == content
    stream, size = bytearray(intact), len(content) + size_error
    while choices.left:
        stream[choices.below(len(stream))] = choices.byte()
    assert read_chunks(bytes(stream), size, cut) == read_chunks(bytes(stream), size, len(stream))


def fuzz_deflated(data: bytes) -> None:
    """Check that our own frames yield their lines, and that any other is rejected or within the limits."""
    choices, allowed = Choices(data), (wire.BUNDLE_PREFIX, *wire.DIRECT_PREFIXES)
    prefix = choices.pick((*allowed, wire.DEFLATED_PREFIX, b""))
    count, repeats, padding = choices.pick((1, 9, 256, 257)), choices.pick((20, 1, 300)), choices.pick((9, 16, 17, 1))
    lines = [prefix + (b"ab" + choices.take(choices.below(32)).replace(b"\n", b"")) * repeats] * count
    if prefix in allowed and count <= 256 and (ours := wire.deflate(lines)):
        assert wire.inflate(ours) == lines
    text = b"\n".join(lines)
    packed = zlib.compress(text, 1).ljust(len(text) // padding + 1, b"\0")
    body = bytearray(b64encode(packed) + b'"}')
    while choices.left:
        body[choices.below(min(len(body), 65_535))] = choices.byte()
    try:
        restored = wire.inflate(wire.DEFLATED_PREFIX + body)
    except wire.BadFrame:
        return
    size = len(body) * 3 // 4
    assert len(body) < len(b"\n".join(restored)) <= 16 * size
    assert len(restored) <= min(256, size // 64)
    assert all(line.startswith(allowed) for line in restored)
