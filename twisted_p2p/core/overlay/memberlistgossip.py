"""Spreads member lists and redemptions between neighbours, as differences.

A peer announces the heads of its lists to each new neighbour and after each change. It also pushes a small change at
once, so that an expulsion survives if the founder stops right after it. A neighbour that still lacks a list requests
the entries that have changed since its own version, and the whole list only if the result does not match the head.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

import attrs

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.directory.reachabilityformat import MEMBER_LIST_LEVEL, level_of
from twisted_p2p.core.links.linkmanager import LinkManager
from twisted_p2p.core.links.linkstate import Link
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.memberlist.signedlist import MemberList
from twisted_p2p.core.overlay.activeview import Overlay
from twisted_p2p.core.overlay.events import OverlayEvents
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.tokenbuckets import TokenBuckets
from twisted_p2p.core.turncontext import TurnContext
from twisted_p2p.core.wire import (
    LIST_PAGE_MAX,
    GiveMembers,
    ListEntry,
    ListHead,
    MemberLists,
    MemberPage,
    Redemption,
    Redemptions,
)

HEDGE_DELAY = 2.0
"""Seconds after which a list is also requested from another neighbour, so that a slow one cannot delay an expulsion."""
_MAX_DOWNLOADS = 4
_FRUITLESS_BURST, _FRUITLESS_INTERVAL = 10, 10.0
"""The rate limit, per neighbour, on transfers that yield no new list. Each can cost a rehash of the whole list."""


@attrs.define(eq=False, repr=False)
class _ListDownload:
    """A list that is being requested page by page. `base` is None for the whole list."""

    head: ListHead
    base: MemberList | None
    started_at: float
    entries: list[ListEntry] = attrs.field(factory=list)

    @property
    def since(self) -> int:
        return self.base.head.version if self.base else 0


@attrs.define(eq=False, repr=False)
class _NeighbourLists:
    """What the peer on one link has announced, and the transfers on that link.

    Attributes:
        tried: The announced heads that are invalid, or have been requested.
        reconciled: Our heads at the time when we last sent all pending redemptions.
        serving: The list that the peer is downloading. It is kept, so that new versions cannot starve the download.
    """

    link: Link
    announced: MemberLists | None = None
    tried: set[ListHead] = attrs.field(factory=set)
    reconciled: list[ListHead] = attrs.field(factory=list)
    serving: MemberList | None = None
    download: _ListDownload | None = None


@attrs.define(eq=False, repr=False)
class MemberListGossip:
    """Keeps the roster in step with those of the neighbours. It sends nothing in a network without a list."""

    turn: TurnContext
    roster: Roster
    links: LinkManager
    overlay: Overlay
    events: OverlayEvents
    _states: dict[int, _NeighbourLists] = attrs.field(factory=dict)
    _fruitless: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(_FRUITLESS_BURST, _FRUITLESS_INTERVAL))
    _announced_version: int = attrs.field(default=attrs.Factory(lambda self: self.roster.version, takes_self=True))
    _timer: Timer | None = None

    def _state(self, link: Link) -> _NeighbourLists:
        return self._states.setdefault(link.id, _NeighbourLists(link))

    def _capable_neighbours(self) -> Iterator[Link]:
        return filter(_is_capable, self.overlay.active.values())

    def on_neighbour_up(self, link: Link) -> None:
        """Announce our lists to a new neighbour."""
        if self.roster.is_enforcing and _is_capable(link):
            self._announce(link)
        if link.id in self._states:
            self._download_next()

    def on_link_lost(self, link: Link) -> None:
        """Forget a link, and continue its download elsewhere."""
        state = self._states.pop(link.id, None)
        if state is not None and state.download is not None:
            for other in self._states.values():
                other.tried.discard(state.download.head)
            self._download_next()

    def on_probe_succeeded(self, link: Link) -> None:
        """Become a neighbour of a peer with a newer list, which our own neighbours may withhold or not understand."""
        proof = link.credentials.proof if link.credentials else None
        if proof and proof.head.version > self.roster.version and link.baseline and self.roster.wants(proof.head):
            self.overlay.bridge(link)

    # --- announcing

    def announce_lists(self) -> None:
        """Tell all neighbours about changed lists."""
        since, self._announced_version = self._announced_version, self.roster.version
        page = None
        if self.roster.version > since:
            newest = self.roster.lists[0]
            changes = [*islice(newest.changes(since), LIST_PAGE_MAX + 1)]
            page = MemberPage(newest.head, since, changes, pushed=True) if len(changes) <= LIST_PAGE_MAX else None
        for link in self._capable_neighbours() if self.roster.is_enforcing else ():
            announced = self._state(link).announced
            if page is not None and (announced is None or page.head not in announced.heads):
                self.links.send(link, page)
            self._announce(link)
        for state in self._states.values():
            if state.download is None or state.download.head in self.roster.heads:
                state.download = None
            if not since:
                state.tried.clear()  # we may have learned the founder only now
        self._download_next()

    def _announce(self, link: Link) -> None:
        self.links.send(link, MemberLists(self.roster.heads, self.roster.pending_digest))
        self._reconcile_redemptions(self._state(link))

    def on_member_lists(self, link: Link, frame: MemberLists) -> None:
        """Handle a neighbour's announcement."""
        state = self._state(link)
        state.announced, state.tried = frame, set()
        self._reconcile_redemptions(state)
        self._download_next()

    # --- downloading

    def _download_next(self) -> None:
        """Request the newest announced list that we lack, unless another download has only just started."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, now, held = None, self.turn.now, self.roster.heads
        running = [state.download for state in self._states.values() if state.download is not None]
        offers = [
            (head, state)
            for state in self._states.values()
            if state.announced is not None and state.download is None and state.link.is_neighbour
            for head in state.announced.heads
            if head not in state.tried and head not in held and self._may_add_something(head, state.announced)
        ]
        if not offers:
            return
        self._timer = self.turn.timers.after(HEDGE_DELAY, self._download_next)
        if any(now < download.started_at + HEDGE_DELAY / 2 for download in running):
            return
        for head, state in sorted(offers, key=lambda offer: -offer[0].version):
            if self._fruitless.has(state.link.peer, now):
                state.tried.add(head)
                if self.roster.wants(head):
                    self._drop_slowest_download()
                    self._request(state, head, self._base_for(head))
                    return

    def _may_add_something(self, head: ListHead, announced: MemberLists) -> bool:
        """Return whether a list is worth downloading. An older one is, if the neighbour keeps it beside our newest."""
        return head.version >= self.roster.version or self.roster.heads[0] in announced.heads

    def _base_for(self, head: ListHead) -> MemberList | None:
        return next((each for each in self.roster.lists if each.head.version < head.version), None)

    def _drop_slowest_download(self) -> None:
        rates = {
            state: len(state.download.entries) / (self.turn.now - state.download.started_at + 1)
            for state in self._states.values()
            if state.download is not None
        }
        if len(rates) >= _MAX_DOWNLOADS:
            min(rates, key=rates.__getitem__).download = None

    def _request(self, state: _NeighbourLists, head: ListHead, base: MemberList | None) -> None:
        state.download = _ListDownload(head, base, self.turn.now)
        self.links.send(state.link, GiveMembers(head.sig, state.download.since))

    def on_member_page(self, link: Link, frame: MemberPage) -> None:
        """Handle a pushed difference, or the next page of a download."""
        state = self._state(link)
        download = state.download
        if frame.pushed:
            self._on_push(link, frame)
        elif download is not None and (frame.head, frame.since) == (download.head, download.since):
            self._on_requested_page(state, download, frame)
        elif download is not None and frame.head != download.head and not download.entries:
            # The neighbour has replaced the list that we requested, and has announced the new one.
            state.download = None
            self._download_next()

    def _on_push(self, link: Link, frame: MemberPage) -> None:
        base = self._base_for(frame.head) if frame.since else None
        is_applicable = frame.head.version > self.roster.version and frame.since <= (base.head.version if base else 0)
        if is_applicable and self._fruitless.has(link.peer, self.turn.now) and self.roster.wants(frame.head):
            self._adopt(link, MemberList.assemble(frame.head, base, frame.entries))

    def _on_requested_page(self, state: _NeighbourLists, download: _ListDownload, frame: MemberPage) -> None:
        link, entries = state.link, download.entries
        if entries and frame.entries and frame.entries[0].key <= entries[-1].key:
            return  # a late response to an abandoned download of the same list
        entries += frame.entries
        if len(entries) > download.head.size or (frame.more and not frame.entries):
            self.links.hang_up(link, Reason.BAD_FRAME)
        elif frame.more:
            self.links.send(link, GiveMembers(download.head.sig, download.since, entries[-1].key))
        else:
            state.download, new = None, MemberList.assemble(download.head, download.base, entries)
            if new is None and download.base is not None:
                # Our list is not an ancestor of the new one.
                self._request(state, download.head, None)
            self._adopt(link, new)
            self._download_next()

    def _adopt(self, link: Link, new: MemberList | None) -> None:
        if new is not None and self.roster.add_list(new):
            self.events.on_member_lists_changed()
        else:
            self.turn.counts["member_lists_fruitless"] += 1
            self._fruitless.expire(self.turn.now)
            self._fruitless.take(link.peer, self.turn.now)

    # --- serving

    def on_give_members(self, link: Link, frame: GiveMembers) -> None:
        """Send the next page of a list. For a list that we no longer hold, send only the head of our newest."""
        if not (self.roster.lists and link.is_neighbour):
            return
        state = self._state(link)
        wanted = next(
            (each for each in (*self.roster.lists, state.serving) if each and each.head.sig == frame.sig), None
        )
        if wanted is None:
            self.links.send(link, MemberPage(self.roster.heads[0], frame.since, [], more=True))
            return
        entries = [*islice(wanted.changes(frame.since, frame.after), LIST_PAGE_MAX + 1)]
        has_more = len(entries) > LIST_PAGE_MAX
        state.serving = wanted if has_more else None
        self.links.send(link, MemberPage(wanted.head, frame.since, entries[:LIST_PAGE_MAX], has_more))

    # --- redemptions

    def forward_redemptions(self, redemptions: Sequence[Redemption], source: Link) -> None:
        """Flood new redemptions."""
        for link in self._capable_neighbours():
            if link is not source:
                self._send_redemptions(link, redemptions)

    def _reconcile_redemptions(self, state: _NeighbourLists) -> None:
        """Send all pending redemptions to a neighbour with our lists but other redemptions, once per list."""
        announced, roster = state.announced, self.roster
        if announced is None or announced.heads != roster.heads or state.reconciled == roster.heads:
            return
        if announced.redemptions != roster.pending_digest:
            state.reconciled = roster.heads
            self._send_redemptions(state.link, [*roster.pending.values()])

    def _send_redemptions(self, link: Link, redemptions: Sequence[Redemption]) -> None:
        for start in range(0, len(redemptions), LIST_PAGE_MAX):
            self.links.send(link, Redemptions([*redemptions[start : start + LIST_PAGE_MAX]]))

    def on_redemptions(self, link: Link, frame: Redemptions) -> None:
        """Add the valid redemptions. Those of unknown invitations are sent again once we have the list."""
        added, is_forged = [], False
        for redemption in filter(self.roster.lacks, frame.redemptions):
            is_forged = not self.roster.add_redemption(redemption)
            if is_forged:
                break
            added.append(redemption)
        if added:
            self.events.on_redemptions_added(added, link)
        if is_forged:
            self.links.hang_up(link, Reason.BAD_SIGNATURE)


def _is_capable(link: Link) -> bool:
    """Return whether the peer knows these frames. An older peer closes a link that carries many unknown frames."""
    return link.record is not None and level_of(link.record.more) >= MEMBER_LIST_LEVEL
