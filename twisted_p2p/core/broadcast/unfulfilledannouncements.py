"""Counts broken promises: bundles that a neighbour announces but does not send on request.

A neighbour with broken promises is asked last, and its link is closed at a limit.

GossipSub v1.1 also counts broken promises (see "Spam Protection Measures" in its specification). There a peer promises
messages; here it promises positions. A neighbour that responds late, in part or with a FLOOR is honest, and has kept
its promise.
"""

from __future__ import annotations

from collections.abc import Container

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.linkmanager import LinkManager
from twisted_p2p.core.links.linkstate import Link
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turncontext import TurnContext


@attrs.define
class PromiseScore:
    """A peer's number of broken promises at time `at`. It decreases with each kept promise, and decays over time."""

    broken: float
    at: float


@attrs.define(eq=False, repr=False)
class Promises:
    """Tracks outstanding bundle requests, and scores the neighbours that ignore them."""

    turn: TurnContext
    links: LinkManager
    expected: dict[int, dict[Stream, float]] = attrs.field(factory=dict)
    """For each link, the requested streams and the time of each request, oldest first."""
    _served: dict[int, float] = attrs.field(factory=dict)
    """When each link last delivered any bundle."""
    _scores: dict[str, PromiseScore] = attrs.field(factory=dict)
    """The scores by peer id, so that reconnecting does not reset a score."""
    _over_limit: dict[int, Link] = attrs.field(factory=dict)
    """Links of peers that have broken too many promises."""
    _timer: Timer | None = None

    def expect(self, link_id: int, stream: Stream) -> None:
        """Record a request on a link whose peer has announced a higher position in `stream`."""
        self.expected.setdefault(link_id, {}).setdefault(stream, self.turn.now)
        if self._timer is None:
            self._timer = self.turn.timers.after(self.turn.config.ping_timeout, self._check_timeouts)

    @property
    def has_outstanding(self) -> bool:
        """Whether any request is outstanding."""
        return bool(self.expected)

    def on_any_bundle(self, link: Link) -> None:
        """Record that a link delivered some bundle. The requested bundle may be queued after it."""
        if link.id in self.expected:
            self._served[link.id] = self.turn.now

    def cancel(self, link_id: int, stream: Stream) -> None:
        """Cancel the promise for a stream that we no longer need from this link. The caller notifies the neighbour."""
        streams = self.expected.get(link_id)
        if streams is not None and streams.pop(stream, None) is not None and not streams:
            del self.expected[link_id]

    def cancel_origins(self, origins: Container[str]) -> None:
        """Cancel all promises for the streams of these origins."""
        for link_id, streams in [*self.expected.items()]:
            for stream in [stream for stream in streams if stream[0] in origins]:
                self.cancel(link_id, stream)

    def mark_kept(self, link: Link, stream: Stream) -> None:
        """Record that a link delivered a bundle of a requested stream, or reported why it cannot."""
        streams = self.expected.get(link.id)
        if streams is None or stream not in streams:
            return
        self.cancel(link.id, stream)
        if link.peer in self._scores:
            self._change(link.peer, -1.0)

    def penalise(self, link: Link, weight: float) -> None:
        """Penalise a peer for an unhelpful report about its log. It is asked last, but this alone never closes its
        link.
        """
        score, limit = self._scores.get(link.peer), self.turn.config.promises_max / 2
        before = self._decayed(score) if score is not None else 0.0
        self._change(link.peer, max(0.0, min(weight, limit - before)))

    def _mark_broken(self, link: Link) -> None:
        self._change(link.peer, 1.0)
        score = self._scores.get(link.peer)
        if score is not None and score.broken >= self.turn.config.promises_max:
            self._over_limit[link.id] = link

    def _change(self, peer: str, by: float) -> None:
        now, score = self.turn.now, self._scores.get(peer)
        before = self._decayed(score) if score is not None else 0.0
        if before + by > 0:
            self._scores[peer] = PromiseScore(before + by, now)
        else:
            self._scores.pop(peer, None)

    def _decayed(self, score: PromiseScore) -> float:
        return max(0.0, score.broken - (self.turn.now - score.at) / self.turn.config.promises_decay)

    def penalty(self, link_id: int) -> float:
        """Return a link's penalty. The link with the lowest penalty is asked first."""
        link = self.links.by_id.get(link_id)
        score = self._scores.get(link.peer) if link is not None else None
        streams, timeout = self.expected.get(link_id), self.turn.config.graft_timeout
        is_late = streams is not None and self.turn.now - next(iter(streams.values())) >= timeout
        return is_late + (self._decayed(score) if score is not None else 0.0)

    def _check_timeouts(self) -> None:
        """Count one broken promise for each link that has ignored its requests, however many streams they cover."""
        self._timer = None
        now, timeout = self.turn.now, self.turn.config.ping_timeout
        for link_id, streams in list(self.expected.items()):
            since = max(next(iter(streams.values())), self._served.get(link_id, 0.0))
            if now - since < timeout:
                continue
            del self.expected[link_id]
            link = self.links.by_id.get(link_id)
            if link is not None and not self.turn.health.has_stalled_since(since):
                self.turn.counts["broken_promises"] += 1
                self._mark_broken(link)
        self._scores = {peer: score for peer, score in self._scores.items() if self._decayed(score) > 0}
        if self.expected:
            self._timer = self.turn.timers.after(timeout / 2, self._check_timeouts)

    def on_link_lost(self, link: Link) -> None:
        """Forget a closed link, but keep its peer's score."""
        self.expected.pop(link.id, None)
        self._served.pop(link.id, None)
        self._over_limit.pop(link.id, None)

    def close_offenders(self) -> None:
        """Close the links of peers that have broken too many promises. A peer that returns keeps half of its score."""
        while self._over_limit:
            _, link = self._over_limit.popitem()
            self._change(link.peer, -self.turn.config.promises_max / 2)
            self.links.hang_up(link, Reason.BROKEN_PROMISE)
