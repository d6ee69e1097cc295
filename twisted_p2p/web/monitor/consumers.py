"""The state of a peer's consumers, for its status, its warnings and its metrics."""

from collections.abc import Iterator, Sequence
from typing import Any

import attrs

from twisted_p2p.nodes.pubsub.consumer_status import STALL_ADVICE, UNOPENED_ADVICE, ConsumerInfo, describe_stall

MAX_LISTED = 100
MAX_LISTED_TOPICS = 20
MAX_LABELS = 20
"""How many names have metrics of their own. A program may generate names, and each one costs several time series."""


def list_consumers(consumers: Sequence[ConsumerInfo]) -> list[dict[str, Any]]:
    """Return the `consumers` of `GET /api/status`, beginning with those that need attention."""
    ordered = sorted(consumers, key=lambda each: (not each.stalled, not each.waiting, not each.skipped, not each.name))
    return [attrs.asdict(each) | {"topics": [*each.topics[:MAX_LISTED_TOPICS]]} for each in ordered[:MAX_LISTED]]


def warn_of_consumers(consumers: Sequence[ConsumerInfo]) -> Iterator[tuple[str, str, str]]:
    """Yield one warning for the open consumers that are stalled, and one for the named ones that are not open."""
    for code, is_open, advice in (
        ("consumer-stalled", True, STALL_ADVICE),
        ("consumer-unopened", False, UNOPENED_ADVICE),
    ):
        if found := [each for each in consumers if each.stalled and each.open == is_open]:
            others = f" Other consumers with this problem: {len(found) - 1}." if found[1:] else ""
            yield code, describe_stall(found[0]) + others, advice


def group_by_label(consumers: Sequence[ConsumerInfo]) -> dict[str, list[ConsumerInfo]]:
    """Group the consumers for the metrics, which need no token and so show no topic. "" stands for all the others."""
    names = sorted(filter(None, (each.name for each in consumers)))[:MAX_LABELS]
    groups: dict[str, list[ConsumerInfo]] = {name: [] for name in ("", *names)}
    for each in consumers:
        groups.get(each.name or "", groups[""]).append(each)
    return groups
