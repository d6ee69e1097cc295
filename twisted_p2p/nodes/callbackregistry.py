"""The registry of the application's callbacks for `on_message`, `on_direct` and similar methods."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.logger import Logger

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.directory.metadata import RESERVED_PREFIX
from twisted_p2p.net.logratelimit import RateLimitedLog
from twisted_p2p.nodes.messagecodec import Message
from twisted_p2p.nodes.pubsub.hub import SubscriptionHub
from twisted_p2p.nodes.topicfilters import TopicFilter, matches_topic
from twisted_p2p.nodes.usertext import normalise_name
from twisted_p2p.nodes.wireerrors import NO_HANDLER, RequestRefused

_log = Logger()


def call(function: Callable[[Any], object], argument: object, log: Logger | RateLimitedLog = _log) -> None:
    """Call an application function, and log any exception instead of propagating it."""
    try:
        function(argument)
    except BaseException:  # noqa: BLE001  # extensions, test libraries and gevent raise other BaseExceptions
        log.failure("An application callback failed")


def check_handler_topic(topic: str) -> None:
    """Raise ValueError if no application can handle requests on a topic."""
    if topic.startswith(RESERVED_PREFIX):
        raise ValueError(
            f"The topic {topic!r} is reserved for the protocol. Choose a topic that does not begin with "
            f"{RESERVED_PREFIX!r}."
        )


@attrs.frozen(eq=False)
class Concurrency:
    """How many calls of a handler may run at once. All topics of one registration share the same instance."""

    size: int


@attrs.define(eq=False, repr=False)
class Callback:
    """A function that the application has registered.

    Attributes:
        topic: the topic filter; None matches all topics.
        own: whether it also gets this peer's own messages.
        is_removed: whether the application has unregistered the function, which must then not be called.
        log: a rate-limited log for its exceptions, which other peers can trigger with every message.
        type: the type to which the values for a handler are converted, or None.
    """

    function: Callable[[Any], Any]
    topic: TopicFilter = None
    own: bool = attrs.field(default=False, kw_only=True)
    is_removed: bool = False
    log: RateLimitedLog = attrs.field(factory=lambda: RateLimitedLog(_log))
    concurrency: Concurrency | None = attrs.field(default=None, kw_only=True)
    type: Any = attrs.field(default=None, kw_only=True)

    def wants(self, item: object) -> bool:
        """Return whether the callback is still registered, and its topic filter matches `item`."""
        return not self.is_removed and (
            self.topic is None or (isinstance(item, Message) and matches_topic(self.topic, item.topic))
        )


class CallbackRegistry:
    """The callbacks that an application has registered with one peer. All methods are thread-safe."""

    def __init__(self) -> None:
        self.subscriptions = SubscriptionHub()
        self._by_kind: dict[type, list[Callback]] = {}
        self._handlers: dict[str | None, Callback] = {}
        """The `on_direct` handlers by topic. The key None holds the default handler."""
        self.on_handler_removed: Callable[[], object] = bool
        """Called in the thread that has removed a handler."""

    def add(
        self, kind: type, function: Callable[[Any], object], topic: TopicFilter = None, own: bool = False
    ) -> Callback:
        """Register a function for all events of class `kind`, such as `Message` or `Gap`.

        Args:
            topic: deliver only the messages on these topics; None means all topics.
            own: also deliver this peer's own messages.
        """
        callback = Callback(function, topic, own=own)
        self._by_kind.setdefault(kind, []).append(callback)
        return callback

    def set_handler(
        self,
        function: Callable[[Any], Any],
        topic: TopicFilter,
        concurrency: Concurrency | None = None,
        type: Any = None,
    ) -> None:
        """Set the handler for direct messages and requests on some topics, replacing the previous handler.

        Args:
            topic: None means every topic that has no handler of its own.

        Raises:
            ValueError: the topic is reserved for the protocol.
        """
        topics = sorted(topic) if isinstance(topic, frozenset) else [topic]
        for each in topics:
            check_handler_topic(each or "")
        for each in topics:
            self._handlers[None if each is None else normalise_name(each)] = Callback(
                function, each, concurrency=concurrency, type=type
            )

    def list_handlers(self) -> dict[str | None, int]:
        """Return the `concurrency` of each handler, or 0, by topic. None is the catch-all handler."""
        return {
            topic: each.concurrency.size if each.concurrency else 0 for topic, each in self._handlers.copy().items()
        }

    def remove(self, function: Callable[[Any], Any]) -> bool:
        """Remove all registrations of a function, and return whether there were any."""
        found = [each for each in self._handlers.copy().items() if each[1].function == function]
        for topic, callback in found:
            callback.is_removed = True
            if self._handlers.get(topic) is callback:
                del self._handlers[topic]
        if found:
            self.on_handler_removed()
        added = [(each, callback) for each in [*self._by_kind.values()] for callback in [*each]]
        removed = [(each, callback) for each, callback in added if callback.function == function]
        for each, callback in removed:
            callback.is_removed = True
            if callback in each:
                each.remove(callback)
        return self.subscriptions.remove_callback(function) | bool(found or removed)

    @property
    def wants_own(self) -> bool:
        """Whether a callback or a subscription takes this peer's own messages."""
        return any(each.own for each in self.of(Message)) or any(
            each.options.own for each in self.subscriptions.consumers
        )

    def of(self, kind: type) -> tuple[Callback, ...]:
        """Return the callbacks for an event class, in registration order."""
        return tuple(self._by_kind.get(kind, ()))

    def call(self, item: object) -> None:
        """Call all callbacks that match an event."""
        for callback in self.of(type(item)):
            if callback.wants(item):
                call(callback.function, item, callback.log)

    def handler_for(self, topic: str) -> Callback:
        """Return the handler for a topic. Raises AskError if there is none."""
        callback = self._handlers.get(normalise_name(topic)) or self._handlers.get(None)
        if callback is None:
            raise RequestRefused(NO_HANDLER)
        return callback
