"""`Puller`: the one component of a node that requests data from other peers."""

import contextlib
import random
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.python.failure import Failure

from twisted_p2p.core.actions import PollState
from twisted_p2p.core.queries import directory_of, min_lookup_timeout
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import LogError, NotRunning
from twisted_p2p.nodes.direct_messaging import DirectMessaging
from twisted_p2p.nodes.members import ExpulsionGuard
from twisted_p2p.nodes.pending_queries import PendingQueries, PollResult
from twisted_p2p.nodes.pull.jobs import Absent, BadReply, JobHealth, Obtained, PullJob, Unknown
from twisted_p2p.nodes.pull.source_client import PullContext, RequestBudget, Source, decode
from twisted_p2p.nodes.pull.source_ranking import SourceTable
from twisted_p2p.nodes.pull.strategies import JobRunner, Round, SourceRace
from twisted_p2p.nodes.waiters import pause

POLL_TIMEOUT = 3.0
"""Seconds for a poll, including its wait for the rate limit."""


def redial_soon(shell: IPeerShell, peer: str) -> None:
    """Shorten the dial backoff from an earlier outage. It may outlast the deadline of a member that is back."""
    with contextlib.suppress(LogError):  # reported by the shell
        shell.run(lambda core, now: core.redial_soon(peer, now))


class Puller:
    """Runs the jobs of one node.

    A feature supplies a *work function*: a coroutine that pulls from one `Source`, verifies and stores what arrives,
    and reports progress. It has no timers and no retries. It raises `NotHeld` for an explicit denial, `BadReply` for
    invalid data, and `Unavailable` to be called again later. Any other `P2PError` is a local error, and ends the job.

    Attributes:
        sources: the memory of good and bad sources.
        health: counters, and the jobs that are stalled or fail repeatedly.
        expulsion: wraps the calls on which the application waits. Background jobs outlast an expulsion.
    """

    def __init__(
        self, shell: IPeerShell, directs: DirectMessaging, inquiries: PendingQueries, expulsion: ExpulsionGuard
    ) -> None:
        self._shell, self._inquiries = shell, inquiries
        rng = random.Random(f"{shell.peer} pull")  # noqa: S311  # only for jitter
        self.sources, self.health = SourceTable(shell.clock, rng), JobHealth(shell.clock)
        redial = partial(redial_soon, shell)
        self._context = PullContext(
            shell.clock,
            rng,
            directs,
            RequestBudget(),
            self.sources,
            self.health,
            redial,
            lambda: min_lookup_timeout(shell.core),
        )
        self.expulsion = expulsion
        self.is_stopped = False
        """Whether the node has been stopped."""

    def members(self) -> list[str]:
        """Return the other live members."""
        return [record.peer for record in directory_of(self._shell.core).others()]

    def is_live(self, peer: str) -> bool:
        """Return whether a peer is a member that has neither left nor failed."""
        return directory_of(self._shell.core).is_alive(peer)

    def ask_once(self, peer: str, request: Any, topic: str, timeout: float) -> Deferred[bytes]:
        """Send one request outside any job, so that its failure counts against no job and no source."""
        return self._context.directs.ask_raw(peer, request, topic, timeout)

    def first[T](
        self,
        job: PullJob,
        work: Callable[[Source], Awaitable[T]],
        candidates: Callable[[], Iterable[str]],
        timeout: float | None,
    ) -> Deferred[Obtained[T] | Absent | Unknown]:
        """Run `work` for the best candidate, and for further ones if it stalls or fails, until one call returns.

        Args:
            candidates: returns the live candidates, the preferred one first. It is called repeatedly.
            timeout: seconds without verified progress from any source after which the outcome is `Unknown`.
        """
        race = SourceRace(self._context, job, work, candidates, timeout)
        self._start(race)
        return race.result

    def round(
        self,
        job: PullJob,
        work: Callable[[Source], Awaitable[bool]],
        timeout: float | None = None,
        members: Iterable[str] | None = None,
        poll: tuple[Any, Any] | None = None,
    ) -> Round:
        """Run `work` for every live member, until each is merged, has denied, has departed or is skipped.

        Args:
            work: returns once the local state includes that of the member: True if the member is a complete holder.
                After the first True, members that miss their progress deadline are skipped.
            timeout: seconds after which the round ends, even if members are still unknown.
            members: by default, all other live members.
            poll: a request and its reply type. In a large network it is first sent to all peers at once, and `work`
                finds each reply in `Source.poll_reply`.
        """
        send = None if poll is None else partial(self.poll, job, *poll)
        peers = self.members() if members is None else members
        started = Round(self._context, job, work, peers, self.is_live, send, timeout)
        self._start(started)
        return started

    def source(self, job: PullJob, peer: str) -> Source:
        """Return a single source, for a feature that schedules its transfers itself."""
        return Source(self._context, job, peer)

    def poll(
        self,
        job: PullJob,
        request: Any,
        reply_type: Any,
        on_reply: Callable[[str, Any], object] = lambda peer, reply: None,
        timeout: float = POLL_TIMEOUT,
    ) -> Deferred[PollResult]:
        """Send a request to all peers, and call `on_reply` with each peer and valid reply as it arrives.

        A peer that is missing from the result is unknown: polls do not carry refusals.
        """
        if self.is_stopped:
            return fail(NotRunning())
        replies: dict[str, Any] = {}
        timeout = max(timeout, self._context.min_timeout())

        def on_answer(peer: str, data: bytes) -> None:
            try:
                replies[peer] = decode(data, reply_type)
            except BadReply:
                self.health.count(job, "bad_replies")
                self.sources.penalise(job.feature, peer)
            else:
                on_reply(peer, replies[peer])

        def on_error(failure: Failure) -> Deferred[PollState]:
            failure.trap(LogError)
            # The delay keeps a caller that repeats unsent polls from spinning.
            return pause(self._shell.clock, timeout).addCallback(lambda _: PollState.NOT_SENT)

        self.health.count(job, "requests")
        sent = maybeDeferred(self._inquiries.poll, msgspec.json.encode(request), job.topic, timeout, on_answer)
        return sent.addErrback(on_error).addCallback(lambda state: PollResult(replies, state))

    def stop(self) -> None:
        """Fail all jobs, and all later ones, with NotRunning."""
        self.is_stopped = True
        for run in [*self.health.running]:
            run.abort(NotRunning())

    def _start(self, run: JobRunner[Any]) -> None:
        if self.is_stopped:
            run.abort(NotRunning())
        else:
            run.start()
