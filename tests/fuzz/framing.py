"""Fuzzes line splitting against a model that sees the whole stream."""

import base64

from tests.fuzz.choices import Choices
from twisted_p2p.core.wire import INSERTION_MARK, SMALL_LINE_BYTES
from twisted_p2p.net.files.raw_chunks import MIN_TEXT, RAW_MARK, ChunkReader, pack
from twisted_p2p.net.link import LineSplitter

_REPEAT, _MARK = 7, INSERTION_MARK[:1]


def lines_of(stream: bytes, limit: int) -> tuple[list[bytes], bool]:
    """Return the lines before the first oversized line or nested mark, and whether there is one."""
    lines, outer, inserted = [], b"", None
    *pieces, rest = stream.split(b"\n")
    for piece, is_ended in [*((piece, True) for piece in pieces), (rest, False)]:
        has_mark, piece = piece.endswith(_MARK), piece.removesuffix(_MARK)
        if inserted is None:
            outer += piece
        else:
            inserted += piece
        if len(outer.removesuffix(b"\r")) > limit or len(inserted or b"") > SMALL_LINE_BYTES:
            return lines, True
        if has_mark:
            if is_ended and inserted is not None:
                return lines, True
            inserted = b""
        elif is_ended:
            lines.append(outer if inserted is None else inserted)
            outer, inserted = b"" if inserted is None else outer, None
    return lines, False


def fuzz_framing(data: bytes) -> None:
    """Check that the lines do not depend on how the stream is split into reads."""
    choices = Choices(data)
    limit = choices.byte()
    splitter = LineSplitter(limit)
    stream, lines = bytearray(), list[bytes]()
    while choices.left:
        size = choices.byte()
        read = choices.take(size >> 3) * (1 if size & _REPEAT else _REPEAT)
        stream += read
        lines += splitter.feed(read)
        assert splitter.buffered <= limit + 1, "more than one line is buffered"
    assert (lines, splitter.overflowed) == lines_of(bytes(stream), limit)


def text_of(stream: bytes) -> tuple[bytes, bool]:
    """Return the complete text of a stream with raw chunks, and whether a chunk is too short."""
    text = b""
    while RAW_MARK in stream:
        before, _, rest = stream.partition(RAW_MARK)
        text, groups = text + before, int.from_bytes(rest[:4], "big")
        if len(rest) < 4 or 4 * groups < MIN_TEXT:
            return text, len(rest) >= 4
        data, stream = rest[4 : 4 + 3 * groups], rest[4 + 3 * groups :]
        text += base64.b64encode(data[: len(data) // 3 * 3])
    return text + stream.removesuffix(RAW_MARK[:1]), False


def fuzz_chunks(data: bytes) -> None:
    """Check that the text of raw chunks does not depend on the reads, and that packing it again loses nothing."""
    choices, reader = Choices(data), ChunkReader()
    stream, text = b"", b""
    while choices.left:
        kind = choices.byte()
        if kind % 4 == 0:
            part = RAW_MARK + (MIN_TEXT // 4 - 1 + kind // 4).to_bytes(4, "big")
        else:
            part = choices.take(kind >> 5) * (1, 2, MIN_TEXT // 4)[kind % 4 - 1]
        cut = choices.byte() % (len(part) + 1)
        stream += part
        text += reader.feed(part[:cut]) + reader.feed(part[cut:])
    assert (text, reader.is_broken) == text_of(stream)
    text = text.replace(RAW_MARK, b"}\n") + b"}\n"
    assert text_of(pack(text)) == (text, False)
