"""Topic filters and patterns, which select the messages of a subscription or the requests of a handler."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from twisted_p2p.nodes.usertext import is_same_name, normalise_name

_NOT_INTERNAL = r"(?!p2p\.dictionary\.)"
"""Keeps a leading wildcard from matching dictionary updates, which a reader without a filter does not get either."""


class TopicPatterns(frozenset[str]):
    """A topic filter with wildcards: `topic in patterns` tests for a match, and iteration yields the patterns.

    The rules are those of NATS (https://docs.nats.io/nats-concepts/subjects). Dots separate the tokens of a topic. `*`
    matches one token, and a final `>` matches one or more tokens.

    There are three deviations. A pattern may contain spaces, as a topic may. `>` alone also matches messages without a
    topic, which NATS does not have. A wildcard inside a token is an error, whereas NATS takes it literally, so that
    "cam*" would silently match nothing.

    Args:
        patterns: a topic that matches any one of them is selected.
        topics: further topics to select, which are taken literally.

    Raises:
        ValueError: a pattern is invalid.
    """

    def __new__(cls, patterns: Collection[str], topics: Iterable[str] = ()) -> TopicPatterns:
        """Create the set of the patterns."""
        return super().__new__(cls, patterns)

    def __init__(self, patterns: Collection[str], topics: Iterable[str] = ()) -> None:
        choices = [*map(_translate, patterns), *(re.escape(normalise_name(topic)) for topic in topics)]
        self._match = re.compile("|".join(choices), re.DOTALL).fullmatch

    def __contains__(self, topic: object) -> bool:
        return isinstance(topic, str) and self._match(normalise_name(topic)) is not None


def _translate(pattern: str) -> str:
    """Return the regular expression for a pattern. Raises ValueError."""
    if pattern in ("", ">"):
        return pattern and _NOT_INTERNAL + ".*"
    tokens = normalise_name(pattern).split(".")
    if "" in tokens:
        raise ValueError(
            f"The pattern {pattern!r} has an empty token. Use single dots between tokens, as in 'cam.*' or 'cam.>'."
        )
    if any(len(token) > 1 and ("*" in token or ">" in token) for token in tokens):
        raise ValueError(
            f"The pattern {pattern!r} has a wildcard inside a token. A wildcard stands for whole tokens between dots, "
            "as in 'cam.*' or 'cam.>'."
        )
    if ">" in tokens[:-1]:
        raise ValueError(f"The pattern {pattern!r} continues after '>'. Use '*' for a token that is not the last.")
    wildcards = {"*": "[^.]+", ">": ".+"}
    expression = r"\.".join(wildcards.get(token) or re.escape(token) for token in tokens)
    return _NOT_INTERNAL + expression if tokens[0] in wildcards else expression


Topics = str | Collection[str] | TopicPatterns | None
"""A filter as the application gives it: one topic, several topics, or None for all topics."""
TopicFilter = str | frozenset[str] | None
"""A validated filter. The members of a set are normalised, unless it is a `TopicPatterns`."""


def matches_topic(wanted: str | frozenset[str], topic: str) -> bool:
    """Return whether a filter selects a topic."""
    return is_same_name(wanted, topic) if isinstance(wanted, str) else normalise_name(topic) in wanted
