"""Waits until a peer has joined and has all messages of its neighbours: the first step of a `Completion`."""

from collections.abc import Callable
from math import inf

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.protected_bundles import Stream
from twisted_p2p.core.queries import (
    catch_up_targets,
    expects_bundles,
    interrupted_fetches,
    is_comparing_positions,
    listing_links,
    pending_gaps,
    positions_of,
)
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.core.status_snapshot import is_synchronised
from twisted_p2p.errors import LogError, NotCaughtUp, NotRunning
from twisted_p2p.nodes.joining.reconnection import Reconnection

CHECK_INTERVAL = 0.05
"""Seconds between checks of the peer's state while a call is waiting."""
FIRST_LINK_TIMEOUT = 20.0
"""Seconds that a restarted peer waits for its first link before it counts as alone, and therefore as caught up.

The wait ends earlier if all other peers have certainly stopped. This is less than the default timeout of
`when_caught_up`.
"""
POSITIONS_TIMEOUT = 2.0
"""Seconds that the peer waits for its neighbours' stream positions. Slower neighbours are ignored."""
REDIAL_TIMEOUT = 2.9
"""Seconds that a lone peer waits for a redialled peer whose address has accepted the connection."""


@attrs.define(eq=False, repr=False)
class _PendingWait:
    """A pending call of `NeighbourWait.wait`.

    Attributes:
        done: fires when the wait ends.
        subject: begins the error message.
        began: when the call was made.
        until: the deadline.
        linked_within: seconds that the peer waits for its first link.
        redialled_at: when the peers that this peer last knew were dialled; None until then.
        alone_from: the time from which the peer counts as alone, unless it has a link by then. None while it has not
            joined, or has a neighbour.
        answers_until: the deadline for the neighbours' positions; None until they are requested. Without a request,
            neighbours announce new messages only after a delay.
        listing: the links that have yet to list the streams of departed senders; None until the positions are known.
            Later links do not count, because they could prolong the wait for ever.
        missing: the position that each incomplete stream must reach before the wait ends; None until the neighbours'
            positions are known.
        missing_bundles: how many bundles that took at the previous check.
    """

    done: Deferred[None]
    subject: str
    began: float
    until: float
    linked_within: float
    redialled_at: float | None = None
    alone_from: float | None = None
    answers_until: float | None = None
    listing: set[int] | None = None
    missing: dict[Stream, int] | None = None
    missing_bundles: int = 0


class NeighbourWait:
    """Polls the state of one peer for as long as any call is waiting.

    Messages that are broadcast after the call do not count, because a busy network always has new ones.

    Args:
        is_joining: returns whether the peer has not started yet, or is still trying to join.
        reconnection: finds the peers that may be back.
        find_unreached: returns the peers that may be running although a lone peer has not reached them, with the
            reason.
    """

    def __init__(
        self,
        shell: IPeerShell,
        is_joining: Callable[[], bool],
        reconnection: Reconnection,
        find_unreached: Callable[[], dict[str, str]],
    ) -> None:
        self._shell, self._is_joining, self._reconnection = shell, is_joining, reconnection
        self.find_unreached = find_unreached
        """Returns the peers that may be running although a lone peer has not reached them, with the reason."""
        self.progress = -inf, 0
        """When a call last found that the bundles for which it waits are arriving, and how many it still lacked."""
        self._waiting: list[_PendingWait] = []
        self._next: IDelayedCall | None = None

    @property
    def is_alone(self) -> bool:
        """Whether no other member is alive, or all that the directory lists as alive are known to have ended."""
        return self._reconnection.is_alone

    @property
    def is_cut_off(self) -> bool:
        """Whether the peer has no neighbour. Such a peer may never declare the other members failed."""
        core: PeerCore = self._shell.core
        return not (core.has_company or is_synchronised(core))

    def wait(self, until: float, subject: str, linked_within: float) -> Deferred[None]:
        """Return a Deferred that fires once the peer has the messages of its neighbours, or has found no neighbour.

        It fails with NotCaughtUp at the time `until`, and with NotRunning if the peer stops first.
        """
        done: Deferred[None] = Deferred(lambda _: self._waiting.remove(waiting))
        waiting = _PendingWait(done, subject, self._shell.clock.seconds(), until, linked_within)
        self._waiting.append(waiting)
        if self._next is None:
            # Let the callbacks receive the messages of this reactor turn first.
            self._next = self._shell.clock.callLater(0, self._check)
        return done

    def end(self) -> None:
        """Fail all pending waits, because the peer has stopped."""
        if self._next is not None:
            self._next.cancel()
            self._next = None
        while self._waiting:
            self._waiting.pop(0).done.errback(NotRunning())

    def _check(self) -> None:
        self._next, now = None, self._shell.clock.seconds()
        for waiting in [*self._waiting]:
            if waiting not in self._waiting:
                continue  # the callback of another call has cancelled this one
            if self._has_all(waiting):
                self._waiting.remove(waiting)
                waiting.done.callback(None)
            elif now >= waiting.until:
                self._waiting.remove(waiting)
                waiting.done.errback(NotCaughtUp(f"{waiting.subject}: {self._explain_timeout(waiting)}"))
        if self._waiting and self._next is None:
            self._next = self._shell.clock.callLater(CHECK_INTERVAL, self._check)

    def _has_all(self, waiting: _PendingWait) -> bool:
        core: PeerCore = self._shell.core
        if waiting.missing is None:
            is_early = self._shell.clock.seconds() < (waiting.began + waiting.until) / 2
            if self._is_joining() or self._reconnection.should_wait(is_early):
                return False
            has_redialled = self._has_redialled(waiting)
            if not (self._knows_positions(waiting) and self._has_fresh_positions(waiting) and has_redialled):
                return False
            waiting.listing = listing_links(core) if waiting.listing is None else waiting.listing & listing_links(core)
            if waiting.listing:
                return False
            waiting.missing = pending_gaps(core) | interrupted_fetches(core) | catch_up_targets(core)
        # If the catch-up of any other stream has ended, no neighbour has the missing bundles.
        pending = pending_gaps(core) | interrupted_fetches(core)
        waiting.missing = {
            stream: position
            for stream, position in waiting.missing.items()
            if (stream in pending or expects_bundles(core, stream)) and positions_of(core).of(stream) < position
        }
        count = sum(position - positions_of(core).of(stream) for stream, position in waiting.missing.items())
        if count < waiting.missing_bundles:
            self.progress = self._shell.clock.seconds(), count
        waiting.missing_bundles = count
        if waiting.missing or self._knows_positions(waiting):
            return not waiting.missing
        # The catch-up ended only because the last link closed. Start again when a new neighbour sends its positions.
        waiting.missing = waiting.listing = None
        return False

    def _has_redialled(self, waiting: _PendingWait) -> bool:
        """Dial the peers that a lone peer last knew, once. Return whether that has ended or the time is up."""
        now = self._shell.clock.seconds()
        if waiting.redialled_at is None:
            waiting.redialled_at = now
            self._reconnection.search.redial()
        # Half of the timeout is left for the round that may follow.
        waited, limit = now - waiting.redialled_at, min(REDIAL_TIMEOUT, (waiting.until - waiting.redialled_at) / 2)
        return waited >= limit or not self._reconnection.search.is_redialling(waited)

    def _has_fresh_positions(self, waiting: _PendingWait) -> bool:
        """Request the neighbours' positions once, and return whether all have responded or the time is up."""
        now, until = self._shell.clock.seconds(), waiting.until
        if waiting.answers_until is None:
            try:
                self._shell.run(lambda core, now: core.compare(now))
            except LogError:
                # No request can be sent while the log cannot be written, so retry at the next check.
                return False
            waiting.answers_until = now + POSITIONS_TIMEOUT
            if now < until:
                return False
        return not is_comparing_positions(self._shell.core) or now >= min(waiting.answers_until, until)

    def _knows_positions(self, waiting: _PendingWait) -> bool:
        """Return whether a neighbour has sent its stream positions, or the peer counts as alone."""
        core, now = self._shell.core, self._shell.clock.seconds()
        if is_synchronised(core):
            waiting.alone_from = None  # if the last link closes later, the wait for a new link starts then
            return True
        if waiting.alone_from is None:
            waiting.alone_from = now + waiting.linked_within
        return now >= waiting.alone_from or self._reconnection.is_surely_alone()

    def _explain_timeout(self, waiting: _PendingWait) -> str:
        if waiting.missing:
            positions = positions_of(self._shell.core)
            missing = sum(position - positions.of(stream) for stream, position in waiting.missing.items())
            return f"{missing} bundles of messages that other peers have are still missing."
        if waiting.listing:
            return "the neighbours are still listing the senders that have left meanwhile."
        if self._is_joining():
            return "this peer has not joined a network yet."
        if waiting.answers_until is None and not self._reconnection.should_wait() and self._knows_positions(waiting):
            return "this peer's log cannot be written."
        return "this peer has not reached any other peer yet."
