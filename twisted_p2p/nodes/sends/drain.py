"""Makes a stop wait for the handlers of the messages that were confirmed early."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_p2p.nodes.sends.inbox import Inbox

DRAIN_TIMEOUT = 10.0
"""The seconds for which a stop waits for the next handler to start or return."""
_POLL_INTERVAL = 0.02

in_direct_handler = ContextVar("in_direct_handler", default=False)
"""Whether the caller is an `on_direct` handler."""
_log = Logger()

A = TypeVar("A")
R = TypeVar("R")


def as_caller(function: Callable[[A], R]) -> Callable[[A], R]:
    """Wrap a function for the reactor thread, so that it sees the caller's `in_direct_handler`."""

    def call(argument: A) -> R:
        token = in_direct_handler.set(True)
        try:
            return function(argument)
        finally:
            in_direct_handler.reset(token)

    return call if in_direct_handler.get() else function


@attrs.define(eq=False, repr=False)
class InboxDrain:
    """The wait of one node. Messages that outlast it are reported, and are still handled while the process runs.

    Attributes:
        find_inboxes: returns the inboxes to wait for.
        is_over: whether the wait has ended. Any thread may set it, if the messages wait for the caller of `stop`.
    """

    _clock: Any
    find_inboxes: Callable[[], list[Inbox]]
    _is_hurried: Callable[[], bool]
    is_over: bool = False
    _has_reported: bool = False

    def count_owed(self) -> int:
        """Return the number of messages that were confirmed early, and are not handled yet. Thread-safe."""
        return sum(each.owed for each in self.find_inboxes())

    async def wait(self) -> None:
        """Wait for as long as the handlers make progress, unless the user has ended the stop's wait."""
        deadline = self._clock.seconds() + DRAIN_TIMEOUT
        while (owed := self.count_owed()) and not self.is_over and self._clock.seconds() < deadline:
            await deferLater(self._clock, _POLL_INTERVAL)
            if not self._is_hurried():
                deadline = max([deadline, *(each.progress_at + DRAIN_TIMEOUT for each in self.find_inboxes())])
        if owed and not self._has_reported:
            _log.warn("{n} confirmed direct messages are not handled yet, and are lost if the program exits.", n=owed)
        self.is_over = self._has_reported = True

    def when_empty(self) -> Deferred[None]:
        """Return a Deferred that fires once all messages are handled, however long that takes."""

        async def poll() -> None:
            while self.count_owed():
                await deferLater(self._clock, 10 * _POLL_INTERVAL)

        return Deferred.fromCoroutine(poll())
