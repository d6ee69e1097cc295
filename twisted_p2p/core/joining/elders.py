"""Finds the history that a new peer's neighbours lack, because they have joined after it was sent.

If the baseline begins a stream after its first bundle, the peer also asks the *elders*: the member that it has
contacted, the oldest members, and the origins of such streams. It asks them all at once, on links that are not
neighbour links, so that a fleet that starts together does not displace their neighbours. It becomes the neighbour of an
elder only to fetch what that elder has offered.

An elder that fails, or has no link after `refill_interval`, is replaced by the next, up to eight elders in all. The
search ends when all streams start at 1, when all elders have answered or failed, or after `handshake_timeout`. A
further page renews that timeout, up to three times its length. If a member that has answered was running for all of the
history, each elder has only a quarter of `handshake_timeout` to open its link.

A restart makes a holder look young. If no member that has answered was running for all of the history, the search is
therefore *widened* to the next oldest members, eight at a time. That lasts at most a quarter of `handshake_timeout`.

A peer that leaves during the search adopts the baseline at once if it is already ready or has bundles to hand over.
Otherwise it adopts none, so that its next start requests the history again.

While no neighbour supplies a stream's history, the new peer sends urgent neighbour requests to the member that has
offered it: the first within half of `refused_pause`, and then about one per `refused_pause`. If that member replies
with `#FLOOR` before any of the history has arrived, the search for the dropped bundles lasts only twice
`graft_timeout`.

A returning peer also links to the elders, one after the other, while no neighbour has an idle stream that it has
missed. The usual search compares digests, and so cannot find the holder of a stream that has left them.

No elder is asked if the neighbours' offers add up to the requested `count`, or if two neighbours have run for all of
the requested `age`. A member's start is taken to be the lowest of its incarnation and its epochs.
"""

from bisect import bisect_right
from collections.abc import Container, Iterable, Iterator, Sequence
from heapq import nsmallest
from itertools import islice
from math import inf

import attrs

from twisted_p2p.core.actions import HistoryUnreachable, Reason
from twisted_p2p.core.broadcast.state_transfer import Baseline
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.links.link_manager import LinkManager
from twisted_p2p.core.links.link_state import Link, LinkPurpose
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.core.wire import GiveNodesInNetwork, History, NodesInNetwork, Record

_OLDEST = 3
"""The number of oldest members to ask. One is not enough, because it may retain little, or have a wrong clock."""
_ORIGINS = 2
"""The number of origins to ask, oldest first. An origin may retain what the oldest members have dropped."""
MAX_ELDERS = 8
"""The most members that one join asks besides its neighbours, including those that replace a failed or slow one."""
_MAX_WIDENED = 32
"""The same for a widened search."""
_MAX_TIMEOUTS = 3
"""A search lasts at most this many handshake timeouts, so that an elder with endless pages cannot prevent the join."""
_BRIEF_WAIT = 0.25
"""The share of a handshake timeout in which an elder must open its link, once retention explains what is missing.

A dead or firewalled member would otherwise delay each join by a whole timeout, for as long as it is listed.
"""
_REVIEW_INTERVAL = 0.1
"""The seconds between the checks for failed dials and closed links."""
_SUFFICIENT_SOURCES = 2
"""The number of neighbours that must have run for all of a history's `age`. One alone may retain little."""
_USABLE_PURPOSES = LinkPurpose.GENESIS, LinkPurpose.PROBE, LinkPurpose.TALK
"""The links that can carry a request for a page, and then a neighbour request, which only the dialler may send."""


@attrs.define(eq=False, repr=False)
class _Query:
    """The request to one elder.

    Attributes:
        after: The `after` of the latest request for a page.
        dialled: Whether the link was opened for this request, and is therefore closed after it.
    """

    since: float
    link: Link | None = None
    after: str = ""
    dialled: bool = False


@attrs.define(eq=False, repr=False)
class ElderSearch:
    """Asks elders where the requested history starts, and links to the members that hold it."""

    turn: TurnContext
    membership: Membership
    links: LinkManager
    overlay: Overlay
    baseline: Baseline
    is_hurried: bool = False
    """Whether the application's join is about to time out."""
    _pending: dict[str, _Query] = attrs.field(factory=dict)
    _ended: dict[str, _Query] = attrs.field(factory=dict)
    _answered: set[str] = attrs.field(factory=set)
    """The neighbours and elders that have sent their offer."""
    _by_age: dict[str, int] = attrs.field(factory=dict)
    """The live members with their earliest known date in ms, oldest first."""
    _origins: list[str] = attrs.field(factory=list)
    """The origins of the incomplete streams, sorted like the pages."""
    _contact: str = ""
    _is_widened: bool = False
    _deadline: float = 0.0
    _last_deadline: float = 0.0
    _timer: Timer | None = None
    _records: dict[str, Record] = attrs.field(factory=dict)
    """The records of the elders, because a partial directory may lack or evict them."""
    _insists_at: dict[str, float] = attrs.field(factory=dict)
    """When each holder of history may next get an urgent neighbour request."""
    _bridged_at: dict[str, float] = attrs.field(factory=dict)
    """The elders that got such a request for an idle stream within the gap timeout, with the time."""

    # --- asking

    def start(self, sources: Sequence[Link], silent: Iterable[str], contact: str) -> None:
        """Ask elders if the offers of the neighbours on `sources` may be incomplete. Then complete the baseline.

        Args:
            silent: The neighbours that have not responded. A stalled one would delay the join a second time.
            contact: The member through which this peer joins, or "".
        """
        self._ended = {peer: _Query(self.turn.now) for peer in silent}
        self._answered, self._contact, self._is_widened = {link.peer for link in sources}, contact, False
        self._origins = [] if self._covers_age(sources) else self._incomplete_origins()
        if self._origins:
            dates = sorted((self._earliest_date(record.peer), record.peer) for record in self.membership.others())
            self._by_age = {peer: date for date, peer in dates}
        timeout = self.turn.config.handshake_timeout
        self._deadline, self._last_deadline = self.turn.now + timeout, self.turn.now + _MAX_TIMEOUTS * timeout
        self._review()

    @property
    def _wanted(self) -> History:
        return self.baseline.wanted or History()

    def _covers_age(self, sources: Sequence[Link]) -> bool:
        """Return whether enough sources have run for all of the requested age, each by its own clock."""
        age = inf if self._wanted.age is None else self._wanted.age
        uptimes = [link.date - link.record.incarnation for link in sources if link.record and link.date]
        return sum(uptime >= age * 1000 for uptime in uptimes) >= _SUFFICIENT_SOURCES

    def _incomplete_origins(self) -> list[str]:
        if self._wanted.count is not None and self.baseline.count_history() >= self._wanted.count:
            return []
        return sorted({origin for origin, _ in self.baseline.incomplete_streams()})

    def _earliest_date(self, peer: str) -> int:
        """Return since when a peer is known to be a member. A restart renews its incarnation, but keeps its epochs."""
        return min([self.membership.entries[peer].record.incarnation, *self.baseline.positions.epochs_of(peer)])

    def _review(self) -> None:
        """Ask the elders that are due, and finish once nothing more can be gained."""
        if self._timer is not None:
            self._timer.cancel()
        if self.overlay.leaving and self._origins and not (self.baseline.is_ready or self.baseline.push.undistributed):
            self._abandon()
            return
        # A leaving peer must hand over its messages, and its links carry none until the baseline is complete.
        if self._origins and self.turn.now < self._deadline and not (self.overlay.leaving or self.is_hurried):
            for peer, query in [*self._pending.items()]:
                if not self._advance(peer, query):
                    self._ended[peer] = self._pending.pop(peer)
            self._ask_due()
            if not (self._is_widened or self._pending or self._is_history_covered()):
                self._is_widened = True
                self._deadline = self._last_deadline = self.turn.now + _BRIEF_WAIT * self.turn.config.handshake_timeout
                self._ask_due()
            if self._is_worth_waiting():
                self._timer = self.turn.timers.after(_REVIEW_INTERVAL, self._review)
                return
        self._finish()

    def _ask_due(self) -> None:
        limit = _MAX_WIDENED if self._is_widened else MAX_ELDERS
        for peer in self._choose():
            if peer not in self._pending and len(self._pending) + len(self._ended) < limit:
                self._ask(peer)

    def _is_worth_waiting(self) -> bool:
        overdue = self.turn.now - _BRIEF_WAIT * self.turn.config.handshake_timeout
        if any(query.link is not None or query.since > overdue for query in self._pending.values()):
            return True
        return bool(self._pending) and not self._is_history_covered()

    def _oldest_answer(self) -> float:
        """Return the earliest date of the members that have answered."""
        return min((self._by_age.get(peer, inf) for peer in self._answered), default=inf)

    def _is_history_covered(self) -> bool:
        """Return whether a member that has answered was present for all the history."""
        age = self.turn.config.retention_age if self._wanted.age is None else self._wanted.age
        first_epoch = min((epoch for _, epoch in self.baseline.incomplete_streams()), default=inf)
        return self._oldest_answer() <= max(first_epoch, (self.turn.date - age) * 1000)

    def _choose(self) -> list[str]:
        """Return the elders that have not answered yet. Those that have failed or are slow give way to the next."""
        if self._is_widened:
            return [*islice(self._usable(peer for peer in self._by_age if peer not in self._answered), MAX_ELDERS)]
        origins = set(self._origins)
        chosen = [
            *self._usable([self._contact]),
            *islice(self._usable(self._by_age), _OLDEST),
            *islice(self._usable(peer for peer in self._by_age if peer in origins), _ORIGINS),
        ]
        return [peer for peer in chosen if peer not in self._answered]

    def _usable(self, peers: Iterable[str]) -> Iterator[str]:
        for peer in peers:
            if peer in self._pending:
                query = self._pending[peer]
                if query.link is not None or self.turn.now < query.since + self.turn.config.refill_interval:
                    yield peer
            elif peer in self._answered or (peer not in self._ended and self._is_reachable(peer)):
                yield peer

    def _is_reachable(self, peer: str) -> bool:
        if self._link_to(peer) is not None:
            return True
        record = self._record_of(peer)
        return record is not None and (self.links.may_dial(record) or self.links.dials.is_dialling(record))

    def _record_of(self, peer: str) -> Record | None:
        """Return the record at which to dial a member, or None if it is gone or unknown."""
        if peer not in self.membership.entries:
            return self._records.get(peer)
        return self.membership.entries[peer].record if self.membership.is_alive(peer) else None

    def _link_to(self, peer: str) -> Link | None:
        links = (link for link in self.links.by_id.values() if link.peer == peer and link.is_open and link.baseline)
        usable = (link for link in links if link.purpose in _USABLE_PURPOSES)
        return self.overlay.active.get(peer) or next(usable, None)

    def _ask(self, peer: str) -> None:
        query = self._pending[peer] = _Query(self.turn.now)
        self.turn.counts["elders_asked"] += 1
        self._advance(peer, query)

    def _advance(self, peer: str, query: _Query) -> bool:
        """Dial the elder or send it the first request, unless that is done. Return whether it may still answer."""
        if query.link is not None and query.link.end is None:
            return True
        # A link that another mechanism has opened can close at any time, which is no failure of the elder.
        query.link = self._link_to(peer)
        if query.link is not None:
            if query.link.record is not None and self.membership.is_sample:
                self._records[peer] = query.link.record
            return self._request_page(query.link, query, "")
        if (record := self._record_of(peer)) is None:
            return False
        if not query.dialled and self.links.may_dial(record):
            query.dialled = True
            self.links.dial_peer(LinkPurpose.TALK, record)
        return self.links.dials.is_dialling(record)

    def _request_page(self, link: Link, query: _Query, done: str) -> bool:
        """Request the page that starts at the first incomplete origin after `done`. Return whether there is one."""
        index = bisect_right(self._origins, done)
        if index == len(self._origins):
            return False
        before = int(self._origins[index], 16) - 1
        query.after = f"{before:064x}" if before >= 0 else ""
        self.links.send(link, GiveNodesInNetwork(query.after, self._wanted, extend=True))
        return True

    def on_link_opened(self, link: Link) -> None:
        """Send the request that has waited for this link."""
        if link.peer in self._pending:
            self._review()

    def is_page(self, link: Link, frame: NodesInNetwork) -> bool:
        """Return whether `frame` is the response of an elder."""
        return frame.streams is not None and link.peer in self._pending and self._pending[link.peer].link is link

    def apply_page(self, link: Link, frame: NodesInNetwork) -> None:
        """Move the start of each stream back to the elder's offer, and request its next page."""
        query = self._pending[link.peer]
        if self.baseline.extend_history(link.peer, frame.history):
            self._origins = self._incomplete_origins()
        if frame.next is not None and self._request_page(link, query, max(frame.next, query.after)):
            self._deadline = min(self.turn.now + self.turn.config.handshake_timeout, self._last_deadline)
        else:
            self._answered.add(link.peer)
            self._ended[link.peer] = self._pending.pop(link.peer)
        self._review()

    def _finish(self) -> None:
        if self._origins and (missed := self._missed_elders()):
            self.turn.notify(HistoryUnreachable(missed[0], len(missed)))
        queries = self._ended | self._pending
        self._pending, self._ended, self._by_age, self._origins = {}, {}, {}, []
        self.baseline.adopt()
        holders = {peer for peer, _ in self.baseline.holders.values()}
        for peer, query in queries.items():
            link = query.link
            if link is None or link.end is not None or link.is_neighbour or link.is_asked:
                continue
            if peer in holders:
                if not self.overlay.is_requesting(peer):
                    self.overlay.request_neighbour(link)
            elif query.dialled and link.purpose is LinkPurpose.TALK:
                self.links.hang_up(link, Reason.DONE)

    def _abandon(self) -> None:
        """End the join of a leaving peer without a baseline, so that its next start requests the history again.

        Its departure would otherwise wait for neighbours that cannot confirm anything yet.
        """
        self._pending, self._origins = {}, []
        for link in [*self.overlay.active.values()]:
            self.links.hang_up(link, Reason.LEAVING)

    def _missed_elders(self) -> list[str]:
        """Return the members that could not be asked, and that are older than all that have answered.

        There are none if a member that has answered was present for all the history, because then retention explains
        what it lacks. Otherwise each join to a long-running network with peers behind NAT would cause a warning.
        """
        if self._is_history_covered():
            return []
        oldest = self._oldest_answer()
        return [peer for peer, date in self._by_age.items() if date < oldest and self.membership.is_alive(peer)]

    # --- fetching

    def seek(self, origin: str) -> None:
        """Insist on a link to the member that has offered history of `origin`, because no neighbour supplies it.

        A random search would rarely find that member before the gap timeout. The first request waits for a random
        time, in which the peers of a fleet get the bundles from each other instead of displacing each other there.
        """
        if not self.baseline.holders or self.overlay.leaving:
            return
        positions, now, pause = self.baseline.positions, self.turn.now, self.turn.config.refused_pause
        for stream in ((origin, epoch) for epoch in positions.epochs_of(origin)):
            peer, end = self.baseline.holders.get(stream, ("", 0))
            if positions.of(stream) >= end or peer in self.overlay.active or (record := self._record_of(peer)) is None:
                continue
            if peer not in self._insists_at:
                self._insists_at[peer] = now + self.turn.rng.uniform(0, pause / 2)
            if self._insists_at[peer] <= now:
                self._insists_at[peer] = now + self.turn.jitter(pause)
                self.overlay.forget_refusal(peer)
                self.overlay.request_successor(record, lambda: None)

    def seek_idle_holder(self, known: Container[str]) -> None:
        """Become the neighbour of the next elder, which then lists its idle streams. Our neighbours lack one of them.

        Args:
            known: The peers that were members before our absence. They go first, because a restart hides their age.
        """
        now, config = self.turn.now, self.turn.config
        self._bridged_at = {peer: at for peer, at in self._bridged_at.items() if now < at + config.gap_patience}
        if any(now < at + 2 * config.graft_timeout for at in self._bridged_at.values()):
            return
        records = {each.peer: each for each in self.membership.others() if each.peer not in self.overlay.active}
        elders = nsmallest(MAX_ELDERS, records, key=lambda peer: (peer not in known, records[peer].incarnation, peer))
        for peer in elders:
            if peer not in self._bridged_at and self.overlay.bridge_to(records[peer]):
                self._bridged_at[peer] = now
                return
