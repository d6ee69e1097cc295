"""The methods for subscribing to a peer's events, which `Node`, `Network` and `AsyncNetwork` inherit."""

from __future__ import annotations

import builtins
import inspect
from collections.abc import Callable, Collection
from types import EllipsisType
from typing import TYPE_CHECKING, Any, TypeVar, overload

from twisted_p2p.core.actions import Changed, Fork, Gap
from twisted_p2p.nodes.argumentchecks import check_callback, read_topic_filter
from twisted_p2p.nodes.listenerqueue import QUEUED_BYTES, QUEUED_MAX
from twisted_p2p.nodes.messagecodec import Message
from twisted_p2p.nodes.topicfilters import TopicFilter, Topics
from twisted_p2p.settings import read_flag

if TYPE_CHECKING:
    from twisted_p2p.nodes.pubsub.consumer import Consumer, SubscriptionOptions
    from twisted_p2p.nodes.pubsub.handle import Subscription
    from twisted_p2p.nodes.values import TypeExpression

T = TypeVar("T")
MessageCallback = TypeVar("MessageCallback", bound=Callable[[Message], object])


class EventSubscriptions:
    """Validates the application's callbacks, and passes them to the peer's `CallbackRegistry`.

    Args:
        add: registers a callback, given the event class, the callback, the topic filter and the flag `own`.
        remove: unregisters a callback, and returns whether it was registered.
        make_consumer: creates the consumer of a new subscription.
        may_wait: whether all callbacks may be coroutine functions.
        add_coroutine: registers a coroutine function for messages, if `add` cannot.
    """

    # Private attributes begin with "__": name mangling keeps them from clashing with the attributes of subclasses.

    def __init__(
        self,
        add: Callable[[type, Callable[[Any], object], TopicFilter, bool], object],
        remove: Callable[[Callable[[Any], Any]], bool],
        make_consumer: Callable[[SubscriptionOptions], Consumer],
        may_wait: bool = False,
        add_coroutine: Callable[[Callable[[Any], object], TopicFilter, bool], object] | None = None,
    ) -> None:
        self.__add, self.__remove, self.__may_wait = add, remove, may_wait
        self.__make_consumer, self.__add_coroutine = make_consumer, add_coroutine

    def __subscribe(self, method: str, kind: type, callback: Callable[[Any], object]) -> None:
        check_callback(method, callback, self.__may_wait)
        self.__add(kind, callback, None, False)

    @overload
    def subscribe(
        self,
        pattern: str | Collection[str],
        callback: Callable[[Message[T]], object] | None = ...,
        *,
        type: builtins.type[T],
        latest: bool = ...,
        own: bool = ...,
        on_gap: Callable[[Gap], object] | None = ...,
        timeout: float | None = ...,
        max_messages: int = ...,
        max_bytes: int = ...,
    ) -> Subscription[T]: ...

    # The second form covers unions, which are not classes.
    @overload
    def subscribe(
        self,
        pattern: str | Collection[str],
        callback: Callable[[Message[Any]], object] | None = ...,
        *,
        type: TypeExpression = ...,
        latest: bool = ...,
        own: bool = ...,
        on_gap: Callable[[Gap], object] | None = ...,
        timeout: float | None = ...,
        max_messages: int = ...,
        max_bytes: int = ...,
    ) -> Subscription[Any]: ...

    def subscribe(
        self,
        pattern: str | Collection[str],
        callback: Callable[[Message], object] | None = None,
        *,
        type: Any = None,
        latest: bool = False,
        own: bool = False,
        on_gap: Callable[[Gap], object] | None = None,
        timeout: float | None = None,
        max_messages: int = QUEUED_MAX,
        max_bytes: int = QUEUED_BYTES,
    ) -> Subscription[Any]:
        """Subscribe to the broadcasts whose topics match a pattern (pub/sub), and return a `Subscription`.

            peer.subscribe("orders", on_order, type=Order)
            with peer.subscribe("cam.*", latest=True) as frames:
                for message in frames:              # `async for` with AsyncNetwork and Node
                    ...

        Each subscription has its own queue and its own copy of each value, so a slow one delays no other. Its callback
        gets one message at a time, in order: in its own thread with a `Network`, in its own task with an
        `AsyncNetwork`, and in the reactor with a `Node`. The last two await a coroutine function, and must not be
        blocked. An exception in the callback is logged, and delivery continues.

        You can subscribe before the peer starts, and the subscription stays open when a `Network` or `AsyncNetwork`
        restarts. Their `when_caught_up` and `stop` wait for the callback. Stopping a `Node` cancels a callback that is
        waiting, and discards its queue.

        A `Network` or `AsyncNetwork` with `data_dir` or `join` receives messages as soon as it starts. Until you call
        `join_network` or `when_caught_up`, or close a subscription, each new subscription also gets the first 10,000
        of these messages (8 MiB), followed by a gap if there were more.

        Args:
            pattern: a pattern, or a list of them. Dots separate the tokens of a topic; `*` matches one token, and a
                final `>` one or more. ">" matches all messages, and "" those without a topic.
            callback: receives each `Message`. Without it, iterate over the result.
            type: convert each value to this type. A message that does not match is skipped, counted and logged.
            latest: keep only the newest waiting message of each topic. A replaced message is not a gap.
            own: include this peer's own messages.
            on_gap: a synchronous function that receives a `Gap` where messages are missing, for any reason, before the
                next message is delivered. Without it, overflow is reported to the peer's `on_gap` callbacks.
            timeout: seconds without a message after which an iteration ends; None means no limit.
            max_messages: the length of the queue. If it is exceeded, the oldest messages are dropped, as a gap.
            max_bytes: the same limit for the size of the queued values. A single larger message is still delivered.

        Raises:
            TypeError, ValueError: an argument is invalid.
        """
        # Imported lazily: many programs use only `on_message`.
        from twisted_p2p.nodes.pubsub.consumer import SubscriptionOptions
        from twisted_p2p.nodes.pubsub.handle import Subscription

        options = SubscriptionOptions(pattern, callback, type, latest, own, on_gap, timeout, max_messages, max_bytes)
        if callback is not None:
            check_callback("subscribe", callback, self.__may_wait or self.__add_coroutine is not None)
        consumer = self.__make_consumer(options)
        consumer.hub.add(consumer)
        return Subscription(consumer)

    @overload
    def on_message(self, callback: MessageCallback, topic: Topics = ..., *, own: bool = ...) -> MessageCallback: ...

    @overload
    def on_message(self, *, topic: Topics = ..., own: bool = ...) -> Callable[[MessageCallback], MessageCallback]: ...

    def on_message(
        self, callback: Callable[[Message], object] | EllipsisType = ..., topic: Topics = None, *, own: bool = False
    ) -> Any:
        """Call `callback` with each broadcast of other peers (pub/sub), and return it, so that this is a decorator.

            @peer.on_message(topic="chat")          # or @peer.on_message, for all topics
            def show(message): ...

        The callback receives a `Message` with its own copy of the value, and can be added at any time. If it raises an
        exception, the exception is logged and delivery continues. All `on_...` callbacks share one queue, so they see
        events in one order, and a slow one delays the others. For an independent queue, use `subscribe`.

        A `Network` or `AsyncNetwork` with `data_dir` or `join` receives messages as soon as it starts. Until you call
        `join_network` or `when_caught_up`, or remove a message callback, it holds up to 10,000 messages (8 MiB) that
        match no callback, and delivers them when you add one. If more arrive, a warning is logged at that time.

        A `Node` awaits an `async def` callback for one message at a time, independently of other callbacks. Its
        messages wait in the log; if retention drops them first, `on_gap` reports that. Stopping the node cancels the
        running call and skips the remaining messages. The result of any other function, even a Deferred, is ignored.

        Args:
            topic: one topic, a list of topics, or None for all. Topics are literal: only `subscribe` has wildcards.
            own: include this peer's own messages, once they are in its log.
        """
        if isinstance(callback, str):
            raise TypeError(f"on_message requires a callable first, not {callback!r}. Pass a topic as topic=...")
        topics, with_own = read_topic_filter(topic), read_flag("own", own)

        def register(function: Callable[[Message], object]) -> Callable[[Message], object]:
            if self.__add_coroutine is not None and inspect.iscoroutinefunction(function):
                self.__add_coroutine(function, topics, with_own)
            else:
                check_callback("on_message", function, self.__may_wait)
                self.__add(Message, function, topics, with_own)
            return function

        return register if callback is ... else register(callback)

    def on_change(self, callback: Callable[[Changed], object]) -> None:
        """Call `callback` with a `Changed` for each membership change.

        It is called when a peer joins, leaves or fails, when the neighbours change, and when this peer has joined.
        """
        self.__subscribe("on_change", Changed, callback)

    def on_gap(self, callback: Callable[[Gap], object]) -> None:
        """Call `callback` with a `Gap` when messages are lost because no peer retains them, or skipped after a ban.

        With a `Network` or `AsyncNetwork`, a gap also occurs if the callbacks are too slow. Once 100,000 messages or
        64 MiB are queued for them, further messages are dropped until the queue has drained, and the Gap follows.
        """
        self.__subscribe("on_gap", Gap, callback)

    def on_fork(self, callback: Callable[[Fork], object]) -> None:
        """Call `callback` with a `Fork` when a peer has signed two bundles with the same number, once per stream.

        Either two processes use that peer's key, for example from copies of one data directory, or the peer is
        malicious. Each peer keeps the bundle that it received first, so other peers may have delivered a different
        bundle.
        """
        self.__subscribe("on_fork", Fork, callback)

    def remove_callback(self, callback: Callable[[Any], Any]) -> bool:
        """Unregister `callback` from every `on_...` method and from `validate`, and return whether it was registered.

        This also closes the subscriptions that call it. A call that has already started, in another thread or as a
        coroutine, runs to completion.
        """
        return self.__remove(callback)
