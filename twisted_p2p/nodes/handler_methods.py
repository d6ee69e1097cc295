"""The method `on_direct`, which `Node`, `Network` and `AsyncNetwork` inherit."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, overload

from twisted.logger import Logger

from twisted_p2p.core.direct.requestserver import MAX_OPEN_PER_PEER, MAX_OPEN_REQUESTS
from twisted_p2p.nodes.argumentchecks import check_callback, read_topic_filter
from twisted_p2p.nodes.callbackregistry import CallbackRegistry, Concurrency
from twisted_p2p.nodes.directmessaging import Direct
from twisted_p2p.nodes.topicfilters import Topics
from twisted_p2p.nodes.values import T, TypeExpression, check_type

R = TypeVar("R")
HandlerT = TypeVar("HandlerT", bound=Callable[[Direct], Any])

_log = Logger()


def _read_concurrency(value: object) -> Concurrency | None:
    """Validate the `concurrency` of a handler. Raises TypeError, ValueError."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"concurrency must be an integer or None, not {value!r}.")
    if not 1 <= value <= MAX_OPEN_REQUESTS:
        raise ValueError(f"concurrency must be from 1 to {MAX_OPEN_REQUESTS}, the limit on open requests, not {value}.")
    if value > MAX_OPEN_PER_PEER:
        _log.warn(
            "concurrency={value} is reached only with several callers: each can have {limit} requests open at a peer.",
            value=value,
            limit=MAX_OPEN_PER_PEER,
        )
    return Concurrency(value)


class DirectHandlerMethods:
    """Validates the application's handlers, and passes them to the peer's `CallbackRegistry`.

    Args:
        may_wait: whether handlers may be coroutine functions.
        on_added: called after each new handler has been registered.
    """

    def __init__(self, registry: CallbackRegistry, may_wait: bool, on_added: Callable[[], object] = bool) -> None:
        self.__registry, self.__may_wait, self.__on_added = registry, may_wait, on_added

    @overload
    def on_direct(
        self, callback: Callable[[Direct[T]], R], topic: Topics = None, *, type: type[T], concurrency: int | None = None
    ) -> Callable[[Direct[T]], R]: ...
    @overload
    def on_direct(
        self, callback: HandlerT, topic: Topics = None, *, type: TypeExpression = None, concurrency: int | None = None
    ) -> HandlerT: ...
    @overload
    def on_direct(
        self, *, topic: Topics = None, type: type[T], concurrency: int | None = None
    ) -> Callable[[Callable[[Direct[T]], R]], Callable[[Direct[T]], R]]: ...
    @overload
    def on_direct(
        self, *, topic: Topics = None, type: TypeExpression = None, concurrency: int | None = None
    ) -> Callable[[HandlerT], HandlerT]: ...
    def on_direct(
        self, callback: Any = ..., topic: Topics = None, *, type: Any = None, concurrency: int | None = None
    ) -> Any:
        """Register `callback` as the handler for direct messages (`send`) and RPC requests, and return it.

            @peer.on_direct(topic="jobs", type=Job, concurrency=8)
            def work(request): ...

        The handler receives a `Direct`, and its return value is the response. To send an error response, raise
        AskError with a message. To stream a reply of any length to `ask_stream`, return an iterator, such as a
        generator, which is closed when the stream ends.

        With `Network`, each handler and iterator runs in a thread, and may send requests itself. By default, requests
        from one peer on one topic are handled in order, and all others concurrently: up to 64 at once, and up to 8 for
        the same peer.

        With `AsyncNetwork` and `Node`, handlers and iterators run in the event loop or the reactor thread, and may be
        asynchronous. By default, all requests are handled concurrently, and direct messages from one peer in order. If
        the caller cancels its request, the coroutine or Deferred is cancelled.

        Args:
            callback: the handler. Without it, the result is a decorator.
            topic: the topic or list of topics to handle; None means every topic that has no handler of its own. A new
                handler for a topic replaces the previous one. Topics that begin with "p2p" are reserved.
            type: the type to which each value is converted. If a value does not match, the handler is not called, and
                the sender gets an AskError that names the field.
            concurrency: how many requests and direct messages the handler processes at once, from 1 to 1,000, even if
                they come from one peer. Further ones wait, in order of arrival. This replaces the defaults above. One
                caller can have at most 64 requests open at a peer, so a higher value is logged as a warning.

        Raises:
            TypeError, ValueError: `callback` is not a function, or another argument is invalid.
        """
        topics, limit = read_topic_filter(topic), _read_concurrency(concurrency)
        check_type(type)

        def register(handler: HandlerT) -> HandlerT:
            check_callback("on_direct", handler, self.__may_wait)
            self.__registry.set_handler(handler, topics, limit, type)
            self.__on_added()
            return handler

        return register if callback is ... else register(callback)
