"""Tells the callbacks of an application about messages, gaps and forks."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.logger import Logger

from twisted_p2p.core.actions import Bundle, Fork
from twisted_p2p.net.boundedlog import RateLimitedLog
from twisted_p2p.nodes.callbacks import Callbacks, call
from twisted_p2p.nodes.messages import Message, decode, visible
from twisted_p2p.nodes.wording import is_same


class Listeners:
    """Calls the callbacks of one node.

    Args:
        peer: the id of this node's own peer.
        callbacks: for the class `list` those of `on_messages`.
    """

    log = Logger()

    def __init__(self, peer: str, callbacks: Callbacks) -> None:
        self._peer, self._callbacks = peer, callbacks
        self._warnings = RateLimitedLog(self.log)

    def delivered(self, bundles: Sequence[Bundle]) -> None:
        """Bundles of other peers have arrived together."""
        for_lists, for_each = self._callbacks.of(list), self._callbacks.of(Message)
        if not (for_lists or for_each):
            return
        messages = [message for bundle in bundles for message in decode(bundle, self._warnings)]
        shown = visible(messages)
        for callback in for_lists:
            if shown and callback.wants(shown):
                call(callback.function, shown, callback.log)
        for callback in for_each:
            topic = callback.topic
            for message in shown if topic is None else messages:
                if (topic is None or is_same(topic, message.topic)) and not callback.is_removed:
                    call(callback.function, message, callback.log)

    def forked(self, fork: Fork) -> None:
        """A peer has signed two different bundles with the same number."""
        if fork.origin == self._peer:
            self._warnings.warn(
                "Another process has the key of this peer, or its log is an older copy. It goes on in a stream of its "
                "own. Run each data directory, and each copy of it, in one process only."
            )
        else:
            self._warnings.warn(
                "{peer} has broadcast two different bundles with the number {seq} in its stream {epoch}: two processes "
                "have its key. The first that came is kept.",
                peer=fork.origin,
                seq=fork.seq,
                epoch=fork.epoch,
            )
        self._callbacks.call(fork)
