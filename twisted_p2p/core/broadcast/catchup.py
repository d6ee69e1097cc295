"""Requests missing bundles from one neighbour at a time, and reports a gap only after all neighbours were asked."""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from twisted_p2p.core.broadcast.bundleevents import BundleEvents
from twisted_p2p.core.broadcast.flow import Flow
from twisted_p2p.core.broadcast.grafts import Grafts
from twisted_p2p.core.broadcast.grafttimeout import Lateness
from twisted_p2p.core.broadcast.positions import Positions
from twisted_p2p.core.broadcast.promises import Promises
from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.broadcast.sources import Bringers
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Floor

_UNTRUE = 2.0
"""The penalty for a FLOOR that did not help. The FLOOR may still be true: if every log has dropped some bundles, every
neighbour reports that.
"""
_WHILE_BUSY = 4.0
"""The extra time allowed for a bundle while its link delivers other missing bundles, as a multiple of the timeout."""


@attrs.define(eq=False)
class Want:
    """The catch-up state of a stream in which other peers are ahead.

    Attributes:
        since: When the missing bundles were first announced, or when our position last advanced.
        round_began: When the current round of requests for the next bundle started.
        raised_by: The link that first announced the missing bundles.
        ahead: The remote position on each link whose peer is ahead.
        source: The link that was asked last, or None while waiting without a request.
        deadline: When to send the next request.
        asked: The links asked since our position last advanced. If a peer responded that it also lacks the next bundle,
            the value is the first seq that it holds.
        missing_since: When a full round first failed to find the next bundle.
        resume: The seq of the bundle that must prove that the stream continues after a gap.
    """

    since: float
    raised_by: int = 0
    ahead: dict[int, int] = attrs.field(factory=dict)
    source: int | None = None
    deadline: float = 0.0
    asked: dict[int, int | None] = attrs.field(factory=dict)
    missing_since: float | None = None
    resume: int | None = None
    round_began: float = attrs.field(default=attrs.Factory(lambda want: want.since, takes_self=True))


@attrs.define(eq=False)
class CatchUp:
    """Tracks the streams in which we are behind, requests the missing bundles, and decides when they are lost."""

    turn: Turn
    membership: Membership
    links: Links
    positions: Positions
    spread: EagerPush
    promises: Promises
    events: BundleEvents
    wants: dict[Stream, Want] = attrs.field(factory=dict)
    _missing: dict[Stream, tuple[float, float]] = attrs.field(factory=dict)
    """For each stream whose next bundle no neighbour has: the times of the first and the latest failed round."""
    _origin_floors: dict[Stream, int] = attrs.field(factory=dict)
    """For wanted streams: the first bundle that the origin has reported to hold. Its link may end before the gap
    timeout does."""
    _raised: dict[int, dict[Stream, None]] = attrs.field(factory=dict)
    """For each link, the wanted streams that it announced first."""
    _timer: Timer | None = None
    _sought: float = float("-inf")
    """When we last looked beyond our neighbours for missing bundles."""
    lateness: Lateness = attrs.field(default=attrs.Factory(lambda catchup: Lateness(catchup.turn), takes_self=True))
    bringers: Bringers = attrs.field(
        default=attrs.Factory(lambda catchup: Bringers(catchup.turn, catchup.spread), takes_self=True)
    )
    grafts: Grafts = attrs.field(default=attrs.Factory(lambda catchup: catchup._make_grafts(), takes_self=True))

    def _make_grafts(self) -> Grafts:
        return Grafts(self.turn, self.links, self.spread, self.promises, self.lateness)

    # --- detecting missing bundles

    def behind(self, link: Link, stream: Stream, position: int, patient: bool = False) -> None:
        """Handle the position that the peer on `link` has reported for a stream.

        Args:
            delay_request: The missing bundles may be in transit, so request them only after the graft timeout.
        """
        if stream == self.spread.own:
            self.turn.counts["own_stream_elsewhere"] += 1
        self.spread.revive(stream, link)
        if position <= self.positions.of(stream):
            self.grafts.tell_level(link.id, stream)
            return
        if self.spread.refusals.has(link.peer, stream, self.positions.of(stream)):
            return
        want = self.wants.get(stream)
        if want is None:
            if not self.spread.may_begin(stream, link) or not self._has_room(link.id):
                self.turn.counts["wants_full"] += 1
                return
            if not self.positions.knows(stream):
                self.spread.new_streams.expect(stream, link.peer)
            want = self.wants[stream] = Want(self.turn.now, link.id, deadline=self.turn.now)
            self._raised.setdefault(link.id, {})[stream] = None
            if patient:
                want.deadline += self.lateness.timeout
        want.ahead[link.id] = max(position, want.ahead.get(link.id, 0))
        if want.source is None and self._is_overdue(stream, want):
            self._ask_next(stream, want)
        if self._timer is None:
            self._timer = self.turn.timers.after(self.lateness.timeout / 2, self._look)

    def _has_room(self, number: int) -> bool:
        """Return whether this link may add a wanted stream, evicting one from the link with the most if necessary.

        A neighbour that invents streams therefore cannot crowd out other neighbours, but it may use all the space that
        they do not need.
        """
        if len(self.wants) < self.turn.config.max_wants:
            return True
        most = max(self._raised.values(), key=len)
        if len(most) <= len(self._raised.get(number, ())) + 1:
            return False
        self._give_up(next(reversed(most)))
        return True

    def progressed(self, link: Link | None, stream: Stream, position: int) -> None:
        """Handle an advance of our position. Notify the neighbours that are now level, so that they resume pushing."""
        if link is not None:
            self.bringers.brought(link.id, stream)
            if self.promises.are_open:
                self.promises.kept(link, stream)
                self.promises.serves(link)
        want = self.wants.get(stream)
        if want is None:
            return
        if link is not None:
            self.bringers.served(link.id)
            # Sample the delay only for unrequested bundles on links that were already eager.
            if link.id not in want.asked and link.id != want.source:
                self.lateness.came(link, want.since)
        timeout = self.turn.config.graft_timeout
        want.since = want.round_began = self.turn.now
        want.deadline = self.turn.now + (max(timeout, self.lateness.timeout) if want.source is None else timeout)
        want.asked, want.missing_since, want.resume = {}, None, None
        self._missing.pop(stream, None)
        for number in [number for number, there in want.ahead.items() if there <= position]:
            del want.ahead[number]
            if number != want.source:
                self.grafts.tell_level(number, stream)
        if not want.ahead:
            self._drop(stream)

    def lost(self, link: Link) -> None:
        """Redirect the requests of a closed link to other neighbours."""
        self.bringers.lost(link.id)
        self.lateness.lost(link)
        self.promises.lost(link)
        for stream, want in list(self.wants.items()):
            want.ahead.pop(link.id, None)
            want.asked.pop(link.id, None)
            self._ask_instead(link, stream, want)

    def forget(self, stream: Stream) -> None:
        """Cancel the requests for a forgotten stream. They would continue at bundle 1, and end in a false gap."""
        self._missing.pop(stream, None)
        if stream in self.wants:
            self._give_up(stream)

    # --- requesting

    def _look(self) -> None:
        """Retry overdue requests. This runs periodically while any stream is wanted."""
        self._timer = None
        for stream, want in list(self.wants.items()):
            if self._is_overdue(stream, want):
                self._ask_next(stream, want)
        missing = [stream for stream, want in self.wants.items() if want.missing_since is not None]
        if missing and self.turn.now >= self._sought + self.turn.config.graft_timeout / 2:
            self._sought = self.turn.now
            self.events.nobody_has(self.turn.rng.choice(missing)[0])
        if self.wants:
            self._timer = self.turn.timers.after(self.lateness.timeout / 2, self._look)

    def _is_overdue(self, stream: Stream, want: Want) -> bool:
        """Return whether it is time to send the first or the next request for a stream.

        The link that should deliver the next bundle is not late while it delivers other missing bundles. If that link
        was not asked, the extra wait is limited.
        """
        now, backlog = self.turn.now, self.lateness.backlog
        if want.deadline + backlog > now:
            return False
        timeout, number = self.turn.config.graft_timeout + backlog, want.source
        if number is None:
            number = self.bringers.of(stream)
            if number is None or number in want.ahead or want.deadline + _WHILE_BUSY * timeout <= now:
                return True
        return self.bringers.has_paused(number, timeout)

    def _ask_instead(self, link: Link, stream: Stream, want: Want) -> None:
        """Ask another link in place of `link`, or give up if no peer has reported a higher position."""
        if not want.ahead:
            self._give_up(stream)
        elif want.source == link.id:
            self._ask_next(stream, want)

    def _ask_next(self, stream: Stream, want: Want) -> None:
        """Ask a link that has not been asked yet, preferring peers that are ahead. If none is left, end the round."""
        fresh = [number for number in want.ahead if number not in want.asked]
        if not fresh:
            position, refusals = self.positions.of(stream), self.spread.refusals
            # A link that opened during this round has just compared positions, and is in `ahead` if it has more.
            # Waiting for a timeout on each new link would never end the round while the neighbours keep changing.
            older = [flow.link for flow in self._live() if flow.link.since <= want.round_began]
            others = [link for link in older if link.id not in want.asked]
            fresh = [link.id for link in others if not refusals.has(link.peer, stream, position)]
        if not fresh:
            self._settle(stream, want)
            return
        if len(fresh) > 1:
            # Prefer neighbours that answered earlier GRAFTs.
            least = min(map(self.promises.doubt, fresh))
            fresh = [number for number in fresh if self.promises.doubt(number) <= least]
        # Prefer a link that already has a request in this turn: that saves a frame, and no further link becomes eager.
        number = self.turn.rng.choice([number for number in fresh if number in self.grafts.asks] or fresh)
        if number in want.ahead:
            self.promises.expect(number, stream)
        if not want.asked:
            # If the bundle still arrives on another link, this request was premature.
            self.lateness.asked(number, stream, self.positions.of(stream), want.since)
        want.source = number
        want.asked[number] = None
        want.deadline = self.turn.now + self.turn.config.graft_timeout
        self.grafts.ask(number, stream, self.positions.of(stream))

    def _live(self) -> Iterable[Flow]:
        return [flow for flow in self.spread.flows.values() if flow.live]

    def _settle(self, stream: Stream, want: Want) -> None:
        """End a round in which no neighbour had the next bundle, although some may have later ones.

        The bundle may still exist elsewhere, because a neighbour that joined late never had it. So for `gap_patience`
        seconds, look for other peers, starting with the origin, and repeat the round. If no neighbour has a later
        bundle either, the announcements were false, so give up. The next comparison may raise the stream again.
        """
        if want.resume is not None and want.source is not None:
            want.asked[want.source] = None
            self._is_untrue(want.source)
        floors = [(floor, number) for number, floor in want.asked.items() if floor is not None]
        want.source, want.resume, want.deadline = None, None, self.turn.now + self.turn.config.graft_timeout
        want.missing_since = self._missing_since(stream, is_continuous=want.missing_since is not None)
        if floors and self.turn.now < want.missing_since + self.turn.config.gap_patience:
            want.asked, want.round_began = {}, self.turn.now
        elif floors:
            self._resume_after_gap(stream, want, floors)
        else:
            self.turn.counts["given_up"] += 1
            self._give_up(stream)

    def _missing_since(self, stream: Stream, is_continuous: bool) -> float:
        """Return since when the next bundle of a stream has been unavailable, even across abandoned attempts.

        Args:
            is_continuous: We have not given up since the last round, so the time counts however long the round took.
        """
        now, patience = self.turn.now, self.turn.config.gap_patience
        since, last = self._missing.get(stream, (now, now))
        if now - last > patience and not is_continuous:
            since = now
        if len(self._missing) >= self.turn.config.max_wants and stream not in self._missing:
            del self._missing[next(iter(self._missing))]
        self._missing[stream] = (since, now)
        return since

    def _resume_after_gap(self, stream: Stream, want: Want, floors: list[tuple[int, int]]) -> None:
        """Request the earliest bundle that a neighbour still holds. Its signature proves that the stream continues.

        If no neighbour holds a later bundle, the origin must either confirm the gap or be gone. Otherwise, lying
        neighbours could end a stream that is still active. Reports about our own stream never count as proof.
        """
        # A peer that holds no bundle of the stream cannot prove anything.
        first, number = min([(floor, link) for floor, link in floors if floor < want.ahead.get(link, 0)] or floors)
        held = self.spread.early.earliest(stream)
        if held is not None and held <= first:
            self._skip(stream, held)
        elif first < want.ahead.get(number, 0):
            want.source, want.resume = number, first
            self.grafts.ask(number, stream, first)
        elif self._origin_floors.get(stream, 0) >= first or self.has_ended(
            stream, 2 * len(floors) > len(list(self._live()))
        ):
            self._skip(stream, first)
        else:
            for _, asked in floors:
                self._is_untrue(asked)
            if stream == self.spread.own:
                self.spread.doubt_own()
            self._give_up(stream)

    def has_ended(self, stream: Stream, most_say_so: bool) -> bool:
        """Return whether a stream has ended, because its origin is gone or has started a newer stream.

        An origin that returns continues its stream only if no other peer is ahead in it.

        Args:
            majority_lacks: Whether most neighbours report holding nothing of the stream. This applies if the origin is
                not in our sample of the network.
        """
        origin = stream[0]
        if origin == self.spread.own[0]:
            return stream != self.spread.own
        if self.membership.is_sample and origin not in self.membership.entries:
            return most_say_so or self.positions.has_later(stream)
        return self.positions.has_later(stream) or not self.membership.is_alive(origin)

    def _is_untrue(self, number: int) -> None:
        """Penalise a link whose FLOOR did not help within the gap timeout."""
        link = self.links.by_id.get(number)
        if link is not None:
            self.promises.doubted(link, _UNTRUE)

    def arrived_early(self, link: Link, stream: Stream, seq: int) -> None:
        """Handle a bundle that arrived before its predecessors, which may still be in transit."""
        self.promises.kept(link, stream)
        self.behind(link, stream, seq + 1, patient=True)
        if stream not in self.wants:
            self.spread.early.drop(stream)

    def ends_gap(self, stream: Stream, seq: int) -> bool:
        """Return whether this bundle proves that its stream continues after a gap. If so, report the gap."""
        want = self.wants.get(stream)
        if want is None or want.resume != seq:
            return False
        self._skip(stream, seq)
        return True

    def _skip(self, stream: Stream, position: int) -> None:
        self.turn.counts["gaps"] += 1
        self.spread.skip_to(stream, position)
        self.progressed(None, stream, self.positions.of(stream))

    def _give_up(self, stream: Stream) -> None:
        """Stop wanting a stream that no neighbour can supply, and drop its buffered bundles."""
        self._drop(stream)
        self.spread.early.drop(stream)

    def _drop(self, stream: Stream) -> None:
        number = self.wants.pop(stream).raised_by
        self.spread.new_streams.forget(stream)
        del self._raised[number][stream]
        if not self._raised[number]:
            del self._raised[number]

    def on_floor(self, link: Link, frame: Floor) -> None:
        """Handle a neighbour's response that it lacks the requested bundle."""
        stream = (frame.origin, frame.epoch)
        self.promises.kept(link, stream)
        want, position = self.wants.get(stream), self.positions.of(stream)
        if frame.asked < position:
            # The bundle has since arrived from another peer.
            self.grafts.tell_level(link.id, stream)
            return
        if want is None:
            if frame.next > position:
                self.behind(link, stream, frame.next)
            return
        if frame.next <= position:
            # The neighbour is not ahead of us, whatever it announced before.
            want.ahead.pop(link.id, None)
            want.asked.setdefault(link.id, None)
        elif frame.first > position:
            # The neighbour holds only later bundles. If all neighbours do, `_end_round` finds a gap.
            want.asked[link.id] = frame.first
            want.ahead[link.id] = frame.next
            if link.peer == frame.origin:
                self._origin_floors.pop(stream, None)
                self._origin_floors[stream] = frame.first
                if len(self._origin_floors) > self.turn.config.max_wants:
                    del self._origin_floors[next(iter(self._origin_floors))]
        self._ask_instead(link, stream, want)

    def _refused(self, link: Link, stream: Stream) -> None:
        """Stop asking a link for a stream after refusing its bundle. The link has still kept its promise."""
        self.promises.kept(link, stream)
        want = self.wants.get(stream)
        if want is None:
            return
        want.ahead.pop(link.id, None)
        want.asked.setdefault(link.id, None)
        self._ask_instead(link, stream, want)

    def has_asked(self, stream: Stream) -> bool:
        """Return whether the next bundle of a stream has been requested."""
        want = self.wants.get(stream)
        return want is not None and want.source is not None

    def flush(self) -> None:
        """Send the GRAFTs collected during this turn."""
        for link, stream in self.spread.refusals.take_news():
            self._refused(link, stream)
        self.promises.judge()
        if self.grafts.asks or self.grafts.level:
            self.grafts.send()
