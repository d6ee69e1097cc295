"""Logs, with a rate limit, the links that either end has refused to admit."""

from __future__ import annotations

import attrs
from twisted.logger import Logger

from twisted_p2p.core.actions import AdmissionRefused
from twisted_p2p.net.boundedlog import LogBudget, RepeatFilter

REPEAT_INTERVAL = 600.0
"""Seconds until the same peer or address is logged again for the same reason."""

_log = Logger(namespace="p2p")


@attrs.define
class RefusalLog:
    """Logs one line per refusal, up to the rate limit."""

    _budget: LogBudget = attrs.field(factory=lambda: LogBudget("{n} more links were refused for similar reasons."))
    _recent: RepeatFilter = attrs.field(factory=lambda: RepeatFilter(REPEAT_INTERVAL))

    def record(self, refused: AdmissionRefused, now: float) -> None:
        """Log a refusal, unless it is a repetition or exceeds the rate limit."""
        self._budget.advance_period(now)
        subject, why = refused.peer or refused.host, refused.why.value
        if self._recent.is_recent(subject, why, now) or not self._budget.take(now):
            return
        self._recent.add(subject, why, now)
        peer, host = refused.peer or "an unidentified peer", refused.host or "an unknown address"
        _log.warn("No link with {peer} at {host}: {why}.", peer=peer, host=host, why=why)
