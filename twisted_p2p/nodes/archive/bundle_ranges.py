"""Set operations on ranges of bundles within streams."""

import math
from bisect import bisect
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

MAX_INVENTORY_RANGES = 1_000
"""The maximum number of ranges in one inventory response."""
MAX_INVENTORY_BUNDLES = 20_000
"""The maximum number of bundles that one inventory query scans, so that it takes only milliseconds."""

BundlePosition = tuple[str, int, int]
"""Origin, epoch and seq of a bundle."""


class BundleRange(NamedTuple):
    """The bundles `first` to `last` of one stream, inclusive.

    Lists of ranges are sorted by position, and their ranges do not overlap.
    """

    origin: str
    epoch: int
    first: int
    last: int

    @property
    def size(self) -> int:
        """The number of bundles in the range."""
        return self.last - self.first + 1


def without(ranges: Iterable[BundleRange], positions: Iterable[BundlePosition]) -> Iterator[BundleRange]:
    """Yield `ranges` without the bundles at `positions`. Both arguments must be sorted."""
    taken = deque(positions)
    for each in ranges:
        first = each.first
        while taken and taken[0] <= (each.origin, each.epoch, each.last):
            seq = taken.popleft()[2]
            if seq > first:
                yield each._replace(first=first, last=seq - 1)
            first = seq + 1
        if first <= each.last:
            yield each._replace(first=first)


def are_within(positions: Sequence[BundlePosition], ranges: Sequence[BundleRange]) -> bool:
    """Return whether `positions` are strictly ascending and all lie within `ranges`."""
    for position in positions:
        number = bisect(ranges, (*position, math.inf)) - 1
        if number < 0 or not ranges[number][:3] <= position <= (*ranges[number][:2], ranges[number].last):
            return False
    return all(one < other for one, other in pairwise(positions))


def split(ranges: Sequence[BundleRange], count: int) -> tuple[list[BundleRange], list[BundleRange]]:
    """Split ranges into their first `count` bundles and the rest. `count` is at least 1."""
    for number, each in enumerate(ranges):
        if each.size >= count:
            head, tail = each._replace(last=each.first + count - 1), each._replace(first=each.first + count)
            return [*ranges[:number], head], [*([tail] if tail.size else []), *ranges[number + 1 :]]
        count -= each.size
    return list(ranges), []


def subtract(whole: BundleRange, parts: Iterable[tuple[int, int]]) -> Iterator[BundleRange]:
    """Yield what is left of a range without some parts of it, each given by its first and last seq, in order."""
    first = whole.first
    for begin, end in parts:
        if begin > first:
            yield whole._replace(first=first, last=begin - 1)
        first = max(first, end + 1)
    if first <= whole.last:
        yield whole._replace(first=first)
