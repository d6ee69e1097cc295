"""Obtains data from the first of several sources that delivers it, with hedged requests and failover."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from twisted_p2p.nodes.pull.jobtypes import Absent, Obtained, PullJob, Unknown
from twisted_p2p.nodes.pull.sourceclient import PullContext, Source
from twisted_p2p.nodes.pull.sourcefailures import NotHeld, SourceError, Unavailable
from twisted_p2p.nodes.pull.sourcerunner import JobRunner, Work

NOT_ASKED = "not asked yet"
OVERTAKEN_PENALTY = 10.0
"""Seconds for which a stalled source is asked last after another source has delivered, at least."""


class SourceRace(JobRunner[Obtained[Any] | Absent | Unknown]):
    """One call of `Puller.first`."""

    def __init__(
        self,
        context: PullContext,
        job: PullJob,
        work: Work,
        candidates: Callable[[], Iterable[str]],
        timeout: float | None,
    ) -> None:
        super().__init__(context, job, work)
        self._candidates, self._timeout = candidates, timeout
        self._denied: dict[str, None] = {}
        self._invalid: dict[str, str] = {}
        self._unavailable: dict[str, str] = {}
        """Sources that have failed in a job without retries."""

    def outstanding(self) -> dict[str, str]:
        """Return the candidates that have not denied having the data, with the reason."""
        started = {peer: source.reason for peer, source in self._sources.items()}
        return started | self._unavailable | self._invalid | dict.fromkeys(self._unasked(self._candidates()), NOT_ASKED)

    def _unasked(self, candidates: Iterable[str]) -> list[str]:
        asked = self._sources, self._denied, self._invalid, self._unavailable
        return [peer for peer in candidates if not any(peer in group for group in asked)]

    def _step(self, now: float) -> None:
        health, candidates = self._context.health, dict.fromkeys(self._candidates())
        for peer in [peer for peer in self._sources if peer not in candidates]:
            self._settle(peer)
        unasked = self._context.sources.rank(self.job.feature, self._unasked(candidates))
        if not (unasked or self._sources):
            if self._unavailable or (self._invalid and not self._denied):
                self._give_up()
            else:
                health.count(self.job, "absent")
                health.clear(self.job)
                self._finish(Absent(tuple(self._denied)))
        elif self._timeout is not None and now > self.progressed_at + self._timeout:
            self._give_up()
        else:
            for peer in unasked[: self._vacancies(self._sources.values(), now)]:
                if len(self._sources) >= self.job.width:
                    health.count(self.job, "hedges")
                self._begin(peer)

    def _give_up(self) -> None:
        reasons = self.outstanding()
        self._penalise_stalled()
        self._context.health.count(self.job, "unknown")
        self._context.health.record_failure(self.job, reasons)
        self._finish(Unknown(reasons, tuple(self._invalid)))

    def _penalise_stalled(self) -> None:
        for peer, source in self._sources.items():
            if source.hedge_at <= self._clock.seconds():
                self._context.sources.penalise(self.job.feature, peer, OVERTAKEN_PENALTY)

    def _on_result(self, source: Source, value: Any) -> None:
        self._settle(source.peer)
        self._penalise_stalled()
        self._context.health.count(self.job, "obtained")
        self._context.health.clear(self.job)
        self._finish(Obtained(value, source.peer))

    def _on_failure(self, source: Source, error: SourceError) -> None:
        if isinstance(error, Unavailable) and self.job.retries:
            self._retry_at[source.peer] = self._clock.seconds() + source.next_retry_delay()
            return
        self._settle(source.peer)
        if isinstance(error, NotHeld):
            self._denied[source.peer] = None
        else:
            (self._unavailable if isinstance(error, Unavailable) else self._invalid)[source.peer] = source.reason
