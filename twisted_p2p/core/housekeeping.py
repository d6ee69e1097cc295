"""What a `PeerCore` forgets after a time: old bundles, peers that left long ago, and penalties."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted_p2p.core.lives import HOUSEKEEPING

if TYPE_CHECKING:
    from twisted_p2p.core.peer import PeerCore
    from twisted_p2p.core.timers import Timer

_EXPIRE_PAUSE = 0.05


class Housekeeping:
    """Has each machine drop what it needs no more."""

    def __init__(self, core: PeerCore) -> None:
        self._core = core
        self._expiring: Timer | None = None
        """When the next part of the log is due; None: all is done."""

    def run(self) -> None:
        """Do it now, and again every so often."""
        core = self._core
        core.turn.timers.after(HOUSEKEEPING, self.run)
        if self._expiring is None:
            self._expire()
        core.lives.absence.note_up()
        core.links.dials.expire()
        core.links.hints.own.clear()
        core.links.arrivals.expire()
        core.conduct.expire()
        core.doorkeeper.expire()
        core.punching.expire()
        core.serving.expire()
        core.receipts.expire()
        core.polls.expire()
        core.spread.new_streams.expire()
        gone = core.membership.expire()
        core.turn.counts["forgotten"] += len(gone)
        if not core.membership.is_sample:
            known, age, epochs = core.membership.entries, core.config.retention_age, core.config.max_epochs // 2
            # Announcements of a stream may stop one run late. A neighbour that received the last one requests the
            # proof of its gap only after the gap timeout.
            grace = HOUSEKEEPING + 2 * core.config.gap_patience
            for stream in core.positions.expire(known, core.turn.now, age, gone, epochs, core.peer, grace):
                core.lives.forget(stream)

    def _expire(self) -> None:
        """A part of what retention no longer keeps at a time, so that nobody waits for it."""
        core, self._expiring = self._core, None
        if core.lives.absence.is_believed and core.log.expire(core.turn.now):
            self._expiring = core.turn.timers.after(_EXPIRE_PAUSE, self._expire)
