"""Delivers messages and forks to the application's callbacks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from twisted.logger import Logger

from twisted_p2p.core.actions import Bundle, Fork
from twisted_p2p.core.shellinterface import IPeerShell
from twisted_p2p.core.wire import read_bundle
from twisted_p2p.errors import LogError
from twisted_p2p.net.logratelimit import RateLimitedLog
from twisted_p2p.nodes.callbackregistry import Callback, CallbackRegistry, call
from twisted_p2p.nodes.messagecodec import Message, decode, visible
from twisted_p2p.nodes.reader import BATCH_BYTES
from twisted_p2p.nodes.topicfilters import matches_topic
from twisted_p2p.nodes.value_copies import copy_message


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
        self._outer: CallbackRegistry | None = None
        self._forward_own: Callable[[list[Message]], object] = bool

    def attach(self, callbacks: CallbackRegistry, forward_own: Callable[[list[Message]], object]) -> None:
        """Serve the registry of a `Network` too. See `Node.attach_callbacks`."""
        self._outer, self._forward_own = callbacks, forward_own

    def subscription_counts(self) -> Counter[str]:
        """Return the numbers of `dropped` and `mismatched` messages of all subscriptions."""
        counts = self._callbacks.subscriptions.counts()
        return counts if self._outer is None else counts + self._outer.subscriptions.counts()

    def on_bundles(self, bundles: Sequence[Bundle]) -> None:
        """Deliver the messages in a batch of bundles from other peers."""
        for_lists, for_each = self._callbacks.of(list), self._callbacks.of(Message)
        hub = self._callbacks.subscriptions
        if not (for_lists or for_each or hub.consumers):
            return
        messages = decode(bundles[0], self._warnings)
        for bundle in bundles[1:]:
            messages += decode(bundle, self._warnings)
        shown = visible(messages)
        if hub.consumers:
            hub.put_messages(shown)
        for callback in for_lists:
            if shown and callback.wants(shown):
                is_shared = for_each or callback is not for_lists[-1]
                call(callback.function, [*map(copy_message, shown)] if is_shared else shown, callback.log)
        if for_each:
            _call_each(for_each, messages, shown)

    def publish(self, shell: IPeerShell, groups: Sequence[bytes]) -> None:
        """Broadcast encoded groups, and deliver them to the callbacks that want own messages. Raises LogError."""
        is_forwarded = self._outer is not None and self._outer.wants_own
        if not (is_forwarded or self._callbacks.wants_own):
            shell.broadcast(groups)
            return
        last = shell.core.log.last
        shell.broadcast(groups)
        messages = self._read_own(shell, last)
        shown = visible(messages)
        if shown and is_forwarded:
            call(self._forward_own, [*map(copy_message, shown)] if self._callbacks.wants_own else shown)
        self._callbacks.subscriptions.put_messages(shown, is_own=True)
        _call_each([each for each in self._callbacks.of(Message) if each.own], messages, shown)

    def _read_own(self, shell: IPeerShell, after: int) -> list[Message]:
        """Read own messages back from the log, which has assigned their sequence numbers and cursors."""
        messages: list[Message] = []
        log = shell.core.log
        try:
            while after < log.last and (entries := log.entries(after, BATCH_BYTES)):
                for entry in entries:
                    if entry.stream[0] == self._peer and entry.line is not None:
                        body = read_bundle(entry.line).messages
                        messages += decode(Bundle(*entry.stream, entry.seq, body, entry.number), self._warnings)
                after = entries[-1].number
        except LogError as error:  # the messages have been sent, so their broadcast must not fail
            self._warnings.error("Cannot read this peer's own messages for its subscribers: {error}", error=error)
        return messages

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


def _call_each(callbacks: Sequence[Callback], messages: list[Message], shown: list[Message]) -> None:
    """Call each callback with its messages. Of several callbacks that want a message, all but the last get a copy.

    Args:
        shown: the messages for callbacks without a topic filter.
    """
    for index, callback in enumerate(callbacks):
        topic, later = callback.topic, callbacks[index + 1 :]
        for message in shown if topic is None else messages:
            if (topic is None or matches_topic(topic, message.topic)) and not callback.is_removed:
                is_shared = later and any(each.wants(message) for each in later)
                call(callback.function, copy_message(message) if is_shared else message, callback.log)
