"""Delivers messages and forks to the application's callbacks."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.logger import Logger

from twisted_p2p.core.actions import Bundle, Fork
from twisted_p2p.net.logratelimit import RateLimitedLog
from twisted_p2p.nodes.callbackregistry import CallbackRegistry, call
from twisted_p2p.nodes.messagecodec import Message, decode, visible
from twisted_p2p.nodes.topicfilters import matches_topic


class MessageDelivery:
    """Decodes delivered bundles, and calls the callbacks of one node.

    Args:
        peer: the id of the local peer.
        callbacks: the registry, in which the `on_messages` callbacks are registered for the class `list`.
    """

    log = Logger()

    def __init__(self, peer: str, callbacks: CallbackRegistry) -> None:
        self._peer, self._callbacks = peer, callbacks
        self._warnings = RateLimitedLog(self.log)

    def on_bundles(self, bundles: Sequence[Bundle]) -> None:
        """Deliver the messages in a batch of bundles from other peers."""
        for_lists, for_each = self._callbacks.of(list), self._callbacks.of(Message)
        if not (for_lists or for_each):
            return
        messages = decode(bundles[0], self._warnings)
        for bundle in bundles[1:]:
            messages += decode(bundle, self._warnings)
        shown = visible(messages)
        for callback in for_lists:
            if shown and callback.wants(shown):
                call(callback.function, shown, callback.log)
        for callback in for_each:
            topic = callback.topic
            for message in shown if topic is None else messages:
                if (topic is None or matches_topic(topic, message.topic)) and not callback.is_removed:
                    call(callback.function, message, callback.log)

    def on_fork(self, fork: Fork) -> None:
        """Log and report that a peer has signed two different bundles with the same number."""
        if fork.origin == self._peer:
            self._warnings.warn(
                "Another process is using this peer's key, or this peer's log is an older copy. The peer continues "
                "in a new stream. Use each data directory, and each copy of it, in only one process."
            )
        elif not fork.kept:
            self._warnings.warn(
                "{peer} has broadcast from an older copy of its log, or two processes are using its key. Its earlier "
                "messages may have been delivered out of order.",
                peer=fork.origin,
            )
        else:
            self._warnings.warn(
                "{peer} has broadcast two different bundles with the number {seq} in its stream {epoch}: two "
                "processes are using its key. The bundle that arrived first is kept.",
                peer=fork.origin,
                seq=fork.seq,
                epoch=fork.epoch,
            )
        self._callbacks.call(fork)
