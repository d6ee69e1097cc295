"""Finds the consumers of a topic."""

from collections.abc import Hashable

from twisted_p2p.nodes.topic_patterns import PatternIndex, TopicPatterns
from twisted_p2p.nodes.user_text import normalise_name


class TopicRoutes[V: Hashable]:
    """An index of consumers by their patterns and literal topics. Only the reactor thread uses it."""

    def __init__(self) -> None:
        self._patterns = PatternIndex[V]()
        self._topics: dict[str, set[V]] = {}

    def add(self, wanted: TopicPatterns, consumer: V) -> None:
        """Add a consumer."""
        for pattern in wanted.patterns:
            self._patterns.add(pattern, consumer)
        for topic in wanted.topics:
            self._topics.setdefault(topic, set()).add(consumer)

    def remove(self, wanted: TopicPatterns, consumer: V) -> None:
        """Remove a consumer that was added with the same filter."""
        for pattern in wanted.patterns:
            self._patterns.remove(pattern, consumer)
        for topic in wanted.topics:
            self._topics[topic].discard(consumer)
            if not self._topics[topic]:
                del self._topics[topic]

    def match(self, topic: str) -> set[V]:
        """Return the consumers that want a topic."""
        found = self._patterns.match(topic)
        return found.union(self._topics.get(normalise_name(topic), ())) if self._topics else found
