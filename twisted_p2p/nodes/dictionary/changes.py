"""Tells callbacks what others have changed in a dictionary."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import msgspec
from twisted.logger import Logger

from twisted_p2p.net.boundedlog import RateLimitedLog
from twisted_p2p.nodes.callbacks import call

AT_ONCE = 100
"""How many changes a callback gets before everything else has its turn."""


class Change(NamedTuple):
    """What has become of a key of a dictionary.

    Attributes:
        key: the key.
        value: its value now; None if it was deleted.
        writer: the id of the peer that has written this.
        is_deleted: whether the key was deleted.
    """

    key: str
    value: Any
    writer: str
    is_deleted: bool = False


class Changes:
    """The changes of which one callback has not heard yet. Of several changes of a key it gets the last one.

    So a callback that is slow takes no more memory than the keys.

    Args:
        callback: gets each Change.
        current: returns what there is of a key now; None: nothing that the callback wants.
        later: calls a function where the callback is to run, in a moment. The function may return a coroutine.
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
        """Whether `_tell` is going to be called."""
        self._result: Any = None
        self._log = RateLimitedLog(Logger())

    def add(self, key: str) -> None:
        """A key has changed."""
        self._keys[key] = None
        self._tell_later()

    def _tell_later(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._later(self._tell)

    def _tell(self) -> Awaitable[None] | None:
        """Call the callback. Returns a coroutine if the callback is a coroutine function."""
        # Keys are added in another thread. What comes from now on calls this function again.
        self._is_due = False
        for _ in range(AT_ONCE):
            change = self._next()
            if change is None:
                return None
            self._result = None
            call(self._call, change, self._log)
            if isinstance(self._result, Awaitable):
                return self._wait(self._result)
            if self.is_paused():
                break
        self._tell_later()
        return None

    def _call(self, change: Change) -> None:
        self._result = self.callback(change)

    async def _wait(self, result: Awaitable[Any]) -> None:
        try:
            await result
        finally:
            self._tell_later()

    def _next(self) -> Change | None:
        """The next change that the callback wants; None: there is none."""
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
    """The Change by which an entry is told."""
    return Change(key, msgspec.json.decode(value) if value else None, writer, not value)
