"""Fuzzes line splitting against a model that sees the whole stream."""

from __future__ import annotations

from tests.fuzz.choices import Choices
from twisted_p2p.net.link import LineSplitter

_REPEAT = 7


def lines_of(stream: bytes, limit: int) -> tuple[list[bytes], bool]:
    """Return the lines before the first oversized one, and whether there is an oversized line."""
    *lines, rest = stream.split(b"\n")
    for number, line in enumerate(lines):
        if len(line.removesuffix(b"\r")) > limit:
            return lines[:number], True
    return lines, len(rest.removesuffix(b"\r")) > limit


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
