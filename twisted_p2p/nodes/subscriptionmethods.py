"""The methods for subscribing to a peer's events, which `Node`, `Network` and `AsyncNetwork` inherit."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted_p2p.core.actions import Changed, Fork, Gap
from twisted_p2p.nodes.argumentchecks import check_callback, read_topic_filter
from twisted_p2p.nodes.messagecodec import Message
from twisted_p2p.nodes.topicfilters import TopicFilter, Topics


class EventSubscriptions:
    """Validates the application's callbacks, and passes them to the peer's `CallbackRegistry`.

    Args:
        add: registers a callback, given the event class, the callback and the topic filter.
        remove: unregisters a callback, and returns whether it was registered.
        may_wait: whether callbacks may be coroutine functions.
    """

    # Private attributes begin with "__": name mangling keeps them from clashing with the attributes of subclasses.

    def __init__(
        self,
        add: Callable[[type, Callable[[Any], object], TopicFilter], object],
        remove: Callable[[Callable[[Any], Any]], bool],
        may_wait: bool = False,
    ) -> None:
        self.__add, self.__remove, self.__may_wait = add, remove, may_wait

    def __subscribe(self, method: str, kind: type, callback: Callable[[Any], object], topic: Topics = None) -> None:
        check_callback(method, callback, self.__may_wait)
        self.__add(kind, callback, read_topic_filter(topic))

    def on_message(self, callback: Callable[[Message], object], topic: Topics = None) -> None:
        """Subscribe `callback` to the broadcasts of other peers (pub/sub), on all topics, one topic or a list.

        The callback receives a `Message`, and can be added at any time. If it raises an exception, the exception is
        logged and delivery continues.

        A `Network` or `AsyncNetwork` with `data_dir` or `join` receives messages as soon as it starts. Until you call
        `join_network` or `when_caught_up`, or remove a message callback, it holds up to 10,000 messages (8 MiB) that
        match no callback, and delivers them when you add one. If more arrive, a warning is logged at that time.
        """
        self.__subscribe("on_message", Message, callback, topic)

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

        A call that has already started, in another thread or as a coroutine, runs to completion.
        """
        return self.__remove(callback)
