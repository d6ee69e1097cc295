"""Derives decisions from bytes, so that mutating the bytes mutates a structured input."""

from collections.abc import Sequence


class Choices:
    """Reads decisions from a byte string. Once it is exhausted, every decision is 0."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    @property
    def left(self) -> int:
        """The number of unread bytes."""
        return max(0, len(self._data) - self._at)

    def byte(self) -> int:
        """Return the next byte."""
        at, self._at = self._at, self._at + 1
        return self._data[at] if at < len(self._data) else 0

    def below(self, count: int) -> int:
        """Return a number from 0 to `count` - 1, which must be below 65536."""
        value = self.byte()
        if count > 256:
            value = value << 8 | self.byte()
        return value % count

    def pick[T](self, options: Sequence[T]) -> T:
        """Return one of `options`."""
        return options[self.below(len(options))]

    def chance(self, parts: int) -> bool:
        """Return True with a probability of 1 in `parts`, and always False once the input is exhausted."""
        return self.byte() % parts == parts - 1

    def take(self, count: int) -> bytes:
        """Return the next `count` bytes, or fewer at the end of the input."""
        at, self._at = self._at, self._at + count
        return self._data[at : at + count]

    def rest(self) -> bytes:
        """Return all remaining bytes."""
        return self.take(self.left)
