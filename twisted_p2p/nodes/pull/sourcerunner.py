"""Runs the work function of a job for several sources, and confines each failure to its source."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Generic, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.pull.jobtypes import PullJob
from twisted_p2p.nodes.pull.sourceclient import PullContext, Source, reason_of
from twisted_p2p.nodes.pull.sourcefailures import BadReply, NotHeld, SourceError, Unavailable

TICK = 0.25
"""The longest time, in seconds, between two checks of the deadlines."""
LATE_TICK = 1.0
"""A check that is late by more seconds than this means that the local process was suspended or overloaded."""
ADVANCING_MAX = 3
"""Slow but advancing sources after which hedging stops: the local link is probably the bottleneck."""
BAD_REPLY_PENALTY = 60.0
"""Seconds for which a source is asked last after an invalid reply, at least."""

R = TypeVar("R")
Work = Callable[[Source], Awaitable[Any]]


class JobRunner(Generic[R]):
    """The base of `SourceRace` and `Round`, which decide which sources start and when the job ends.

    Attributes:
        result: fires with the outcome. Cancel it to end the job.
        progressed_at: when a source last delivered verified data or finished, or else when the job began.
    """

    def __init__(self, context: PullContext, job: PullJob, work: Work) -> None:
        self._context, self._clock, self._work = context, context.clock, work
        self.job = job
        self.result: Deferred[R] = Deferred(lambda _: self._close())
        self.progressed_at: float = self._clock.seconds()
        self._sources: dict[str, Source] = {}
        """The sources that have started and are not settled."""
        self._attempts: dict[str, Deferred[Any]] = {}
        self._retry_at: dict[str, float] = {}
        self._timer: IDelayedCall | None = None
        self._timer_due = self.progressed_at
        self._is_closed = False

    def start(self) -> None:
        """Start the first sources."""
        self._context.health.running[self] = None
        self._tick()

    def abort(self, error: BaseException | Failure) -> None:
        """End the job with a local error."""
        if not self._is_closed:
            self._close()
            self.result.errback(error)

    def outstanding(self) -> dict[str, str]:
        """Return the peers that the job waits for, with the reason."""
        raise NotImplementedError

    def _step(self, now: float) -> None:
        """Start sources, or finish the job."""
        raise NotImplementedError

    def _on_result(self, source: Source, value: Any) -> None:
        raise NotImplementedError

    def _on_failure(self, source: Source, error: SourceError) -> None:
        raise NotImplementedError

    def _postpone(self, seconds: float) -> None:
        self.progressed_at += seconds
        for source in self._sources.values():
            if source.turn is None:
                source.postpone(seconds)

    # --- timer

    def _wake(self) -> None:
        self._schedule(0.0)

    def _schedule(self, delay: float) -> None:
        due = self._clock.seconds() + delay
        if self._is_closed or (self._timer is not None and self._timer_due <= due):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_due = self._clock.callLater(delay, self._tick), due

    def _tick(self) -> None:
        self._timer, now = None, self._clock.seconds()
        if now - self._timer_due > LATE_TICK:
            self._postpone(now - self._timer_due)
        for source in self._sources.values():
            self.progressed_at = max(self.progressed_at, source.progressed_at or 0.0)
        for peer in [peer for peer, due in self._retry_at.items() if due <= now]:
            if self._retry_at.pop(peer, None) is not None:
                self._attempt(self._sources[peer])
        if not self._is_closed:
            self._step(now)
        self._schedule(min(TICK, self.job.hedge))

    # --- sources

    def _begin(self, peer: str, poll_reply: Any = None) -> None:
        if not self._is_closed:
            source = self._sources[peer] = Source(self._context, self.job, peer, self._wake)
            source.poll_reply = poll_reply
            self._attempt(source)

    def _attempt(self, source: Source) -> None:
        async def work() -> Any:
            return await self._work(source)

        attempt = self._attempts[source.peer] = Deferred.fromCoroutine(work())
        if self._is_closed:  # the work function has ended the job
            self._settle(source.peer)
        attempt.addBoth(self._on_ended, source)

    def _on_ended(self, result: Any, source: Source) -> None:
        if self._sources.get(source.peer) is not source:
            return
        del self._attempts[source.peer]
        source.poll_reply = source.turn_key = None
        self._wake()
        if not isinstance(result, Failure):
            self.progressed_at = self._clock.seconds()
            self._on_result(source, result)
        elif isinstance(result.value, SourceError):
            self._fail(source, result.value)
        elif result.check(P2PError, CancelledError) or not result.check(Exception):
            self.abort(result)
        else:
            # Data that passed the type checks may still break the code that uses it. Other sources can continue.
            self._fail(source, BadReply(f"unusable reply: {result.value!r}"))

    def _fail(self, source: Source, error: SourceError) -> None:
        context, job = self._context, self.job
        if not isinstance(error, NotHeld):
            source.on_failure(error)
        if not isinstance(error, NotHeld | Unavailable):
            context.sources.penalise(job.feature, source.peer, BAD_REPLY_PENALTY)
            context.health.count(job, "bad_replies")
            context.health.log(f"The {job.feature} job {job.name!r} rejected peer {source.peer}: {reason_of(error)}")
        self._on_failure(source, error)

    def _settle(self, peer: str) -> None:
        """Stop working with a source."""
        if peer in self._sources:
            self._sources.pop(peer).is_cancelled = True
        self._retry_at.pop(peer, None)
        attempt = self._attempts.pop(peer, None)
        if attempt is not None:
            attempt.cancel()

    def _vacancies(self, active: Iterable[Source], now: float) -> int:
        """Return how many more sources may start beside the active ones."""
        timely = advancing = 0
        for source in active:
            timely += now < source.hedge_at
            advancing += source.progressed_at is not None and now < source.due_at
        return 0 if advancing >= max(ADVANCING_MAX, self.job.width) else max(0, self.job.width - timely)

    def _finish(self, outcome: R) -> None:
        if not self._is_closed:
            self._close()
            self.result.callback(outcome)

    def _close(self) -> None:
        self._is_closed = True
        self._context.health.running.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for peer in [*self._sources]:
            self._settle(peer)
