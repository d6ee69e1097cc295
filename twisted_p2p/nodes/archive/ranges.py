"""Ranges of bundles in streams: what somebody has of them, and what is missing."""

from __future__ import annotations

import math
from bisect import bisect
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

HELD_RANGES = 1_000
"""Ranges in which an archive says at once what it has, at most."""
HELD_BUNDLES = 20_000
"""Bundles that it looks at for that, at most, so that it takes some milliseconds."""

Place = tuple[str, int, int]
"""Origin, epoch and seq of a bundle."""


class Range(NamedTuple):
    """The bundles `first` to `last` of one stream.

    Lists of ranges are in the order of their places, and no bundle is in two ranges of a list.
    """

    origin: str
    epoch: int
    first: int
    last: int

    @property
    def size(self) -> int:
        """How many bundles these are."""
        return self.last - self.first + 1


def without(ranges: Iterable[Range], places: Iterable[Place]) -> Iterator[Range]:
    """What is left of some ranges without some of their bundles. Both are in order."""
    taken = deque(places)
    for each in ranges:
        first = each.first
        while taken and taken[0] <= (each.origin, each.epoch, each.last):
            seq = taken.popleft()[2]
            if seq > first:
                yield each._replace(first=first, last=seq - 1)
            first = seq + 1
        if first <= each.last:
            yield each._replace(first=first)


def are_within(places: Sequence[Place], ranges: Sequence[Range]) -> bool:
    """Whether these places are in order, without a repetition, and each of them is in one of the ranges."""
    for place in places:
        number = bisect(ranges, (*place, math.inf)) - 1
        if number < 0 or not ranges[number][:3] <= place <= (*ranges[number][:2], ranges[number].last):
            return False
    return all(one < other for one, other in pairwise(places))


def split(ranges: Sequence[Range], count: int) -> tuple[list[Range], list[Range]]:
    """Split ranges into their first `count` bundles and the rest. `count` is at least 1."""
    for number, each in enumerate(ranges):
        if each.size >= count:
            head, tail = each._replace(last=each.first + count - 1), each._replace(first=each.first + count)
            return [*ranges[:number], head], [*([tail] if tail.size else []), *ranges[number + 1 :]]
        count -= each.size
    return list(ranges), []


def subtract(whole: Range, parts: Iterable[tuple[int, int]]) -> Iterator[Range]:
    """Yield what is left of a range without some parts of it, each given by its first and last seq, in order."""
    first = whole.first
    for begin, end in parts:
        if begin > first:
            yield whole._replace(first=first, last=begin - 1)
        first = max(first, end + 1)
    if first <= whole.last:
        yield whole._replace(first=first)
