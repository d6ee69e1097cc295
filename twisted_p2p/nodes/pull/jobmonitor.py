"""Counts what jobs do, and lists the jobs that are stalled or fail repeatedly."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, Protocol

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.boundeddict import put_bounded
from twisted_p2p.net.logratelimit import BoundedLog
from twisted_p2p.nodes.pull.jobtypes import NAMED_MAX, PullJob, describe

STALLED_AFTER = 60.0
"""Seconds without verified progress after which a running job is reported."""
FAILURES_REPORTED = 3
"""Consecutive failures after which a job is reported."""
FAILURES_KEPT = 3_600.0
"""Seconds after which the failures of a job that has not run again are forgotten."""
JOBS_MAX = 256
"""The maximum number of failed jobs that are remembered."""
EVENTS = ("requests", "retries", "bad_replies", "hedges", "obtained", "absent", "unknown", "skipped", "verified_bytes")
"""The names of the counters of each feature."""


class RunningJob(Protocol):
    """A job that has not ended yet."""

    job: PullJob
    progressed_at: float

    def outstanding(self) -> dict[str, str]:
        """Return the peers that the job waits for, with the reason."""

    def abort(self, error: BaseException) -> None:
        """End the job with a local error."""


@attrs.frozen
class JobProblem:
    """A job that is stalled or fails repeatedly.

    Attributes:
        seconds: how long this has lasted.
        failures: the number of consecutive failures; 0 for a stalled job.
        reasons: the cause, for some of the peers.
    """

    feature: str
    name: str
    seconds: float
    failures: int
    reasons: Mapping[str, str]

    def __str__(self) -> str:
        state = f"has failed {self.failures} times" if self.failures else "has made no progress"
        cause = f": {describe(self.reasons)}" if self.reasons else ""
        return f"The {self.feature} job {self.name!r} {state} in {self.seconds:.0f} s{cause}."


@attrs.define
class _FailureStreak:
    first: float
    last: float = 0.0
    count: int = 0
    reasons: Mapping[str, str] = attrs.field(factory=dict)


class JobHealth:
    """The state of all jobs of one node, for the status and the metrics.

    Attributes:
        counts: by feature and by one of `EVENTS`.
        running: the jobs that have not ended yet.
    """

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self.counts = Counter[tuple[str, str]]()
        self.running: dict[RunningJob, None] = {}
        self._failed: dict[tuple[str, str], _FailureStreak] = {}
        self._log = BoundedLog("Further failures of data sources", "failures of data sources were not logged.")

    def count(self, job: PullJob, event: str, amount: int = 1) -> None:
        """Increase a counter of the job's feature."""
        self.counts[job.feature, event] += amount

    def clear(self, job: PullJob) -> None:
        """Forget the failures of a job that has succeeded or is no longer needed."""
        self._failed.pop((job.feature, job.name), None)

    def record_failure(self, job: PullJob, reasons: Mapping[str, str]) -> None:
        """Record that a job has ended without an answer from these peers."""
        key, now = (job.feature, job.name), self._clock.seconds()
        failures = self._failed.get(key) or _FailureStreak(now)
        failures.last, failures.count, failures.reasons = now, failures.count + 1, _some(reasons)
        put_bounded(self._failed, key, failures, JOBS_MAX)
        if failures.count == FAILURES_REPORTED:
            self.log(str(JobProblem(*key, now - failures.first, failures.count, failures.reasons)))

    def log(self, text: str) -> None:
        """Log a line that other peers can cause, subject to a rate limit."""
        self._log.emit(self._clock.seconds(), "{line}", line=text)

    def problems(self) -> list[JobProblem]:
        """Return the jobs that are stalled or fail repeatedly, the oldest problem first."""
        now = self._clock.seconds()
        found = {
            key: JobProblem(*key, now - failures.first, failures.count, failures.reasons)
            for key, failures in self._failed.items()
            if failures.count >= FAILURES_REPORTED and now - failures.last < FAILURES_KEPT
        }
        for run in self.running:
            key, idle = (run.job.feature, run.job.name), now - run.progressed_at
            if idle >= STALLED_AFTER and key not in found:
                found[key] = JobProblem(*key, idle, 0, _some(run.outstanding()))
        return sorted(found.values(), key=lambda problem: -problem.seconds)


def _some(reasons: Mapping[str, str]) -> dict[str, str]:
    return dict([*reasons.items()][:NAMED_MAX])
