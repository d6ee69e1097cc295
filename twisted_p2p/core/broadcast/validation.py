"""Validates bundles before they are stored and forwarded, and decides about the backlog of an ended ban."""

from __future__ import annotations

import enum
from collections.abc import Callable

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.actions import Bundle, Gap
from twisted_p2p.core.broadcast.originbans import OriginBans
from twisted_p2p.core.interfaces import IMessageLog, Stream
from twisted_p2p.core.turncontext import TurnContext
from twisted_p2p.core.wire import Broadcast


@attrs.define(eq=False, repr=False)
class ValidationRule:
    """The application's rule for valid bundles. A shell passes the same instance to each of its cores.

    Attributes:
        check: Returns whether all messages of a bundle are valid, and raises nothing. None if there is no validator.
        rejected: The number of bundles that `check` has rejected.
    """

    check: Callable[[Bundle], bool] | None = None
    rejected: int = 0

    def accepts(self, bundle: Bundle, is_counted: bool = False) -> bool:
        """Return whether a bundle with a verified signature is valid. `is_counted`: it was rejected before."""
        check = self.check
        if check is None or check(bundle):
            return True
        self.rejected += not is_counted
        return False


class FilterOutcome(enum.Enum):
    """What happens to the next bundle of a stream."""

    ACCEPT = enum.auto()
    STALL = enum.auto()  # the bundle is dropped, and the position stays
    SKIP = enum.auto()  # the bundle is dropped, and the position advances


@attrs.define(eq=False, repr=False)
class BundleFilter:
    """Decides about each bundle when it is next in its stream, so that all peers accept the same prefix."""

    turn: TurnContext
    log: IMessageLog
    rule: ValidationRule
    bans: OriginBans
    skipped: dict[Stream, tuple[int, int]] = attrs.field(factory=dict)
    """The first and last seq of each gap that has yet to be reported. The bundles of one turn share a gap."""

    def decide(self, frame: Broadcast) -> FilterOutcome:
        """Decide about another peer's bundle, whose signature has been verified. An invalid one may cause a ban."""
        if self.bans.is_banned(frame.origin):
            return FilterOutcome.STALL
        self.bans.resume(frame)
        if not self.bans.predates_end(frame):
            bundle = Bundle(frame.origin, frame.epoch, frame.seq, frame.messages)
            if self.rule.accepts(bundle, is_counted=self.bans.is_cause(frame)):
                self.report_gaps()
                return FilterOutcome.ACCEPT
            if not self.bans.excuse(frame):
                self.bans.on_invalid_message(frame.origin, (frame.epoch, frame.seq))
                return FilterOutcome.STALL
        self.turn.counts["bundles_skipped"] += 1
        self.skipped[frame.stream] = self.skipped.get(frame.stream, (frame.seq,))[0], frame.seq
        return FilterOutcome.SKIP

    def report_gaps(self) -> None:
        """Report the skipped bundles. Call this before the log gets a later entry of their streams."""
        if self.skipped:
            skipped, self.skipped = self.skipped, {}
            for stream, (first, last) in skipped.items():
                self.turn.notify(Gap(*stream, first, last, self.log.skip(stream, first, last, self.turn.now)))
