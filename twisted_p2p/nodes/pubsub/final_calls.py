"""The first step of a `Node`'s stop: running calls of subscriptions finish while the node can still send replies."""

from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twisted_p2p.nodes.pubsub.consumer import calling_consumer
from twisted_p2p.nodes.pubsub.hub import SubscriptionHub
from twisted_p2p.nodes.waiters import Waiters

DELIVER_TIMEOUT = 10.0
"""Seconds for which a stop waits for the callbacks of messages that have already arrived."""
_CHECK_INTERVAL = 0.01


class FinalCalls:
    """Waits for the calls that are running now. The subscriptions that resume begin no further one.

    Args:
        is_hurried: returns whether a timeout or a second signal has ended the waits of the stop.
    """

    def __init__(self, hubs: Sequence[SubscriptionHub], clock: IReactorTime, is_hurried: Callable[[], bool]) -> None:
        self._clock, self._is_hurried = clock, is_hurried
        self._until = clock.seconds() + DELIVER_TIMEOUT
        consumers = [each for hub in hubs for each in (*hub.with_callbacks(), *hub.closed_but_calling())]
        caller = calling_consumer()
        self._running = {each: each.latest for each in consumers if each.is_calling and each is not caller}
        self._waiters, self._is_waiting = Waiters(), False
        if self._running:
            for hub in hubs:
                hub.hold()
                hub.detach(hub.log)
            self._check()

    def wait(self) -> Deferred[None] | None:
        """Return a Deferred that fires once the calls have finished, or the time is up; None if that is so."""
        if (caller := calling_consumer()) is not None:
            self._running.pop(caller, None)
        return self._waiters.wait() if self._is_waiting else None

    def _check(self) -> None:
        is_running = any(each.latest == cursor for each, cursor in self._running.items())
        self._is_waiting = is_running and self._clock.seconds() < self._until and not self._is_hurried()
        if self._is_waiting:
            self._clock.callLater(_CHECK_INTERVAL, self._check)
        else:
            self._waiters.wake()
