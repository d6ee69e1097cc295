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

STUCK_TIMEOUT, HURRIED_TIMEOUT = 120.0, 10.0
"""The seconds for which a stop waits for the next handler, and for all of them if the user has ended its wait."""
_NOTICE_DELAY = 1.0
"""An interrupted stop still lasts this long."""
_POLL_INTERVAL = 0.02
UNHANDLED_WARNING = "{n} confirmed direct messages are not handled yet, and are lost if the program exits."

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
        is_over: whether the wait has ended. It is set beforehand if the messages wait for the caller of `stop`.
        waited_at: when the wait was last continued.
    """

    _clock: Any
    find_inboxes: Callable[[], list[Inbox]]
    _is_hurried: Callable[[], bool]
    is_over: bool = False
    waited_at: float = 0.0
    _reported: int = 0

    def count_owed(self) -> int:
        """Return the number of messages that were confirmed early, and are not handled yet. Thread-safe."""
        return sum(each.owed for each in self.find_inboxes())

    async def wait(self, is_in_handler: bool) -> None:
        """Wait while the handlers make progress. A handler that stops its node may itself be holding them up."""
        began = self._clock.seconds()
        timeout = HURRIED_TIMEOUT if is_in_handler else STUCK_TIMEOUT
        while self.count_owed() and not self.is_over:
            await deferLater(self._clock, _POLL_INTERVAL)
            now = self.waited_at = self._clock.seconds()
            progress_at = max([began, *(each.progress_at for each in self.find_inboxes())])
            self.is_over |= now >= (began + HURRIED_TIMEOUT if self._is_hurried() else progress_at + timeout)
            if now >= began + _NOTICE_DELAY and not self._reported:
                self._report()
        self._report()

    def _report(self) -> None:
        if (owed := self.count_owed()) and owed != self._reported:
            self._reported = owed
            _log.warn(UNHANDLED_WARNING, n=owed)

    def when_empty(self) -> Deferred[None]:
        """Return a Deferred that fires once all messages are handled, however long that takes."""

        async def poll() -> None:
            while self.count_owed():
                await deferLater(self._clock, 10 * _POLL_INTERVAL)

        return Deferred.fromCoroutine(poll())
