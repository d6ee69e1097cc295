"""The wait behind `when_complete` and `when_caught_up`. docs/guides/dictionary.md defines the guarantee."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from math import inf
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.queries import directory_of
from twisted_p2p.core.shellinterface import IPeerShell
from twisted_p2p.errors import NotCaughtUp, NotRunning
from twisted_p2p.nodes.neighboursyncwait import CHECK_INTERVAL, FIRST_LINK_TIMEOUT, NeighbourWait
from twisted_p2p.nodes.pull.allmemberspull import Round
from twisted_p2p.nodes.pull.jobtypes import RoundResult, describe
from twisted_p2p.nodes.pull.puller import Puller
from twisted_p2p.nodes.timedwaits import pause

ADVANCING = 2.0
"""A new round waits while an earlier one has made progress within this many seconds: both would fetch the same data."""
RELINKED_WITHIN = 10.0
"""Seconds that a peer waits for a new link after all its neighbours have failed during a round."""
REPEAT_DELAY = 2.0
"""Seconds before a round is repeated because known holders were not among its members."""
FAILED = "declared failed during the round"
CUT_OFF = "not asked, because this peer has no link"
RETRY_ADVICE = " Retry, or use a longer timeout."
_CHECK_INTERVAL = 0.25

T = TypeVar("T")


@attrs.define(eq=False, repr=False)
class _SharedRound:
    """A round and the calls that were made before it began. `round` is None until then."""

    waiters: list[Deferred[RoundResult]] = attrs.field(factory=list)
    round: Round | None = None


async def _none_missed() -> Mapping[str, str]:
    return {}


class Completion:
    """Waits until a round that began after the call has accounted for every live member.

    Args:
        start_round: starts one round.
        find_missed: after a round without a complete holder, returns holders that were not among its members.

    Attributes:
        skipped: the members that the latest successful call did not merge, with the reason.
    """

    def __init__(
        self,
        shell: IPeerShell,
        puller: Puller,
        neighbours: NeighbourWait,
        start_round: Callable[[], Round],
        find_missed: Callable[[], Coroutine[Any, Any, Mapping[str, str]]] = _none_missed,
    ) -> None:
        self._shell, self._puller, self._neighbours, self._clock = shell, puller, neighbours, shell.clock
        self._start_round, self._find_missed = start_round, find_missed
        self.skipped: dict[str, str] = {}
        self._rounds: list[_SharedRound] = []
        """The rounds, oldest first. Only the last round may not have started yet."""
        self._timer: IDelayedCall | None = None
        self._missed: Mapping[str, str] = {}
        self._ended: NotRunning | None = None

    @property
    def progressed_at(self) -> float | None:
        """When a running round last made progress; None if no round is running."""
        return max((each.round.progressed_at for each in self._rounds if each.round is not None), default=None)

    def outstanding(self) -> dict[str, str]:
        """Return the members that the newest running round waits for, with the reason."""
        running = [each.round for each in self._rounds if each.round is not None]
        return running[-1].outstanding() if running else {**self._missed}

    def _timeout_error(self, subject: str) -> NotCaughtUp:
        """Return the error for a call that times out now. `subject` begins its text."""
        unknown = self.outstanding()
        cause = f"the state of {describe(unknown)} is unknown" if unknown else "the members have not replied yet"
        error = NotCaughtUp(f"{subject}: {cause}.{RETRY_ADVICE}")
        error.unknown = unknown
        return error

    def wait(self, timeout: float | None, subject: str) -> Deferred[None]:
        """Return a Deferred that fires after a successful round, or fails with NotAMember, NotCaughtUp or NotRunning.

        Args:
            subject: begins the text of the timeout error.
        """
        until = inf if timeout is None else self._clock.seconds() + timeout
        return self._puller.expulsion.run(lambda: Deferred.fromCoroutine(self._wait(until, subject)))

    def end(self, error: NotRunning) -> None:
        """Fail all current and later calls."""
        self._ended = error
        for shared in [*self._rounds]:
            self._settle(Failure(error), shared)

    async def _wait(self, until: float, subject: str) -> None:
        linked_within, failed = FIRST_LINK_TIMEOUT, dict[str, str]()
        while True:
            await self._neighbours.wait(until, subject, linked_within)
            if self._ended is not None:
                raise self._ended
            if self._neighbours.is_alone:
                self.skipped = failed
                return
            if self._neighbours.is_cut_off:
                self.skipped = failed | dict.fromkeys(self._puller.members(), CUT_OFF)
                return
            result = await self._within(Deferred.fromCoroutine(self._join_while_linked()), until, subject)
            if result is None:
                linked_within = 0.0
                continue
            core = self._shell.core
            newly_failed = dict.fromkeys(filter(directory_of(core).has_failed, result.departed), FAILED)
            failed = {peer: FAILED for peer in failed if peer not in result.merged} | newly_failed
            if not result.complete_holders:
                if newly_failed:
                    # The fault may be in this peer's own connection, and then the members return.
                    linked_within = min(RELINKED_WITHIN, until - self._clock.seconds() - CHECK_INTERVAL)
                    continue
                self._missed = await self._within(Deferred.fromCoroutine(self._find_missed()), until, subject)
                if self._missed:
                    await self._within(pause(self._clock, REPEAT_DELAY), until, subject)
                    continue
            self._missed = {}
            self.skipped = failed | {**result.skipped}
            return

    async def _join_while_linked(self) -> RoundResult | None:
        """Return the result of a new round; None after `FIRST_LINK_TIMEOUT` without a link and without progress."""
        waiter, linked_at, is_abandoned = self._join(), self._clock.seconds(), False
        timer: IDelayedCall

        def check() -> None:
            nonlocal timer, linked_at, is_abandoned
            now = self._clock.seconds()
            linked_at = linked_at if self._neighbours.is_cut_off else now
            if now < max(linked_at, self.progressed_at or linked_at) + FIRST_LINK_TIMEOUT:
                timer = self._clock.callLater(_CHECK_INTERVAL, check)
            else:
                is_abandoned = True
                waiter.cancel()

        timer = self._clock.callLater(_CHECK_INTERVAL, check)
        try:
            return await waiter
        except CancelledError:
            if is_abandoned:
                return None
            raise
        finally:
            if timer.active():
                timer.cancel()

    async def _within(self, waiting: Deferred[T], until: float, subject: str) -> T:
        if until == inf:
            return await waiting
        errors: list[NotCaughtUp] = []

        def on_timeout() -> None:
            errors.append(self._timeout_error(subject))  # the cancellation ends the round, so its state is read first
            waiting.cancel()

        timer = self._clock.callLater(max(0.0, until - self._clock.seconds()), on_timeout)
        try:
            return await waiting
        except CancelledError:
            if errors:
                raise errors[0] from None
            raise
        finally:
            if timer.active():
                timer.cancel()

    # --- sharing rounds between calls

    def _join(self) -> Deferred[RoundResult]:
        if not self._rounds or self._rounds[-1].round is not None:
            self._rounds.append(_SharedRound())
        shared = self._rounds[-1]

        def leave(waiter: Deferred[RoundResult]) -> None:
            shared.waiters.remove(waiter)
            if not shared.waiters:
                self._drop(shared)

        waiter: Deferred[RoundResult] = Deferred(leave)
        shared.waiters.append(waiter)
        self._schedule(0.0)
        return waiter

    def _schedule(self, delay: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        is_due = bool(self._rounds) and self._rounds[-1].round is None
        self._timer = self._clock.callLater(delay, self._begin_next) if is_due else None

    def _begin_next(self) -> None:
        self._timer, progressed_at = None, self.progressed_at
        if progressed_at is not None and self._clock.seconds() < progressed_at + ADVANCING:
            self._schedule(_CHECK_INTERVAL)
            return
        shared = self._rounds[-1]
        shared.round = self._start_round()
        shared.round.result.addBoth(self._settle, shared)

    def _settle(self, result: RoundResult | Failure, shared: _SharedRound) -> None:
        """Pass on the result of a round. It also satisfies the calls that wait for older rounds."""
        if shared not in self._rounds:
            return
        settled = self._rounds[: self._rounds.index(shared) + 1]
        for each in settled:
            self._drop(each)
        for each in settled:
            while each.waiters:
                each.waiters.pop(0).callback(result)  # a Failure runs the errbacks

    def _drop(self, shared: _SharedRound) -> None:
        if shared in self._rounds:
            self._rounds.remove(shared)
            if shared.round is not None:
                shared.round.result.cancel()
            self._schedule(0.0)
