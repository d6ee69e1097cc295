"""The first step of a stop: the callbacks finish their calls while the peer can still send their replies.

They first get half of the time for the messages in their queues. The consumers that resume then begin no further call,
because the next run gets their messages, and the running calls get the other half.
"""

import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from math import inf

from twisted_p2p.nodes.callbacks import CallbackRegistry
from twisted_p2p.nodes.pubsub.consumer import calling_consumer
from twisted_p2p.nodes.pubsub.queue import QueueBarrier
from twisted_p2p.threaded.interruptible_waits import acquire, interrupted_by

_CHECK_INTERVAL = 0.002
"""Seconds between two checks of the callbacks."""
_SHARED_QUEUE = "the queue of the on_... callbacks"


class CallbackDrain:
    """The state of that step for one run of a peer or a group. Several threads may wait at once.

    Args:
        is_idle: returns whether the `on_...` callbacks have nothing to do.
        after_queued: calls a function once they have finished with the events that are queued now.

    Attributes:
        began: the monotonic time at which the wait began, or None.
        waited: its length in seconds, once it is over.
    """

    def __init__(
        self,
        callbacks: CallbackRegistry,
        is_idle: Callable[[], bool],
        after_queued: Callable[[Callable[[], object]], object],
    ) -> None:
        self._callbacks, self._is_idle, self._after_queued = callbacks, is_idle, after_queued
        self._stoppers: set[object] = set()
        """The queues whose callback is stopping the peer, and so cannot be waited for."""
        self.began: float | None = None
        self.waited, self._until = 0.0, inf

    @property
    def is_over(self) -> bool:
        """Whether the wait has ended, or must end now."""
        return time.monotonic() >= self._until

    def limit(self, timeout: float) -> None:
        """End the wait after at most `timeout` seconds, even if it has not begun yet."""
        self._until = min(self._until, time.monotonic() + timeout)

    def add_stopper(self, is_event_callback: bool) -> None:
        """Record that the caller is stopping the peer."""
        self._stoppers.add(_SHARED_QUEUE if is_event_callback else calling_consumer())

    def hold(self) -> None:
        """Let the consumers that resume begin no further call."""
        self._callbacks.subscriptions.hold()
        if (positions := self._callbacks.positions) is not None:
            positions.hold()

    def watch_queues(self) -> Callable[[], bool]:
        """Return a function that is true once the callbacks have finished with what is running or queued now."""
        hub, pending = self._callbacks.subscriptions, set[object]()
        for consumer in hub.with_callbacks():
            if consumer.is_calling or not consumer.queue.is_empty:
                pending.add(consumer)
                consumer.put_queue_barrier(QueueBarrier(partial(pending.discard, consumer)))
        if not self._is_idle():
            pending.add(_SHARED_QUEUE)
            self._after_queued(partial(pending.discard, _SHARED_QUEUE))
        return lambda: {*pending, *hub.closed_but_calling()} <= self._stoppers


def drain_callbacks(drains: Sequence[tuple[CallbackDrain, Callable[[], bool]]], timeout: float) -> None:
    """Wait for the callbacks of a peer and its groups together, because each callback may use any of them.

    Args:
        drains: each with a function that tells whether its callbacks can run while this thread is blocked.
    """
    began = min([time.monotonic(), *(each.began for each, _ in drains if each.began is not None)])
    for drain, _ in drains:
        drain.began = began
    never = threading.Lock()
    never.acquire()
    for until in began + timeout / 2, began + timeout:
        watched = [(drain, can_run, drain.watch_queues()) for drain, can_run in drains]
        with interrupted_by(None):  # a stream's handler may stop the peer, which closes that stream
            while time.monotonic() < until and any(
                not (drain.is_over or is_done()) and can_run() for drain, can_run, is_done in watched
            ):
                acquire(never, _CHECK_INTERVAL)
        for drain, _ in drains:
            drain.hold()
    for drain, _ in drains:
        drain.waited = time.monotonic() - began
        drain.limit(0)


def time_left(timeout: float, waited: float) -> float:
    """Return the wait for the callbacks after the peer has left. A call that fails only then needs a moment to end."""
    return max(timeout - waited, timeout / 10)
