"""Logs, with a rate limit, the links that either end has refused to admit."""

from __future__ import annotations

import attrs
from twisted.logger import Logger

from twisted_p2p.core.actions import Refused
from twisted_p2p.net.boundedlog import Budget, Recent

AGAIN = 600.0
"""Seconds until the same peer or address is logged again for the same reason."""

_log = Logger(namespace="p2p")


@attrs.define
class RefusalLog:
    """Logs one line per refusal, up to the rate limit."""

    _budget: Budget = attrs.field(factory=lambda: Budget("{n} more links were refused for similar reasons."))
    _recent: Recent = attrs.field(factory=lambda: Recent(AGAIN))

    def refused(self, refused: Refused, now: float) -> None:
        """Log a refusal, unless it is a repetition or exceeds the rate limit."""
        self._budget.look(now)
        whom, why = refused.peer or refused.host, refused.why.value
        if self._recent.has(whom, why, now) or not self._budget.take(now):
            return
        self._recent.add(whom, why, now)
        peer, host = refused.peer or "an unidentified peer", refused.host or "an unknown address"
        _log.warn("No link with {peer} at {host}: {why}.", peer=peer, host=host, why=why)
