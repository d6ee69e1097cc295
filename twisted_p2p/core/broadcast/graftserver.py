"""Serves GRAFT requests for bundles, and rate-limits repeated requests."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.broadcast.bundleforwarding import EagerPush
from twisted_p2p.core.broadcast.linksendstate import LinkFlow
from twisted_p2p.core.broadcast.streampositions import StreamPositions
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.linkmanager import LinkManager
from twisted_p2p.core.links.linkstate import Link
from twisted_p2p.core.tokenbuckets import OverdraftBucket, TokenBuckets
from twisted_p2p.core.turncontext import TurnContext
from twisted_p2p.core.wire import Graft


@attrs.define(eq=False, repr=False)
class GraftServer:
    """Responds to GRAFTs, and tracks how much each peer has requested."""

    turn: TurnContext
    links: LinkManager
    positions: StreamPositions
    push: EagerPush
    _budgets: dict[str, OverdraftBucket] = attrs.field(factory=dict)
    """Each peer's budget for bundles that it may already have received."""
    _repeats: TokenBuckets = attrs.field(init=False)
    """The rate limit on resending a stream, by link and stream."""
    _refusals: TokenBuckets = attrs.field(init=False)
    """The rate limit on refused requests, by link."""

    def __attrs_post_init__(self) -> None:
        config = self.turn.config
        self._repeats = TokenBuckets(config.grafts_again, config.grafts_again_interval)
        self._refusals = TokenBuckets(config.grafts_refused, config.grafts_again_interval)

    def on_graft(self, link: Link, frame: Graft) -> None:
        """Handle a neighbour's request for streams from the given positions onwards."""
        flow = self.push.flows.get(link.id)
        if flow is None:
            self.turn.counts["graft_by_stranger"] += 1
            return
        flow.on_graft(frame.n)
        if not flow.live:
            # Send nothing before the initial sync, which may reveal that our log is a stale copy.
            self.turn.counts["graft_too_early"] += 1
            return
        sender, is_refused = self.push.sender, False
        for origin, epoch, position in frame.streams:
            stream = (origin, epoch)
            if not self.positions.knows(stream):
                sender.send_floor(link, stream, position)
                continue
            ours = self.positions.of(stream)
            if position == ours:
                flow.mark_level(stream)
                continue
            # A request for a hole in our log gets only a FLOOR, which repeats no bundle.
            is_repeat = position < flow.served.get(stream, 1) and self.push.log.floor(stream, position) == position
            if is_repeat and not self._may_repeat(flow, stream):
                is_refused = True
                continue
            if position < ours and not self._may_serve(link.peer, flow.cursor.get(stream, ours) - position):
                self.turn.counts["grafts_over_rate"] += 1
                continue
            if position < ours:
                sender.send_from(flow, stream, position)
                self.push.events.on_requested(link, stream, ours - 1)
            else:
                flow.wait_at(stream, position)
                sender.send_floor(link, stream, position)
        if is_refused:
            self._count_refusal(link)

    def _may_serve(self, peer: str, bundles: int) -> bool:
        """Return whether `peer` has budget left for bundles that it may already have, and charge `bundles` to it."""
        config, now = self.turn.config, self.turn.now
        bucket = self._budgets.setdefault(peer, OverdraftBucket(config.served_burst, config.served_rate))
        if bucket.seconds_overdrawn(now):
            return False
        bucket.spend(max(0, bundles), now)
        return True

    def _may_repeat(self, flow: LinkFlow, stream: Stream) -> bool:
        """Return whether to resend a stream on a link that has already carried it."""
        key = (flow.link.id, stream)
        if self._repeats.try_take(key, self.turn.now):
            return True
        self.turn.counts["graft_refused"] += 1
        return False

    def _count_refusal(self, link: Link) -> None:
        """Count a refused request for bundles that were already sent, and close the link if it persists.

        The bundles may still be in transit, perhaps for a hundred streams at once. So the limit counts requests rather
        than streams, and old requests expire.
        """
        if not self._refusals.try_take(link.id, self.turn.now):
            self.links.hang_up(link, Reason.ASKS_AGAIN)

    def expire(self) -> None:
        """Drop the rate-limit state of peers whose budgets have refilled."""
        now = self.turn.now
        self._repeats.expire(now)
        self._refusals.expire(now)
        self._budgets = {peer: bucket for peer, bucket in self._budgets.items() if not bucket.is_full(now)}
