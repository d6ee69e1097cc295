"""Finds out in the background whether a skipped archive responds, so that a broken one never stalls a reader again."""

from __future__ import annotations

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
    has_succeeded: bool = attrs.field(default=False, init=False)
    """Whether an archive has responded since the caller last cleared this."""
    _running: dict[str, Deferred[Any]] = attrs.field(factory=dict, init=False)
    _resume_at: float = attrs.field(default=0.0, init=False)

    @property
    def is_running(self) -> bool:
        """Whether a probe awaits its response."""
        return bool(self._running)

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
        except (P2PError, CancelledError):
            return
        self.has_succeeded = True
        self._resume_at = self._asker.node.shell.clock.seconds() + RECOVERY_INTERVAL
        self._on_response(archive)

    def _on_ended(self, result: object, archive: str) -> object:
        del self._running[archive]
        return result

    def cancel(self) -> None:
        """End all probes."""
        for running in [*self._running.values()]:
            running.cancel()
