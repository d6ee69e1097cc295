"""Finds out in the background whether a skipped archive responds, so that a broken one never stalls a reader again."""

from collections.abc import Callable, Iterable
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred

from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.archive.client import ArchiveClient

RECOVERY_INTERVAL = 300.0
"""Seconds without a probe after one has succeeded. An archive that responds to nothing else costs a wait each time."""
PARALLEL_MAX = 8


@attrs.define(eq=False, repr=False)
class ArchiveProbes:
    """The probes of one reader.

    Args:
        timeout: seconds for which a probe waits.
        on_response: called with each archive that has responded.
    """

    _asker: ArchiveClient
    _timeout: float
    _on_response: Callable[[str], object]
    _has_succeeded: bool = attrs.field(default=False, init=False)
    _failed: set[str] = attrs.field(factory=set, init=False)
    """The archives that have failed a probe since the last `reset`."""
    _running: dict[str, Deferred[Any]] = attrs.field(factory=dict, init=False)
    _resume_at: float = attrs.field(default=0.0, init=False)

    @property
    def is_undecided(self) -> bool:
        """Whether the first probe of an archive is running, so that it may be slow and not broken."""
        return not self._failed.issuperset(self._running)

    @property
    def is_comparison_due(self) -> bool:
        """Whether an archive has responded, and none is undecided: a slower one would miss this interval's turn."""
        return self._has_succeeded and not self.is_undecided

    def start(self, archives: Iterable[str]) -> None:
        """Probe those of these archives that are not being probed."""
        if self._asker.node.shell.clock.seconds() < self._resume_at:
            return
        for archive in archives:
            if archive not in self._running and len(self._running) < PARALLEL_MAX:
                running = self._running[archive] = Deferred.fromCoroutine(self._probe(archive))
                running.addBoth(self._on_ended, archive)

    async def _probe(self, archive: str) -> None:
        try:
            await self._asker.probe(archive, self._timeout)
        except P2PError, CancelledError:
            self._failed.add(archive)
            return
        self._has_succeeded = True
        self._resume_at = self._asker.node.shell.clock.seconds() + RECOVERY_INTERVAL
        self._on_response(archive)

    def _on_ended(self, result: object, archive: str) -> object:
        del self._running[archive]
        return result

    def reset(self) -> None:
        """End all probes, and forget their results."""
        for running in [*self._running.values()]:
            running.cancel()
        self._has_succeeded = False
        self._failed.clear()
