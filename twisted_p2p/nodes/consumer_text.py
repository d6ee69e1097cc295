"""Describes a consumer in one line, for `p2p status`, `p2p doctor` and the warnings."""

from collections.abc import Mapping
from typing import Any

from twisted_p2p.nodes.user_text import names_text, span_text

CONSUMERS_SHOWN = 10


def consumer_text(consumer: Mapping[str, Any]) -> str:
    """Describe a consumer, given the fields of its `ConsumerInfo`."""
    label = consumer["name"] or f"{names_text(map(repr, consumer['topics']))} in {consumer['function']}"
    waiting, seconds = consumer["waiting"], consumer["running_for"]
    parts = [] if consumer["open"] else ["not open"]
    if waiting:
        parts.append(f"{'at least ' * consumer['more_in_log']}{waiting:,} waiting")
    elif consumer["more_in_log"]:
        parts.append("behind in the log")
    parts += [] if seconds is None else [f"running for {span_text(seconds)}"]
    parts += (f"{consumer[field]:,} {field}" for field in ("unacknowledged", "skipped") if consumer[field])
    return f"{label}: {', '.join(parts) or 'idle'}"
