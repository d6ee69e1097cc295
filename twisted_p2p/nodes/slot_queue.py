"""The queue in which requests wait for a slot of a handler or of an HTTP worker."""

from bisect import insort
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twisted_p2p.core.direct.request_server import HANDED_BACK
from twisted_p2p.nodes.direct_messaging import Direct, terms_of
from twisted_p2p.nodes.wire_errors import RequestRefused

MAX_JITTER = 0.1
"""Seconds by which a service call must be older than one of the same caller to overtake it. Ages omit the latency."""


@attrs.define(eq=False, repr=False)
class _QueueEntry[T]:
    """A waiting request. `timer` hands it back, and is None unless it belongs to a service call."""

    item: T
    origin: str
    response: Deferred[Any]
    arrived_at: float
    timer: Any = None


class SlotQueue[T]:
    """Requests in order of arrival. A service call is handed back to its caller once it has waited long enough.

    The caller may then try an idle worker. If it returns instead, the age in its terms restores its place.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._order: list[_QueueEntry[T]] = []
        self._entries: dict[T, _QueueEntry[T]] = {}
        self._latest = 0.0
        """The latest time of arrival, which keeps the order if the clock is set back."""
        self.releasing = 0
        """The slots that become free in the next turn of the reactor."""

    def __len__(self) -> int:
        return len(self._order)

    def add(self, item: T, direct: Direct, response: Deferred[Any]) -> None:
        """Queue the item that stands for a request. If the request is refused, `response` fails."""
        self._latest = max(self._latest, self._clock.seconds())
        entry = self._entries[item] = _QueueEntry(item, direct.origin, response, self._latest)
        if (terms := terms_of(direct)) is not None:
            entry.arrived_at -= terms.age / 1000
            limit = entry.arrived_at + MAX_JITTER
            for each in reversed(self._order):
                if each.origin == entry.origin and each.timer is not None and each.arrived_at < limit:
                    entry.arrived_at = max(entry.arrived_at, each.arrived_at)
                    break
            entry.timer = self._clock.callLater(terms.wait / 1000, self._hand_back, entry)
        insort(self._order, entry, key=lambda each: each.arrived_at)

    def discard(self, item: T) -> bool:
        """Remove an item, and return whether it was waiting."""
        entry = self._entries.pop(item, None)
        if entry is not None:
            self._order.remove(entry)
            if entry.timer is not None and entry.timer.active():
                entry.timer.cancel()
        return entry is not None

    def take(self, matches: Callable[[T], bool] = lambda _: True) -> T | None:
        """Remove and return the first item that matches, or None."""
        item = next((each.item for each in self._order if matches(each.item)), None)
        if item is not None:
            self.discard(item)
        return item

    def refuse(self, error: str, matches: Callable[[T], bool]) -> None:
        """Refuse the requests whose items match."""
        self._refuse([each for each in self._order if matches(each.item)], error)

    def _hand_back(self, entry: _QueueEntry[T]) -> None:
        if self.releasing:
            # A response has just been sent, and the request that its caller sends next would overtake this one.
            entry.timer = self._clock.callLater(0, self._hand_back, entry)
            return
        # The caller's later calls would otherwise overtake this one.
        later = self._order[self._order.index(entry) :]
        self._refuse([each for each in later if each.origin == entry.origin and each.timer is not None], HANDED_BACK)

    def _refuse(self, entries: list[_QueueEntry[T]], error: str) -> None:
        for entry in entries:
            if self.discard(entry.item):  # an earlier refusal may have cancelled it
                entry.response.errback(RequestRefused(error))
