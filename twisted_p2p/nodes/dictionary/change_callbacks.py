"""Delivers the changes of a dictionary to application callbacks."""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NamedTuple

import msgspec
from twisted.logger import Logger

from twisted_p2p.net.logs.log_limits import RateLimitedLog
from twisted_p2p.nodes.callbacks import call

CHANGES_PER_TURN = 100
"""The number of changes that a callback receives before control returns to the event loop."""


class Change(NamedTuple):
    """A change to one key of a shared dictionary.

    Attributes:
        key: the key that changed.
        value: the current value, or None if the key was deleted.
        writer: the id of the peer that made the change.
        is_deleted: whether the key was deleted.
    """

    key: str
    value: Any
    writer: str
    is_deleted: bool = False


class ChangeQueue:
    """The undelivered changes for one callback, coalesced so that it receives only the latest change of each key.

    A slow callback therefore costs no more memory than the keys.

    Args:
        callback: receives each Change.
        current: returns the current state of a key, or None if the callback is not interested in it.
        later: schedules a function in the thread or loop of the callback. The function may return a coroutine.
    """

    def __init__(
        self,
        callback: Callable[[Change], Any],
        current: Callable[[str], Change | None],
        later: Callable[[Callable[[], Awaitable[None] | None]], object],
    ) -> None:
        self.callback = callback
        self.is_removed = False
        self.is_paused: Callable[[], bool] = bool
        """Returns whether the receiver needs a pause, after which `later` continues."""
        self._current, self._later = current, later
        self._keys: OrderedDict[str, None] = OrderedDict()
        self._is_due = False
        """Whether a call of `_deliver` is scheduled."""
        self._result: Any = None
        self._log = RateLimitedLog(Logger())

    def preload(self, keys: Iterable[str]) -> None:
        """Queue keys that have changed before the registration. May be called in any thread, before the first `add`."""
        self._keys.update(dict.fromkeys(keys))

    def start(self) -> None:
        """Deliver the preloaded keys."""
        if self._keys:
            self._schedule_delivery()

    def add(self, key: str) -> None:
        """Queue a changed key for delivery."""
        self._keys[key] = None
        self._schedule_delivery()

    def _schedule_delivery(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._later(self._deliver)

    def _deliver(self) -> Awaitable[None] | None:
        """Deliver queued changes. Return a coroutine to await if the callback is asynchronous."""
        # Another thread adds keys. Clear the flag first, so that any later key schedules a new delivery.
        self._is_due = False
        for _ in range(CHANGES_PER_TURN):
            change = self._next()
            if change is None:
                return None
            self._result = None
            call(self._call, change, self._log)
            if isinstance(self._result, Awaitable):
                return self._wait(self._result)
            if self.is_paused():
                break
        self._schedule_delivery()
        return None

    def _call(self, change: Change) -> object:
        self._result = self.callback(change)
        return self._result

    async def _wait(self, result: Awaitable[Any]) -> None:
        try:
            await result
        finally:
            self._schedule_delivery()

    def _next(self) -> Change | None:
        """Return the next change that is of interest to the callback, or None."""
        while not self.is_removed:
            try:
                key, _ = self._keys.popitem(last=False)
            except KeyError:
                return None
            change = self._current(key)
            if change is not None:
                return change
        return None


def change_of(key: str, writer: str, value: bytes) -> Change:
    """Convert an entry to a Change."""
    return Change(key, msgspec.json.decode(value) if value else None, writer, not value)
