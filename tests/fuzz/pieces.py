"""Fuzzes both ends of a piece link."""

from typing import Any, SupportsIndex

from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from tests.fuzz.choices import Choices
from twisted_p2p.net.files.download_link import DownloadLink
from twisted_p2p.net.files.piece_protocol import LINE_MAX, MAX_IGNORED_LINES, MAX_QUEUED_REQUESTS, READY, ServedPart
from twisted_p2p.net.files.upload_link import UploadLink

FILE = "f" * 64
SIZES = (0, 1, 5, 300, 2_000)
"""The size in bytes of each part of the file."""
FLOOD_REPEATS = 400
"""The number of repetitions of a flooded line."""
UNEXPECTED_LINES = (
    b"",
    b'{"title":"#PING","n":1}',
    b'{"title":"#PIECE"}',
    b'{"title":"#GIVEN","bytes":-1}',
    b"\xff",
    b"x" * LINE_MAX,
    b"x" * (LINE_MAX + 1),
)
"""Lines that neither end expects."""


class CountingBytes(bytes):
    """The data of one read. Counts the bytes that are sliced out of it, to detect quadratic work."""

    copied = 0

    def __getitem__(self, key: SupportsIndex | slice) -> Any:
        found = super().__getitem__(key)
        if not isinstance(found, bytes) or len(found) == len(self):
            return found
        CountingBytes.copied += len(found)
        return CountingBytes(found)


class Transport:
    """A fake transport that accepts and records all writes."""

    def __init__(self) -> None:
        self.written, self.is_aborted = b"", False

    def write(self, data: bytes) -> None:
        assert not self.is_aborted, "data was written to a closed link"
        self.written += data

    def abortConnection(self) -> None:
        self.is_aborted = True


def part_of(number: int) -> bytes:
    """Return a part of the file, which contains newlines."""
    return (b"%d\n{" % number * SIZES[number])[: SIZES[number]]


def find(file: str, part: int | str) -> ServedPart | None:
    """Look up a part for the uploading end."""
    if file != FILE or not isinstance(part, int) or not 0 <= part < len(SIZES):
        return None
    return ServedPart(SIZES[part], lambda begin, most: succeed(part_of(part)[begin : begin + most]))


def remote_stream(choices: Choices, uploads: bool) -> bytes:
    """Generate the remote end's byte stream, which is mostly valid."""
    stream = bytearray()
    while choices.left:
        kind, number = choices.below(8), choices.below(len(SIZES))
        if kind == 0:
            stream += choices.take(choices.byte())
        elif kind < 4:
            stream += (choices.pick(UNEXPECTED_LINES) + b"\n") * (FLOOD_REPEATS if choices.chance(4) else 1)
        elif uploads:
            stream += b'{"title":"#PIECE","file":"%b","part":%d}\n' % (FILE.encode(), number)
        else:
            stream += b'{"title":"#GIVEN","bytes":%d}\n' % SIZES[number] + part_of(number)
    return bytes(stream)


def play(stream: bytes, cut: int, wanted: list[int] | None, waits: bool) -> tuple[bool, bytes]:
    """Feed `stream` to one end of a link, `cut` bytes at a time.

    Args:
        wanted: The sizes of the parts that the local end requests, or None if it uploads.

    Returns:
        Whether the link has ended, and its output: the bytes written, or the parts received.
    """
    transport, got = Transport(), bytearray()
    ends = "a" * 64, transport, Clock()
    link = UploadLink(*ends, find) if wanted is None else DownloadLink(*ends, waits)
    for number, size in enumerate(wanted or []):
        link.get(FILE, number, size).addCallbacks(got.extend, lambda _: None)
    CountingBytes.copied = 0
    for begin in range(0, len(stream), cut):
        link.on_data(CountingBytes(stream[begin : begin + cut]))
        assert len(link._line) <= LINE_MAX + 1, "more than one line is buffered"
        assert wanted is not None or len(link._incoming_requests) <= MAX_QUEUED_REQUESTS, "too many requests are queued"
        assert link._ignored_lines <= MAX_IGNORED_LINES or link.has_ended, "the link tolerates unlimited unknown lines"
    assert CountingBytes.copied <= len(stream), f"{CountingBytes.copied} bytes were copied for {len(stream)} received"
    assert transport.is_aborted == link.has_ended
    return link.has_ended, transport.written if wanted is None else bytes(got)


def fuzz_pieces(data: bytes) -> None:
    """Check that the result does not depend on read boundaries, and that the work is linear."""
    choices = Choices(data)
    uploads, waits, cut = choices.chance(2), choices.chance(4), 1 + choices.below(4_000)
    wanted = None if uploads else [choices.pick(SIZES) for _ in range(choices.below(13))]
    stream = (READY + b"\n") * (waits and not uploads) + remote_stream(choices, uploads)
    has_ended, whole = play(stream, max(1, len(stream)), wanted, waits and not uploads)
    ended_too, pieced = play(stream, cut, wanted, waits and not uploads)
    # Too many requests close a link only if they arrive together, or are not being served.
    if has_ended or ended_too:
        assert whole.startswith(pieced) or pieced.startswith(whole)
    else:
        assert whole == pieced
