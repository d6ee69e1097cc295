"""Delivers messages to the `async def` callbacks of a `Node`."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import CancelledError, Deferred

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.actions import Gap
from twisted_p2p.errors import LogDamaged, NotRunning
from twisted_p2p.nodes.callbackregistry import Callback
from twisted_p2p.nodes.reader import MessageReader


@attrs.define(eq=False, repr=False)
class _LogConsumer:
    """A coroutine function, and its position in the log.

    Attributes:
        reported: the cursors of the gaps ahead of the reader that the application has already received.
    """

    callback: Callback
    reader: MessageReader
    running: Deferred[None] | None = None
    reported: set[int] = attrs.field(factory=set)


class AsyncHandlers:
    """Awaits each coroutine function for one message at a time, in order.

    Each function reads the log at its own pace, so a slow one needs no memory and delays no other callback.

    Args:
        report_gap: called if retention drops messages before a function has processed them.
    """

    def __init__(self, report_gap: Callable[[Gap], object]) -> None:
        self._report_gap = report_gap
        self._subscriptions: list[_LogConsumer] = []
        self._is_ended = False

    def add(self, callback: Callback, reader: MessageReader) -> None:
        """Pass the messages of `reader` to a coroutine function, until it is removed or the node stops."""
        subscription = _LogConsumer(callback, reader)
        self._subscriptions.append(subscription)
        subscription.running = Deferred.fromCoroutine(self._run(subscription))

    def on_gap_reported(self, gap: Gap) -> None:
        """Record that the application has received a gap, which the readers will also find in the log."""
        for subscription in self._subscriptions:
            subscription.reported.add(gap.cursor)

    def end(self) -> None:
        """Cancel the running calls, because the node is stopping."""
        self._is_ended = True
        for subscription in [*self._subscriptions]:
            if subscription.running is not None:
                subscription.running.cancel()

    async def _run(self, subscription: _LogConsumer) -> None:
        callback = subscription.callback
        while not (callback.is_removed or self._is_ended):
            try:
                item = await anext(subscription.reader, None)
                if item is None or callback.is_removed:
                    break
                if not isinstance(item, Gap):
                    await callback.function(item)
                elif item.cursor not in subscription.reported:
                    self._report_gap(item)
                if subscription.reported:
                    subscription.reported = {cursor for cursor in subscription.reported if cursor > item.cursor}
            except LogDamaged:
                callback.log.failure("Cannot read a message for an application callback")
            except GeneratorExit:  # this coroutine is being garbage-collected
                raise
            except BaseException as error:  # noqa: BLE001  # as for synchronous callbacks, delivery must continue
                if not (self._is_ended and isinstance(error, CancelledError | NotRunning)):
                    callback.log.failure("An application callback failed")
        self._subscriptions.remove(subscription)
