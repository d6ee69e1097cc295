"""Keeps the functions that an application gives to `on_message`, `on_direct` and the like, and calls them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs
from twisted.logger import Logger

from twisted_p2p.core.directory.facts import OURS
from twisted_p2p.errors import AskError
from twisted_p2p.net.boundedlog import RateLimitedLog
from twisted_p2p.nodes.messages import Message
from twisted_p2p.nodes.wireerrors import NO_HANDLER
from twisted_p2p.nodes.wording import composed, is_same

_log = Logger()


def call(function: Callable[[Any], object], argument: object, log: Logger | RateLimitedLog = _log) -> None:
    """Call a function of the application. Whatever it raises is logged, and stops nothing."""
    try:
        function(argument)
    except BaseException:  # noqa: BLE001  # extensions, test libraries and gevent raise exceptions that are no Exception
        log.failure("A callback of the application failed")


@attrs.define(eq=False, repr=False)
class Callback:
    """A function that an application has added.

    Attributes:
        topic: the function only wants messages with this topic; None: with any.
        is_removed: the application has removed it, so it must not be called any more.
        log: for its exceptions, which other peers can cause with each message.
    """

    function: Callable[[Any], Any]
    topic: str | None = None
    is_removed: bool = False
    log: RateLimitedLog = attrs.field(factory=lambda: RateLimitedLog(_log))

    def wants(self, item: object) -> bool:
        """Whether to call the function with something of the kind for which it was added."""
        return not self.is_removed and (
            self.topic is None or (isinstance(item, Message) and is_same(self.topic, item.topic))
        )


class Callbacks:
    """The functions that an application has added to one peer. Every method may be called in any thread."""

    def __init__(self) -> None:
        self._by_kind: dict[type, list[Callback]] = {}
        self._answering: dict[str | None, Callback] = {}
        """For `on_direct`, by topic; None: all topics that are not in this dict."""

    def add(self, kind: type, function: Callable[[Any], object], topic: str | None = None) -> None:
        """Have a function called with each item of a class: `Message`, `Gap` and so on.

        Args:
            topic: only with messages that have this topic; None: with all.
        """
        self._by_kind.setdefault(kind, []).append(Callback(function, topic))

    def answer_by(self, function: Callable[[Any], Any], topic: str | None) -> None:
        """Have a function answer what single peers ask about a topic, in place of the one before.

        Args:
            topic: None: all topics that have no function of their own.
        Raises:
            ValueError: the topic is reserved for the protocol.
        """
        if topic is not None and topic.startswith(OURS):
            raise ValueError(
                f"Questions about {topic!r} are the protocol's: choose a topic without {OURS!r} before it."
            )
        self._answering[None if topic is None else composed(topic)] = Callback(function, topic)

    def remove(self, function: Callable[[Any], Any]) -> bool:
        """Never call a function again, whatever it was added for. Returns whether it was there."""
        found = [each for each in self._answering.copy().items() if each[1].function == function]
        for topic, callback in found:
            callback.is_removed = True
            if self._answering.get(topic) is callback:
                del self._answering[topic]
        added = [(each, callback) for each in [*self._by_kind.values()] for callback in [*each]]
        removed = [(each, callback) for each, callback in added if callback.function == function]
        for each, callback in removed:
            callback.is_removed = True
            if callback in each:
                each.remove(callback)
        return bool(found or removed)

    def of(self, kind: type) -> tuple[Callback, ...]:
        """The functions that were added for a class, in the order in which they were added."""
        return tuple(self._by_kind.get(kind, ()))

    def call(self, item: object) -> None:
        """Call all functions that want an item."""
        for callback in self.of(type(item)):
            if callback.wants(item):
                call(callback.function, item, callback.log)

    def answering(self, topic: str) -> Callback:
        """The function that answers questions about a topic. Raises AskError if there is none."""
        callback = self._answering.get(composed(topic)) or self._answering.get(None)
        if callback is None:
            raise AskError(NO_HANDLER)
        return callback
