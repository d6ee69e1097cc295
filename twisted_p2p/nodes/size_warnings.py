"""Logs, with a rate limit, the peers whose limit on the size of a message differs from ours."""

from __future__ import annotations

from twisted_p2p.core.actions import SizeMismatch, SizeProblem
from twisted_p2p.net.logratelimit import BoundedLog

REPEAT_INTERVAL = 600.0
"""Seconds until the same problem with the same peer is logged again."""
_TEXTS = {
    SizeProblem.ABOVE_OUR_SETTING: (
        "Peer {peer} sent {size:,} bytes in one line, although this peer's message_max is {message_max:,}. The line "
        "was accepted. Use the same message_max on all peers."
    ),
    SizeProblem.NOT_SENT: (
        "A broadcast of {size:,} bytes is too large for peer {peer}, which reports a gap unless another peer supplies "
        "it. Lower message_max on its sender, or use the same version and line_max on all peers."
    ),
    SizeProblem.REFUSED_BY_PEER: (
        "Peer {peer} closed a link because a line exceeded its line_max. It is no longer sent such large messages. "
        "Use the same version, message_max and line_max on all peers."
    ),
    SizeProblem.REFUSED_BY_US: (
        "Closed the link to peer {peer}, which sent a line that is too long. Use the same version, message_max and "
        "line_max on all peers."
    ),
}


class SizeWarnings:
    """Logs one warning for each peer and problem, up to the rate limit."""

    def __init__(self, message_max: int) -> None:
        self._message_max = message_max
        self._log = BoundedLog("", "more warnings about message_max were not logged.", REPEAT_INTERVAL, is_warning=True)

    def record(self, mismatch: SizeMismatch, now: float) -> None:
        """Log a mismatch, unless it is a repetition or exceeds the rate limit."""
        peer, problem = mismatch.peer, mismatch.problem
        self._log.emit(
            now, _TEXTS[problem], (peer, problem), peer=peer, size=mismatch.size, message_max=self._message_max
        )
