"""Pulls from every live member, and accounts for each of them."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from math import inf
from typing import Any

from twisted.internet.defer import Deferred

from twisted_p2p.core.actions import PollState
from twisted_p2p.nodes.pendingqueries import PollResult
from twisted_p2p.nodes.pull.hedgedrequests import NOT_ASKED
from twisted_p2p.nodes.pull.jobtypes import PullJob, RoundResult
from twisted_p2p.nodes.pull.sourceclient import PullContext, Source
from twisted_p2p.nodes.pull.sourcefailures import NotHeld, SourceError, Unavailable
from twisted_p2p.nodes.pull.sourcerunner import JobRunner, Work

DIRECT_MAX = 16
"""Up to this many members are asked directly. A poll follows only if one of them does not reply."""
PARALLEL_MAX = 64
"""Members that are asked directly at a time, apart from stalled ones. With more members than this, a poll that the
rate limit has held back is repeated, because each direct request may need a new link."""
BAD_REPLY_RETRY = 10.0
"""Seconds until a member is asked again after an invalid reply."""
REPOLL_FIRST, REPOLL_MAX = 5.0, 60.0
"""Seconds until a poll is repeated for a member that can't be dialled, the first time and at most. The time doubles."""

Poll = Callable[[Callable[[str, Any], None]], Deferred[PollResult]]
"""Sends a poll, and calls its argument with each peer and reply."""


class Round(JobRunner[RoundResult]):
    """One call of `Puller.round`."""

    def __init__(
        self,
        context: PullContext,
        job: PullJob,
        work: Work,
        members: Iterable[str],
        is_live: Callable[[str], bool],
        poll: Poll | None,
        timeout: float | None,
    ) -> None:
        super().__init__(context, job, work)
        self._is_live, self._poll = is_live, poll
        self._until = inf if timeout is None else self._clock.seconds() + timeout
        self._unasked = dict.fromkeys(context.sources.rank(job.feature, members))
        self._polling: Deferred[Any] | None = None
        self._has_polled = False
        self._repoll_at, self._repoll_delay = inf, REPOLL_FIRST
        self._merged, self._complete = list[str](), list[str]()
        self._denied, self._departed = list[str](), list[str]()
        self._skipped: dict[str, str] = {}

    def start(self) -> None:
        """Send the poll, or ask the first members."""
        if len(self._unasked) > DIRECT_MAX:
            self._send_poll()
        if not self._is_closed:
            super().start()

    def outstanding(self) -> dict[str, str]:
        """Return the members that are not accounted for yet, with the reason; those that block others come first."""
        active = {peer: source.reason for peer, source in self._sources.items() if source.turn is None}
        queued = [peer for peer, source in self._sources.items() if source.turn is not None]
        return active | dict.fromkeys(queued, "waiting for another transfer") | dict.fromkeys(self._unasked, NOT_ASKED)

    def snapshot(self) -> RoundResult:
        """Return the current state of each member."""
        groups = self._merged, self._complete, self._denied, self._departed
        merged, complete, denied, departed = map(tuple, groups)
        return RoundResult(merged, complete, denied, departed, dict(self._skipped), self.outstanding())

    def _send_poll(self) -> None:
        if self._poll is not None:
            self._has_polled, self._repoll_at = True, inf
            self._polling = self._poll(self._on_poll_reply)
            self._polling.addCallbacks(self._on_poll_ended, self.abort)

    def _on_poll_reply(self, peer: str, reply: Any) -> None:
        if peer in self._unasked:
            del self._unasked[peer]
            self._begin(peer, reply)
        elif peer in self._sources and not self._sources[peer].has_replied:
            self._settle(peer)
            self._begin(peer, reply)

    def _on_poll_ended(self, result: PollResult) -> None:
        self._polling = None
        self._has_polled = result.state is not PollState.NOT_SENT
        if self._has_polled:
            self._repoll_at = self._clock.seconds() + self._repoll_delay
            self._repoll_delay = min(2 * self._repoll_delay, REPOLL_MAX)
        if not self._has_polled and len(self._unasked) > PARALLEL_MAX:
            self._send_poll()
        self._wake()

    def _step(self, now: float) -> None:
        for peer in [peer for peer in (*self._unasked, *self._sources) if not self._is_live(peer)]:
            self._departed.append(peer)
            self._unasked.pop(peer, None)
            self._settle(peer)
        for peer, source in [*self._sources.items()] if self._complete else ():
            if source.turn is None and source.due_at <= now:
                self._skipped[peer] = source.reason
                self._context.sources.penalise(self.job.feature, peer, self.job.deadline)
                self._settle(peer)
        if not (self._unasked or self._sources) or now > self._until:
            self._end()
            return
        if self._polling is None:
            timely = sum(source.turn is None and now < source.hedge_at for source in self._sources.values())
            for peer in [*self._unasked][: max(0, PARALLEL_MAX - timely)]:
                del self._unasked[peer]
                self._begin(peer)
        self._grant_turns(now)
        if not self._is_closed and self._needs_poll(now):
            self._send_poll()

    def _needs_poll(self, now: float) -> bool:
        """Return whether to poll: a member that cannot be dialled may still be reachable through the overlay."""
        silent = [source for source in self._sources.values() if not source.has_replied and source.hedge_at <= now]
        if not self._has_polled:
            return bool(silent)
        # Once a complete holder is merged, the member is skipped soon, which is cheaper than polling all peers.
        return now >= self._repoll_at and not self._complete and any(source.is_unreachable for source in silent)

    def _grant_turns(self, now: float) -> None:
        groups: dict[Hashable, list[Source]] = {}
        for source in self._sources.values():
            if source.turn_key is not None:
                groups.setdefault(source.turn_key, []).append(source)
        for group in groups.values():
            active = [source for source in group if source.turn is None]
            waiting = {source.peer: source for source in group if source.turn is not None}
            for peer in self._context.sources.rank(self.job.feature, waiting):
                if self._is_closed or not self._vacancies(active, now):
                    break
                source = waiting[peer]
                if source.turn is not None:
                    source.turn.callback(None)
                # A member whose state is already merged returns at once, and leaves its turn to the next one.
                if peer in self._attempts:
                    self._context.health.count(self.job, "hedges", len(active) >= self.job.width)
                    active.append(source)

    def _end(self) -> None:
        health, result = self._context.health, self.snapshot()
        health.count(self.job, "unknown" if result.unknown else "obtained" if result.merged else "absent")
        health.count(self.job, "skipped", len(result.skipped))
        if result.unknown or result.skipped:
            health.record_failure(self.job, {**result.unknown, **result.skipped})
        else:
            health.clear(self.job)
        self._finish(result)

    def _on_result(self, source: Source, value: Any) -> None:
        self._settle(source.peer)
        self._merged.append(source.peer)
        if value:
            self._complete.append(source.peer)

    def _on_failure(self, source: Source, error: SourceError) -> None:
        now = self._clock.seconds()
        if isinstance(error, NotHeld):
            self._settle(source.peer)
            self._denied.append(source.peer)
        elif isinstance(error, Unavailable):
            self._retry_at[source.peer] = now + source.next_retry_delay()
        else:
            source.due_at = min(source.due_at, now)
            self._retry_at[source.peer] = now + BAD_REPLY_RETRY

    def _close(self) -> None:
        super()._close()
        if self._polling is not None:
            self._polling.cancel()
