"""Warns if a consumer without a position comes too late for messages that the peer had missed while it was off."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from twisted.logger import Logger

from twisted_p2p.nodes.argument_checks import TopicFilter, matches_topic
from twisted_p2p.nodes.codec.messages import Message

MAX_MESSAGES = 10_000
"""How many of a run's first messages are examined. Missed messages arrive first."""

_log = Logger()


class MissedTopics:
    """The topics of the messages that were sent before this run, and that no subscription has taken.

    Args:
        date: the Unix time at the start of the run.
    """

    def __init__(self, date: float) -> None:
        self._date, self._left = date, MAX_MESSAGES
        self._topics: set[str] = set()

    @property
    def is_recording(self) -> bool:
        """Whether `add` still has an effect."""
        return self._left > 0

    def add(self, messages: list[Message], is_taken: Callable[[str], object]) -> None:
        """Record messages that have arrived. Call this in the reactor thread."""
        self._left -= len(messages)
        topics = {message.topic for message in messages if message.time < self._date}
        self._topics.update([topic for topic in topics if not is_taken(topic)])

    def take(self, wanted: TopicFilter) -> list[str]:
        """Forget and return the topics that a filter selects."""
        found = [topic for topic in self._topics.copy() if wanted is None or matches_topic(wanted, topic)]
        self._topics.difference_update(found)
        return found

    def warn(self, name: str, wanted: TopicFilter, others: Iterable[TopicFilter]) -> None:
        """Warn if a new consumer matches missed messages that none of the `others` has received."""
        if found := self.take(wanted):
            for other in others:
                found = [topic for topic in found if other is not None and not matches_topic(other, topic)]
        if found:
            _log.warn(
                "{name} gets only new messages, but this peer has received messages on the topic {topic!r} that it had "
                "missed. To get those, pass resume=True, or subscribe before join_network(). Pass resume=False if you "
                "do not want them.",
                name=name,
                topic=min(found),
            )
