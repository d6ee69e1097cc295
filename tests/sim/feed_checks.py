"""Checks the width of a gap beside full logs. `twisted_p2p.sim.feeds` has the check that peers become live."""

from collections.abc import Sequence
from typing import Any

EXPIRING_TIME = 2.0
"""The most seconds of a feed that a gap may cover although they are still held, and about to expire."""


def count_held(gap: Any, logs: Sequence[Any]) -> int:
    """Return how many bundles of a gap are in at least one of the logs."""
    stream = gap.origin, gap.epoch
    return sum(any(log.floor(stream, seq) == seq for log in logs) for seq in range(gap.first, gap.last + 1))


def is_needless(held: int, rate: float) -> bool:
    """Return whether a gap covers more held bundles than the docstring of `twisted_p2p.sim.feeds` admits."""
    return held > 2 + EXPIRING_TIME * rate
