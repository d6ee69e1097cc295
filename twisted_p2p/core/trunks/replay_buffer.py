"""The data that a tunnel connection has sent, and may have to send again on another trunk."""

from collections import deque

_SMALL_CHUNK = 2**10
"""Writes are joined up to this size, so that keystrokes do not cost an object each."""


class ReplayBuffer:
    """A queue of bytes. It refers to large writes instead of copying them, because few are ever needed again."""

    def __init__(self) -> None:
        self._chunks = deque[bytes]()
        self._offset = self.size = 0

    def append(self, data: bytes) -> None:
        """Add bytes at the end."""
        self.size += len(data)
        if self._chunks and len(self._chunks[-1]) + len(data) <= _SMALL_CHUNK:
            self._chunks[-1] += data
        else:
            self._chunks.append(data)

    def discard(self, size: int) -> int:
        """Remove up to `size` bytes from the start, and return their number."""
        size = min(size, self.size)
        self.size -= size
        self._offset += size
        while self._chunks and self._offset >= len(self._chunks[0]):
            self._offset -= len(self._chunks.popleft())
        return size

    def take_last(self, size: int) -> bytes:
        """Remove and return the last `size` bytes, which must exist."""
        self.size -= size
        parts = []
        while size:
            chunk = self._chunks.pop()
            if len(chunk) > size:
                self._chunks.append(chunk[:-size])
            parts.append(chunk[-size:])
            size -= len(parts[-1])
        return b"".join(reversed(parts))
