"""Fuzzes line splitting against a model that sees the whole stream."""

from __future__ import annotations

from tests.fuzz.choices import Choices
from twisted_p2p.core.wire import INSERTION_MARK, SMALL_LINE_BYTES
from twisted_p2p.net.link import LineSplitter

_REPEAT, _MARK = 7, INSERTION_MARK[:1]


def lines_of(stream: bytes, limit: int) -> tuple[list[bytes], bool]:
    """Return the lines before the first oversized one, and whether there is an oversized line."""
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
            inserted = inserted or b""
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
