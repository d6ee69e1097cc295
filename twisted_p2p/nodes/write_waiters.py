"""Implements `when_written`: waits until this peer's broadcasts have been passed to the operating system."""

import contextlib
from collections import deque

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from twisted_p2p.core.queries import neighbour_ids, own_position, write_progress
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import LogError

FIRST_COPY_TIMEOUT = 0.5
"""Seconds to wait while no link at all takes the messages. Any large message congests a healthy link for a moment.

Afterwards, no call waits until a link has caught up, so a stalled neighbour costs this time only once.
"""
_POLL_INTERVAL = 0.001


@attrs.define(eq=False)
class _Waiter:
    """A call that waits for the outbox's first `batches`. Once they are published, they end before `position`."""

    batches: int
    position: int | None
    written: Deferred[None] = attrs.field(factory=Deferred)


class WriteWaiters:
    """The pending calls of `when_written`, oldest first."""

    def __init__(self, shell: IPeerShell) -> None:
        self._shell = shell
        self._waiters: deque[_Waiter] = deque()
        self._published = 0
        """The number of batches that have left the outbox."""
        self._flood_until = 0
        """The value of `_published` up to which batches are awaited, and so take all links."""
        self._blocked_since: float | None = None
        self._timer: IDelayedCall | None = None

    def add(self, queued: int) -> Deferred[None]:
        """Wait for the published batches, and for the `queued` ones that are still in the outbox."""
        waiter = _Waiter(self._published + queued, None if queued else own_position(self._shell.core))
        self._waiters.append(waiter)
        if queued:
            self._flood_until = waiter.batches
            self._shell.core.flood_own(True)
        else:
            self._check_in(0)
        return waiter.written

    @property
    def has_idle_link(self) -> bool:
        """Whether a call is waiting although an uncongested link has taken all that is published."""
        core = self._shell.core
        return bool(self._waiters) and self._flush(write_progress(core, own_position(core)).complete)

    def on_published(self, batches: int, failure: Failure | None) -> None:
        """Record that batches have left the outbox. With a `failure`, the log has rejected them."""
        self._published += batches
        if self._flood_until and self._published >= self._flood_until:
            self._flood_until = 0
            self._shell.core.flood_own(False)
        for waiter in [each for each in self._waiters if each.position is None]:
            if failure is not None:
                self._waiters.remove(waiter)
                waiter.written.errback(failure)
            elif waiter.batches <= self._published:
                waiter.position = own_position(self._shell.core)

    def check(self, is_window_full: bool = False) -> None:
        """Complete the calls that need not wait any longer."""
        while self._waiters:
            position = self._waiters[0].position
            if position is None:
                if not (is_window_full and self._is_stalled()):
                    return  # the outbox calls again
            elif not self._is_written(position):
                self._check_in(_POLL_INTERVAL)
                return
            self._waiters.popleft().written.callback(None)

    def _is_written(self, position: int) -> bool:
        progress = write_progress(self._shell.core, position)
        if progress.has_offers:
            with contextlib.suppress(LogError):  # reported by the shell, which also closes the links
                self._shell.run(lambda core, now: core.push_offered(now))
        if self._flush(progress.complete) or not neighbour_ids(self._shell.core):
            self._blocked_since = None
            return not progress.is_pending
        return not progress.is_pending and self._is_stalled()

    def _flush(self, links: list[int]) -> bool:
        """Flush all of these links, and return whether one has nothing left in this process."""
        return sum(map(self._shell.flush_link, links)) > 0

    def _is_stalled(self) -> bool:
        now: float = self._shell.clock.seconds()
        if self._blocked_since is None:
            self._blocked_since = now
        return now >= self._blocked_since + FIRST_COPY_TIMEOUT

    def _check_in(self, delay: float) -> None:
        if self._timer is None or not self._timer.active():
            self._timer = self._shell.clock.callLater(delay, self.check)

    def close(self, failure: Failure) -> None:
        """Fail the calls that cannot be completed now, because the node is stopping."""
        self.check()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        while self._waiters:
            self._waiters.popleft().written.errback(failure)
