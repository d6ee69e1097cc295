"""Passes on a leaving peer's bundles, until a neighbour that stays has them or they stop progressing.

Only a neighbour's position confirms a bundle. A PONG does not: the neighbour may have refused the bundle, or may lack
an earlier one because its link was lazy for a while. A PONG does show that the neighbour knew of our departure before
it began its own, so two peers never rely on each other.

If all neighbours are leaving, the peer looks for another member that stays. It skips that search in an idle network
whose neighbours had everything when they began to leave. If all members that it asks refuse or have gone, the network
is stopping. Only a neighbour with a data directory can then miss the bundles, because it may be restarting. If it
leaves during the handoff, it gets `ping_timeout` to return. What no such neighbour has stored is reported, and so is
what a crashed neighbour lacks.

In `PENDING`, a peer waits until `give_up_reason` or the stall timer returns a `GiveUp`, and then reports
`UnsentAtLeave`. In `CHECKING`, it waits for at most `leave_timeout`. In `COMPLETE`, it announces its departure.

A peer with a data directory loses nothing by leaving, but the network would lack its bundles until its next start,
which may be far off. It therefore passes on its own streams, and those that have advanced in the last two minutes and
whose origins do not stay. It waits for at most `leave_timeout` in any state, does not wait for a failed or restarting
member, and reports no loss.

A neighbour's bundles, receipts and earlier comparisons count as evidence of its positions too. A neighbour that has
started in the last two minutes, and later than this peer, does not confirm what another neighbour lacked when its link
went live: it may have skipped those bundles.
"""

from enum import Enum, auto
from functools import partial
from math import inf

import attrs

from twisted_p2p.core.broadcast.anti_entropy import GossipAntiEntropy
from twisted_p2p.core.broadcast.backlog import Backlog, count_messages
from twisted_p2p.core.broadcast.forwarding import EagerPush
from twisted_p2p.core.broadcast.send_state import LinkFlow
from twisted_p2p.core.config import Config
from twisted_p2p.core.leaving.copies import Holder, NeighbourCopies, first_missing
from twisted_p2p.core.leaving.shortfalls import Shortfalls
from twisted_p2p.core.leaving.successors import SearchState, SuccessorSearch
from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.overlay.redial import Redialler
from twisted_p2p.core.protected_bundles import Stream
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.core.wire import Frontier

SLOWEST_UPLINK = 8_000
"""The bytes per second of the slowest uplink that we wait for. All neighbours share it."""
_QUERY_INTERVAL = 1.0
"""The seconds between two queries for a neighbour's position. A link that takes longer to respond is busy or silent."""

_Ranges = dict[Stream, range]


class HandoffState(Enum):
    """What is known about the peer's bundles. New evidence can lead from each of the last three states to any other."""

    NOT_STARTED = auto()
    PENDING = auto()
    """Bundles might be lost if the peer left now."""
    CHECKING = auto()
    """No bundle is known to be at risk, but the neighbours have not confirmed that since the start."""
    COMPLETE = auto()


class GiveUp(Enum):
    """Why pending bundles are discarded, in the words of the warning."""

    ALONE = "no other peer is connected"
    STALLED = "its neighbours have stopped accepting them"
    EXPIRED = "they have expired"
    ALL_STOPPING = "its remaining neighbours are stopping too"
    UNSTORED = "another peer has stopped without confirming them, and no peer stays to keep them for its restart"
    HURRIED = "the wait was ended"


@attrs.frozen(kw_only=True)
class Outlook:
    """The facts that decide whether to keep waiting for pending bundles.

    Attributes:
        waited: The seconds since the start.
        idle: The seconds since a bundle was last confirmed, or may have been in transit.
        is_late: Whether no neighbour that could take the bundles has responded for `leave_timeout`.
        is_asking: Whether a request to another member is pending, or a neighbour that may be restarting is awaited.
        may_reconnect: Whether a dial is in progress, or a lost neighbour may return.
        needs_neighbours: Whether a neighbour stays, or our own bundles lack even a leaving neighbour's confirmation.
        is_unstorable: Whether the neighbours with a data directory have gone without the bundles, and no member stays.
        fade_timeout: The seconds for which a distant neighbour may be silent; 0 in a LAN.
    """

    waited: float
    idle: float
    is_late: bool
    is_asking: bool
    has_neighbours: bool
    may_reconnect: bool
    needs_neighbours: bool
    is_unstorable: bool = False
    fade_timeout: float = 0.0


def give_up_reason(outlook: Outlook, config: Config) -> GiveUp | None:
    """Return why to discard the pending bundles now, or None to keep waiting."""
    if outlook.idle >= config.leave_timeout + max(config.ping_timeout, outlook.fade_timeout):
        return GiveUp.STALLED if outlook.has_neighbours else GiveUp.ALONE
    if not config.keep_unsent and outlook.waited >= max(config.leave_timeout, config.announce_age):
        return GiveUp.EXPIRED
    if outlook.is_asking:
        return None
    if outlook.is_unstorable and not outlook.needs_neighbours:
        return GiveUp.UNSTORED
    if not outlook.has_neighbours:
        return GiveUp.ALONE if outlook.is_late or not outlook.may_reconnect else None
    return GiveUp.ALL_STOPPING if outlook.is_late and not outlook.needs_neighbours else None


@attrs.define(eq=False, repr=False)
class Handoff:
    """The transfer of a leaving peer's last bundles.

    Attributes:
        failure: Why the wait has been given up; None until then. Late confirmations still change the `state`.
        is_volatile: Whether the log ends with this run, so that the bundles in it would be lost.
    """

    turn: TurnContext
    overlay: Overlay
    push: EagerPush
    backlog: Backlog
    antientropy: GossipAntiEntropy
    copies: NeighbourCopies
    search: SuccessorSearch
    redial: Redialler
    shortfalls: Shortfalls = attrs.field(init=False)
    state: HandoffState = HandoffState.NOT_STARTED
    failure: GiveUp | None = None
    is_volatile: bool = False
    _ends: dict[Stream, int] = attrs.field(factory=dict)
    """Our positions at the start. Later bundles remain the responsibility of the peers that send them."""
    _starts: dict[Stream, int] = attrs.field(factory=dict)
    """The first seq of each of our streams that matters. Every neighbour has joined after the earlier ones."""
    _pending: _Ranges = attrs.field(factory=dict)
    _unstored: _Ranges = attrs.field(factory=dict)
    """What the neighbours that may restart lacked at the last review, if no neighbour stays."""
    _skipped: _Ranges = attrs.field(factory=dict)
    """What absent members lacked at the finish, and newer neighbours have skipped. It causes no wait."""
    _is_last: bool = False
    """Whether no neighbour stayed at the last review."""
    _remaining: float = inf
    _reviewed: int = -1
    """The value of `copies.changes` at the last review."""
    _started_at: float = 0.0
    _silent_since: float = 0.0
    """The start, or the start of the groups' departure if no neighbour has responded since."""
    _busy_at: float = -inf
    """When a bundle was last confirmed, or may have been in transit."""
    _attended_at: float = -inf
    """When a neighbour that stays, and that lacks a pending bundle, was last known to respond."""
    _has_redialled: bool = False
    _stall_timer: Timer | None = None
    _queried: dict[Link, float] = attrs.field(factory=dict)
    """When each link was last queried."""
    _unanswered: dict[Link, None] = attrs.field(factory=dict)
    _answered: dict[Link, None] = attrs.field(factory=dict)
    """The links that have answered a query."""
    _served: dict[Link, None] = attrs.field(factory=dict)
    """The links that were queried after their last bundle."""

    def __attrs_post_init__(self) -> None:
        self.shortfalls = Shortfalls(self.turn, self.backlog.log, self.copies)

    @property
    def is_pending(self) -> bool:
        """Whether bundles might be lost if the peer left now."""
        return self.state is HandoffState.PENDING

    @property
    def has_passed_on_own(self) -> bool:
        """Whether a neighbour has responded since the start, and other peers have confirmed all our own bundles."""
        return bool(self._answered) and not self._unconfirmed()

    def start(self, started_at: float, silent_since: float, is_volatile: bool) -> None:
        """Select the bundles to wait for, and query all neighbours. Idle time counts from `started_at`."""
        positions, bundles, flows = self.push.positions, self.backlog.bundles, self._live_flows()
        self._started_at, self._silent_since, self.is_volatile = started_at, silent_since, is_volatile
        self.copies.keeps_former = True
        self.antientropy.announce_leaving(is_volatile)
        self._ends = {stream: positions.of(stream) for stream in self._select_streams()}
        for stream in bundles.streams():
            first = bundles.unconfirmed.get(stream, positions.of(stream))
            self._starts[stream] = min([first, *(flow.follows_from.get(stream, 1) for flow in flows)])
        self.review()
        for flow in flows:
            self._query(flow)
        if is_volatile and self._unconfirmed() and not self.overlay.active:
            self._has_redialled = True
            self.redial.dial_before_stop()

    def _select_streams(self) -> list[Stream]:
        """Return the streams to pass on. An old stream that the neighbours refuse must not delay every restart."""
        streams = [*self.push.positions.streams()]
        if self.is_volatile:
            return streams
        recent = self.backlog.log.history(self.turn.now, self.turn.config.paused_timeout, None)
        orphaned = {stream for stream in recent if not self.copies.stays(stream[0])}
        return [stream for stream in streams if stream in orphaned or stream[0] == self.push.own[0]]

    @property
    def is_redialling(self) -> bool:
        """Whether a peer that was dialled for the unsent bundles may still respond."""
        return self._has_redialled and self.redial.is_pending()

    def on_neighbour_left(self, link: Link) -> None:
        """Ask a neighbour that is about to close for a confirmation. During the handoff, also await its restart."""
        is_doubted = self.backlog.bundles.unconfirmed or (not link.is_volatile and self.copies.doubted(link))
        if not (link.is_neighbour and self.push.flows[link.id].live and is_doubted):
            return
        self.antientropy.compare(link)  # Its final positions cover only our own and the recent streams.
        if self.is_volatile and self.is_pending and not link.is_volatile:
            self._busy_at = self.turn.now
            self.search.awaited[link.peer] = self.turn.now + self.turn.config.ping_timeout

    def finish(self) -> None:
        """Pass on what other members lack. If no neighbour stays, count that as lost."""
        if not self.turn.config.keep_unsent:
            return
        leavers = [each for each in self._holders(is_leaving=True) if each.link.is_neighbour]
        for holder in self._holders(is_leaving=False) + self.copies.crashed() + leavers:
            self.shortfalls.observe(holder.link, self._ends)
        if self._is_last:
            self._unstored = self.shortfalls.find_unstored(self._unstored, self._ends)
        self._skipped = self._find_skipped()
        if notes := self.shortfalls.encode():
            for flow in self._live_flows():
                self.push.links.send(flow.link, Frontier([], notes=notes))

    # --- what would be lost

    def _live_flows(self) -> list[LinkFlow]:
        return [flow for flow in self.push.flows.values() if flow.live]

    def _holders(self, is_leaving: bool) -> list[Holder]:
        holders = (each for each in self.copies.holders.values() if not each.has_crashed)
        return [each for each in holders if self.copies.is_leaving(each.link) is is_leaving]

    def _unconfirmed(self) -> list[tuple[Stream, range]]:
        """Return our own bundles that no neighbour has confirmed, not even a leaving one."""
        return [
            (stream, range(max(seqs.start, first), seqs.stop))
            for stream in self.backlog.bundles.streams()
            for seqs in self.backlog.bundles.only_copies(stream, self.push.positions.of(stream))
            if (first := self._starts.get(stream, 1)) < seqs.stop
        ]

    def _missing(self, members: list[Holder], sources: list[Holder]) -> _Ranges:
        """Return the retained bundles that one of `members` may lack, and cannot get from `sources`."""
        found = _Ranges()
        for stream in {stream: None for each in members for stream in each.lacks}:
            end = self._ends.get(stream, 1)
            first = first_missing(stream, end, members, sources)
            if first < end and 0 < (first := self.backlog.log.floor(stream, first)) < end:
                found[stream] = range(first, end)
        return found

    def _at_risk(self, with_leavers: bool) -> _Ranges:
        """Return the bundles of all origins that no neighbour that stays is known to have.

        Args:
            with_leavers: If no such neighbour is connected, include what the leaving neighbours will not pass on.
        """
        staying = self._holders(is_leaving=False)
        if not self.is_volatile:
            staying = [each for each in staying if self.copies.stays(each.link.peer)]  # A failed one can catch up.
        if connected := [each for each in staying if each.link.is_neighbour]:
            return self._missing(staying, connected)
        unspread = self._missing(self._holders(is_leaving=True), []) if with_leavers else {}
        return unspread | self._missing(staying, staying)

    def _restarting(self) -> list[Holder]:
        return [each for each in self.copies.holders.values() if self.copies.may_restart(each.link)]

    def _find_unstored(self) -> _Ranges:
        return self._missing(self._restarting(), self._restarting()) if self._is_last and self.is_volatile else {}

    def _find_skipped(self) -> _Ranges:
        """Return what an absent member lacks, and all neighbours ahead of it have skipped by joining later."""
        restarting = self._restarting()
        if not (missing := self.shortfalls.find_missed(self._ends) | self._missing(restarting, restarting)):
            return {}
        staying = [each for each in self._holders(is_leaving=False) if each.link.is_neighbour]
        baselines = {each: self._baseline_of(each) for each in restarting + staying}
        found = _Ranges()
        for stream, seqs in missing.items():
            ahead = [each for each in baselines if each.lacks.get(stream, seqs.stop) > seqs.start]
            if ahead and not self.copies.stays(stream[0]):
                found[stream] = range(seqs.start, min(seqs.stop, *(baselines[each].get(stream, 1) for each in ahead)))
        return found

    def _baseline_of(self, holder: Holder) -> dict[Stream, int]:
        """Estimate where a new peer has begun. One that has merely restarted was a member before the bundles came."""
        now, entry = self.turn.now, self.copies.membership.entries.get(holder.link.peer)
        if not holder.is_new or entry is None or entry.known_at == -inf:
            return {}
        later = self.backlog.log.history(now, now - entry.known_at, None)
        return {stream: min(seq, later.get(stream, seq)) for stream, seq in (self._ends | holder.skipped).items()}

    def _with_recent(self, at_risk: _Ranges) -> _Ranges:
        """Add the recent bundles. A member that we cannot reach may lack any of them, if it was never a neighbour."""
        found = dict(at_risk)
        for stream, first in self.backlog.log.history(self.turn.now, self.turn.config.paused_timeout, None).items():
            end = self._ends.get(stream, 1)
            found[stream] = range(min(first, at_risk[stream].start if stream in at_risk else end), end)
        return found

    def count_messages(self, with_unstored: bool = True) -> int:
        """Return the number of messages that would be lost now. A lone peer's dictionary writes do not count."""
        if not self.is_volatile:
            return 0
        with_leavers = self.search.has_unreachable or bool(self.search.asked)
        at_risk = self._at_risk(with_leavers) if self.is_pending else {}
        is_cut_off = self.is_pending and self.failure is GiveUp.ALONE and self.search.has_unreachable
        if is_cut_off and not self._holders(is_leaving=False):
            at_risk = self._with_recent(at_risk)
        for stream, seqs in self._unstored.items() if with_unstored else ():
            at_risk[stream] = max(seqs, at_risk.get(stream, seqs), key=len)
        # An origin that stays keeps its own bundles.
        lost = [(stream, seqs) for stream, seqs in at_risk.items() if not self.copies.stays(stream[0])]
        for stream, seqs in self._unconfirmed() if self.is_pending else ():
            end = at_risk[stream].start if stream in at_risk else seqs.stop
            lost.append((stream, range(seqs.start, min(seqs.stop, end))))
        skipped = dict(self._skipped) if with_unstored else {}
        for stream, counted in lost:
            if stream in skipped:
                skipped[stream] = range(skipped[stream].start, min(skipped[stream].stop, counted.start))
        lost += skipped.items()
        return sum(count_messages(self.backlog.log, *each, with_writes=bool(self._queried)) for each in lost)

    def review(self) -> None:
        """Update the `state`, and record any progress."""
        if self._reviewed == self.copies.changes:
            return
        self._reviewed = self.copies.changes
        self._is_last = not any(each.link.is_neighbour for each in self._holders(is_leaving=False))
        self._unstored = self._find_unstored()
        self._pending = self._unstored | self._at_risk(with_leavers=not self.search.has_found_all_leaving)
        unconfirmed = self._unconfirmed()
        self._note_progress([*unconfirmed, *self._pending.items()])
        self._pending = dict(unconfirmed) | self._pending
        if self._pending or (self.search.state is not SearchState.EXHAUSTED and self._may_be_unspread()):
            self.state = HandoffState.PENDING
        else:
            self.state = HandoffState.COMPLETE if self._is_confirmed() else HandoffState.CHECKING

    def _may_be_unspread(self) -> bool:
        """Return whether a distant member may lack recent bundles. Its own neighbours may have left them to us."""
        is_recent = self.copies.accepted_at > self._started_at - self.turn.config.paused_timeout
        # A failed member's link may still be open.
        living = (link for link in self.overlay.active.values() if self.copies.membership.is_alive(link.peer))
        return is_recent and bool(self._holders(is_leaving=True)) and all(map(self.copies.is_leaving, living))

    def _are_all_leaving(self) -> bool:
        return all(map(self.copies.is_leaving, self.overlay.active.values()))

    def _is_confirmed(self) -> bool:
        """Return whether the evidence is recent enough: it comes from neighbours that have answered a query."""
        staying = self._holders(is_leaving=False)
        if answered := [each for each in staying if each.link.is_neighbour and each.link in self._answered]:
            return not self._missing(staying, answered)
        if self._answered and not self.is_volatile:
            # A silent neighbour is known to have the bundles. Should it fail, our log still has them.
            return all(self.copies.is_leaving(link) or self._is_silent(link) for link in self.overlay.active.values())
        has_searched = self.search.state is not SearchState.NOT_STARTED and bool(self._holders(is_leaving=True))
        return (bool(self.overlay.active) or has_searched) and self._are_all_leaving()

    def _note_progress(self, pending: list[tuple[Stream, range]]) -> None:
        remaining = sum(len(seqs) for _, seqs in pending)
        if remaining and (remaining < self._remaining or self._stall_timer is None):
            if self._stall_timer is not None:
                self._stall_timer.cancel()
                self._busy_at = self.turn.now
            stream, seqs = pending[0]
            size = sum(map(len, self.backlog.log.read(stream, seqs.start, 1)[:1])) * max(1, len(self.push.flows))
            # A comparison takes two round trips, each of which may be queued behind a bundle.
            timeout = self.turn.config.paused_timeout + 2 * size / SLOWEST_UPLINK
            self._stall_timer = self.turn.timers.after(timeout, self._on_stalled, detects_failure=True)
        self._remaining = remaining

    def _on_stalled(self) -> None:
        self.failure = self.failure or GiveUp.STALLED

    # --- waiting

    def poll(self, has_hope: bool) -> None:
        """Query and seek neighbours, and give up if that has failed. `has_hope`: there is a neighbour, or a dial."""
        now = self.turn.now
        self._query_neighbours()
        if not self.is_pending:
            self._reviewed = -1  # A neighbour may have fallen silent.
            return
        if self._is_attended():
            self._attended_at = now
            if any(map(self.copies.is_leaving, self.overlay.active.values())):
                self._busy_at = now  # The bundles may be on their way from that neighbour.
        is_late = now - max(self._started_at, self._busy_at, self._attended_at) >= self.turn.config.leave_timeout
        self._seek_neighbours(is_late)
        if self.is_pending:
            self.failure = give_up_reason(self._outlook(is_late, has_hope), self.turn.config)

    def _seek_neighbours(self, is_late: bool) -> None:
        search = self.search
        had_found_all_leaving = search.has_found_all_leaving
        is_attended = self._attended_at == self.turn.now
        if not (self._unconfirmed() or self._unstored):
            search.awaited.clear()
        search.review_requests()
        if is_late:
            search.stop(keeps_requests=bool(self._pending))
        elif not is_attended:
            search.ask(holder.link.peer for holder in self._holders(is_leaving=False))
        if not is_attended:
            search.redial()
        if search.has_found_all_leaving != had_found_all_leaving:
            self._reviewed = -1
            self.review()

    def _outlook(self, is_late: bool, has_hope: bool) -> Outlook:
        has_neighbours = bool(self.overlay.active)
        began_at = self._silent_since if is_late and not has_neighbours else self._started_at
        # A link that breaks during the transfer can be dialled again only after a backoff.
        may_return = self._busy_at > -inf and self.copies.membership.live_peers.living > 0
        may_store = any(map(self.copies.may_restart, self.overlay.active.values()))
        return Outlook(
            waited=self.turn.now - self._started_at,
            idle=self.turn.now - max(began_at, self._busy_at),
            is_late=is_late,
            is_asking=bool(self.search.asked or self.search.awaited),
            has_neighbours=has_neighbours,
            may_reconnect=has_hope or may_return,
            needs_neighbours=not self._are_all_leaving() or bool(self._unconfirmed()),
            is_unstorable=bool(self._unstored) and self.search.has_found_all_leaving and not may_store,
            fade_timeout=max(map(self.push.links.pings.fades.silence_timeout, self.overlay.active), default=0.0),
        )

    def _is_silent(self, link: Link) -> bool:
        """Return whether a query is overdue, and neither a received byte nor the data before the query explains it."""
        if link not in self._unanswered:
            return False
        since = max(self._queried[link] + link.timing.payload / SLOWEST_UPLINK, link.timing.received_at)
        return self.turn.now > since + _QUERY_INTERVAL

    def _is_attended(self) -> bool:
        """Return whether a neighbour that stays may still take a pending bundle."""
        for link in self.overlay.active.values():
            holder = self.copies.holders.get(link.peer)
            if self.copies.is_leaving(link) or self._is_silent(link):
                continue
            if holder is None or holder.link is not link:
                return True  # Its initial sync is in progress.
            if any(holder.skipped.get(stream, 1) <= seqs.start for stream, seqs in self._pending.items()):
                return True
        return False

    def _query_neighbours(self) -> None:
        """Query each neighbour once it has been sent everything, and otherwise one neighbour at each interval."""
        now, flows = self.turn.now, self._live_flows()
        if not (self._unconfirmed() or self._unstored) or any(not self.copies.is_leaving(flow.link) for flow in flows):
            flows = [flow for flow in flows if not self.copies.is_leaving(flow.link)]
        for flow in flows:
            link, is_owed = flow.link, any(stream in self._pending for stream in flow.owed)
            is_slow = link in self._unanswered and self._queried[link] < now - _QUERY_INTERVAL
            if is_owed or (is_slow and not self._is_silent(link)):
                self._busy_at = now
            if is_owed:
                self._served.pop(link, None)
            elif link not in self._served and link not in self._unanswered:
                self._query(flow)
        idle = [flow for flow in flows if flow.link not in self._unanswered]
        if idle and now >= max(self._queried.values(), default=-inf) + _QUERY_INTERVAL:
            self._query(min(idle, key=lambda flow: self._queried.get(flow.link, -inf)))

    def _query(self, flow: LinkFlow) -> None:
        """Compare positions. The PONG shows that the neighbour has read the query, so that queries cannot pile up."""
        link = flow.link
        self._queried[link] = self.turn.now
        self._unanswered[link] = None
        if not any(stream in self._pending for stream in flow.owed):
            self._served[link] = None
        self.antientropy.compare(link)
        self.push.links.pings.ping(link, partial(self._on_pong, link))

    def _on_pong(self, link: Link) -> None:
        self._unanswered.pop(link, None)
        self._answered[link] = None
        self._reviewed = -1
