"""Sends long base64 text on a link as the bytes that it encodes, which takes a quarter less.

Four base64 characters without padding and three bytes determine each other. The conversion is therefore exact for any
part of the byte stream, and needs no knowledge of frames: signatures and logs see only the restored text.
"""

import binascii
import struct

import pybase64

RAW_MARK = b"\x1d\n"
"""Precedes a chunk: the number of its groups of three bytes, and then these groups. No valid line ends with 0x1D."""
MIN_TEXT = 4_096
"""The fewest characters that a chunk stands for. A receiver spends a few microseconds on each chunk."""
_HEADER = struct.Struct("!2sI")
_MARK_START = RAW_MARK[:1]


def pack(text: bytes) -> bytes:
    """Return a part of the byte stream, with chunks in place of its long runs of base64 between quotes."""
    view, parts, done, probe = memoryview(text), list[bytes | memoryview](), 0, MIN_TEXT - 1
    while probe < len(text):
        begin, end = text.rfind(b'"', 0, probe) + 1, text.find(b'"', probe)
        end = len(text) if end < 0 else end
        probe = end + MIN_TEXT
        begin += text.startswith(b"\\", begin)  # Bytes in a request or response begin with an escape.
        if end - begin < MIN_TEXT + 2:
            continue
        groups = (end - begin - text.count(b"=", end - 2, end)) // 4
        try:
            data = pybase64.b64decode(view[begin : begin + 4 * groups], validate=True)
        except binascii.Error:
            continue
        if len(data) == 3 * groups:  # Otherwise the text has padding.
            parts += view[done:begin], _HEADER.pack(RAW_MARK, groups), data
            done = begin + 4 * groups
    return b"".join([*parts, view[done:]]) if parts else text


class ChunkReader:
    """Restores the text of a byte stream as it arrives. It holds back at most five bytes, so the line limits apply."""

    def __init__(self) -> None:
        self.is_broken = False
        """Whether a chunk was too short. Nothing is returned after that."""
        self._due = 0
        """The bytes of the current chunk that have yet to be converted."""
        self._held = b""
        """An incomplete header or group."""

    def feed(self, data: bytes) -> bytes:
        """Return the text that `data` completes."""
        if not (self._due or self._held or self.is_broken or _MARK_START in data):
            return data
        data = self._held + data
        view, parts, at = memoryview(data), list[bytes | memoryview](), 0
        while not self.is_broken:
            if self._due:
                size = min(self._due, (len(data) - at) // 3 * 3)
                parts.append(pybase64.b64encode(view[at : at + size]))
                at, self._due = at + size, self._due - size
                if self._due:
                    break
            mark = data.find(RAW_MARK, at)
            end = mark if mark >= 0 else max(at, len(data) - data.endswith(_MARK_START))
            parts.append(view[at:end])
            at = end
            if len(data) - at < _HEADER.size:
                break
            groups = _HEADER.unpack_from(data, at)[1]
            at, self._due, self.is_broken = at + _HEADER.size, 3 * groups, 4 * groups < MIN_TEXT
        self._held = b"" if self.is_broken else data[at:]
        return b"".join(parts)
