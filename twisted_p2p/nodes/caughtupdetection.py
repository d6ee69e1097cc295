"""Implements `when_caught_up`: detects when a peer has received the messages that the other members had."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.queries import is_catching_up, is_stream_blocked, positions_of
from twisted_p2p.core.shellinterface import IPeerShell
from twisted_p2p.core.statussnapshot import is_synchronised
from twisted_p2p.errors import NotRunning
from twisted_p2p.nodes.directmessaging import Direct
from twisted_p2p.nodes.neighboursyncwait import CHECK_INTERVAL, FIRST_LINK_TIMEOUT, NeighbourWait
from twisted_p2p.nodes.pull.allmemberspull import Round
from twisted_p2p.nodes.pull.jobtypes import PullJob
from twisted_p2p.nodes.pull.puller import Puller
from twisted_p2p.nodes.pull.sourceclient import Source
from twisted_p2p.nodes.pull.sourcefailures import BadReply
from twisted_p2p.nodes.streampositionsrequest import (
    PAGE_BYTES,
    TOPIC,
    PositionsPage,
    answer_positions,
    request_positions,
)
from twisted_p2p.nodes.synccompletionwait import Completion
from twisted_p2p.nodes.syncroundprobe import ask_summary
from twisted_p2p.nodes.timedwaits import pause

__all__ = ["FIRST_LINK_TIMEOUT", "CatchingUp"]

JOB = PullJob("log", "when_caught_up", TOPIC, is_lookup=True, retries=False)
SETTLED_AFTER = 60.0
"""Seconds after a restart from which a peer counts as a complete holder without a round of its own."""
_BUNDLE_BYTES = 1_024
"""The progress that one received bundle counts as."""


class CatchingUp:
    """Requests every member's stream positions, and waits until the overlay has delivered up to them.

    Messages that are broadcast after a member has replied do not count: a busy network always has new ones.

    Args:
        neighbours: the first step of every wait.
        restarted_at: returns when the peer resumed an earlier membership, or minus infinity.
    """

    def __init__(
        self, shell: IPeerShell, puller: Puller, neighbours: NeighbourWait, restarted_at: Callable[[], float]
    ) -> None:
        self._shell, self._puller, self._restarted_at = shell, puller, restarted_at
        self._completion = Completion(shell, puller, neighbours, self._start_round)
        self._has_caught_up = False

    @property
    def skipped(self) -> dict[str, str]:
        """The members that the latest successful call skipped, with the reason."""
        return self._completion.skipped

    def wait(self, timeout: float | None) -> Deferred[None]:
        """Return a Deferred that fires once the peer has caught up.

        It fails with NotCaughtUp after `timeout` seconds, and with NotRunning if the peer stops first.
        """
        return self._completion.wait(timeout, f"Not caught up within {timeout or 0:g} s").addCallback(self._on_done)

    def end(self) -> None:
        """Fail all pending waits, because the peer has stopped."""
        self._completion.end(NotRunning())

    def _on_done(self, _: None) -> None:
        self._has_caught_up = True

    def answer(self, direct: Direct) -> Any:
        """Handle another peer's request for the stream positions."""
        core = self._shell.core
        # Restarted peers may find each other first, and agree although all of them have missed messages.
        is_settled = self._has_caught_up or self._shell.clock.seconds() >= self._restarted_at() + SETTLED_AFTER
        is_complete = is_settled and is_synchronised(core) and not is_catching_up(core)
        return answer_positions(core, direct.message, is_complete)

    def _start_round(self) -> Round:
        poll = request_positions(self._shell.core), PositionsPage
        return self._puller.round(JOB, self._follow_member, poll=poll)

    async def _follow_member(self, source: Source) -> bool:
        """Wait until this peer has reached the positions of one member. Return whether that is a complete holder."""
        page: PositionsPage | None = source.poll_reply
        after: Stream = ("", 0)
        count = 0
        while True:
            if page is None:
                request = request_positions(self._shell.core, after, is_direct=True)
                page = await ask_summary(self._shell, source, request, PositionsPage, PAGE_BYTES)
            targets = {(origin, epoch): position for origin, epoch, position in page.streams}
            count += len(targets)
            if page.has_more and (max(targets, default=after) <= after or count > self._shell.core.config.max_streams):
                raise BadReply("its list of stream positions does not end")
            await self._reach(targets, source)
            if not page.has_more:
                return page.is_complete
            page, after = None, max(targets)

    async def _reach(self, targets: dict[Stream, int], source: Source) -> None:
        missing = self._count_missing(targets)
        while missing:
            source.reason = f"it has {sum(missing.values()):,} bundles of messages that have not arrived here"
            # A position that no neighbour confirms may be invented, so new broadcasts are no progress towards it.
            confirmed = [stream for stream in missing if is_catching_up(self._shell.core, stream)]
            await pause(self._shell.clock, CHECK_INTERVAL)
            before, missing = missing, self._count_missing(targets)
            source.progress(_BUNDLE_BYTES * sum(before[stream] - missing.get(stream, 0) for stream in confirmed))

    def _count_missing(self, targets: dict[Stream, int]) -> dict[Stream, int]:
        """Return the number of missing bundles by stream, without the streams that this peer refuses or has expired."""
        core = self._shell.core
        positions = positions_of(core)
        return {
            stream: target - ours
            for stream, target in targets.items()
            if (ours := positions.of(stream)) < target and not is_stream_blocked(core, stream)
        }
