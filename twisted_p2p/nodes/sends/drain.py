"""Makes a stop wait for the handlers of the direct messages that the inboxes owe."""

from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_p2p.nodes.handler_scope import in_direct_handler
from twisted_p2p.nodes.sends.inbox import Inbox

STUCK_TIMEOUT, HURRIED_TIMEOUT = 120.0, 10.0
"""The seconds for which a stop waits for the next handler, and for all of them if the user has ended its wait."""
_NOTICE_DELAY = 1.0
"""An interrupted stop still lasts this long."""
_POLL_INTERVAL = 0.02
_MAX_STRANDED_POLLS = 3
"""The polls in a row at which no handler must be able to run. One poll may fall between two handlers."""
_UNHANDLED_WARNING = "{n} confirmed direct messages are not handled yet, and are lost if the program exits."

_log = Logger()


def as_caller[A, R](function: Callable[[A], R]) -> Callable[[A], R]:
    """Wrap a function for the reactor thread, so that it sees the caller's `in_direct_handler`."""
    scope = in_direct_handler.get()

    def call(argument: A) -> R:
        token = in_direct_handler.set(scope)
        try:
            return function(argument)
        finally:
            in_direct_handler.reset(token)

    return call if scope else function


@attrs.define(eq=False, repr=False)
class InboxDrain:
    """The wait of one node. Messages that outlast it are reported, and are still handled while the process runs.

    Attributes:
        find_inboxes: returns the inboxes to wait for.
        is_over: whether the wait has ended. It is set beforehand if the messages wait for the caller of `stop`.
        has_blocked_handler: whether a handler waits for the stop, and may thus be holding up the messages.
        waited_at: when the wait was last continued.
    """

    _clock: IReactorTime
    find_inboxes: Callable[[], list[Inbox]]
    _is_hurried: Callable[[], bool]
    is_over: bool = False
    has_blocked_handler: bool = False
    waited_at: float = 0.0
    _reported: int = 0

    def count_owed(self) -> int:
        """Return the number of confirmed messages that are not handled yet. Thread-safe."""
        return sum(each.owed for each in self.find_inboxes())

    async def wait(self, is_in_handler: bool) -> None:
        """Wait while the handlers make progress."""
        began, stranded_polls = self._clock.seconds(), 0
        self.has_blocked_handler |= is_in_handler
        while self.count_owed() and not self.is_over:
            await deferLater(self._clock, _POLL_INTERVAL)
            now = self.waited_at = self._clock.seconds()
            inboxes = self.find_inboxes()
            stranded_polls = 0 if any(each.owed and each.can_progress() for each in inboxes) else stranded_polls + 1
            progress_at = max([began, *(each.progress_at for each in inboxes)])
            timeout = HURRIED_TIMEOUT if self.has_blocked_handler else STUCK_TIMEOUT
            deadline = began + HURRIED_TIMEOUT if self._is_hurried() else progress_at + timeout
            self.is_over |= now >= deadline or stranded_polls == _MAX_STRANDED_POLLS
            if now >= began + _NOTICE_DELAY and not self._reported:
                self._report()
        self._report()

    def _report(self) -> None:
        if (owed := self.count_owed()) and owed != self._reported:
            self._reported = owed
            _log.warn(_UNHANDLED_WARNING, n=owed)

    def when_empty(self) -> Deferred[None]:
        """Return a Deferred that fires once all messages are handled, however long that takes."""

        async def poll() -> None:
            while self.count_owed():
                await deferLater(self._clock, 10 * _POLL_INTERVAL)

        return Deferred.fromCoroutine(poll())
