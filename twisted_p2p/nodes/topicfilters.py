"""Topic filters, which select the messages of a subscription or the requests of a handler."""

from __future__ import annotations

from collections.abc import Collection

from twisted_p2p.nodes.usertext import is_same_name, normalise_name

Topics = str | Collection[str] | None
"""A filter as the application gives it: one topic, several topics, or None for all topics."""
TopicFilter = str | frozenset[str] | None
"""A validated filter. The members of a set are normalised."""


def matches_topic(wanted: str | frozenset[str], topic: str) -> bool:
    """Return whether a filter selects a topic."""
    return is_same_name(wanted, topic) if isinstance(wanted, str) else normalise_name(topic) in wanted
