"""Checks that an application receives every message once and in order, and records the latency."""

import random
import time
from collections.abc import Sequence

DIGITS = 8
_CLOCK = 20
_NOISE = random.Random(1).randbytes(2**16)


def text(number: int, size: int) -> str:
    """Return a payload of `size` bytes: a sequence number, the current time, and padding."""
    # The padding is not valid base64, which a link would send in fewer bytes.
    return f"{number:0{DIGITS}d}{time.monotonic():{_CLOCK}.9f}".ljust(size, "-")


def binary(number: int, size: int) -> bytes:
    """Return a payload like `text` of up to 64 KiB, but with random bytes as its padding."""
    return text(number, 0).encode() + _NOISE[DIGITS + _CLOCK : size]


def sent_at(payload: str | bytes) -> float:
    """Return when a payload was created, on the system-wide monotonic clock."""
    return float(payload[DIGITS : DIGITS + _CLOCK])


class Ledger:
    """Checks payloads, whose numbers increase by one per publisher for the lifetime of the network."""

    def __init__(self) -> None:
        self._next: dict[str, int] = {}
        self.reset(timed=False)

    def reset(self, timed: bool) -> None:
        """Reset the counters."""
        self.got = self.wrong = 0
        """The number of payloads received, and of batches that were out of sequence."""
        self.last = 0.0
        """The time of the last delivery, on the system-wide monotonic clock."""
        self.delays: dict[str, float] = {}
        """The latency in seconds by publisher and message number, if `timed` is set."""
        self._timed = timed

    def take(self, publisher: str, texts: Sequence[str | bytes]) -> None:
        """Record a batch of payloads from one publisher."""
        numbers = [int(each[:DIGITS]) for each in texts]
        due = self._next.get(publisher, 0)
        end = due + len(texts)
        if numbers != [*range(due, end)]:
            self.wrong += 1
            end = numbers[-1] + 1
        self._next[publisher] = end
        self.got += len(texts)
        self.last = time.monotonic()
        if self._timed:
            for number, each in zip(numbers, texts, strict=True):
                self.delays[f"{publisher} {number}"] = self.last - sent_at(each)
