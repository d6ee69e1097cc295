"""Adaptive graft timeout: estimates how long to wait for an announced bundle before requesting it."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.boundeddict import put_bounded
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.linkstate import Link
from twisted_p2p.core.turncontext import TurnContext

_MIN_FACTOR, _MAX_FACTOR = 0.25, 8.0
"""The bounds of the graft timeout, as multiples of its initial value."""
_BACKLOG_TURNS = 32.0
"""The number of turns that a CPU-bound peer needs to read all pending input. Each turn reads a part of every link."""


@attrs.define(eq=False, repr=False)
class GraftTimeout:
    """Computes the graft timeout from the mean and deviation of measured delays.

    Uses the RTT estimator of RFC 6298, section 2.
    """

    turn: TurnContext
    timeout: float = attrs.field(
        default=attrs.Factory(lambda estimator: estimator.turn.config.graft_timeout, takes_self=True)
    )
    _mean: float | None = None
    _deviation: float = 0.0
    _grafted: dict[int, float] = attrs.field(factory=dict)
    """When each link last became eager. Bundles that arrive on it soon afterwards are not valid samples: they are late
    because no link was pushing them before.
    """
    _last_requests: dict[Stream, tuple[int, float, int]] = attrs.field(factory=dict)
    """The latest request for each stream: the seq, the time at which the wait started, and the id of the link asked."""

    @property
    def backlog(self) -> float:
        """The number of seconds for which a received bundle may wait before this peer reads it.

        Requesting such a bundle would deliver it twice and add to the backlog. If all peers did that, every link would
        soon carry every bundle.
        """
        return _BACKLOG_TURNS * self.turn.health.lag(self.turn.now)

    def add_sample(self, seconds: float) -> None:
        """Record that a bundle arrived `seconds` after its first announcement."""
        if self._mean is None:
            self._mean, self._deviation = seconds, seconds / 2
        else:
            self._deviation += (abs(seconds - self._mean) - self._deviation) / 4
            self._mean += (seconds - self._mean) / 8
        first = self.turn.config.graft_timeout
        self.timeout = min(max(self._mean + 4 * self._deviation, _MIN_FACTOR * first), _MAX_FACTOR * first)

    def on_unrequested_bundle(self, link: Link, since: float) -> None:
        """Sample the delay of an unrequested bundle that was first announced at time `since`."""
        if self._grafted.get(link.id, since) <= since:
            self.add_sample(self.turn.now - since)

    def on_made_eager(self, link: Link) -> None:
        """Record that a lazy link has become eager."""
        self._grafted[link.id] = self.turn.now

    def on_request(self, link_id: int, stream: Stream, seq: int, since: float) -> None:
        """Record the first request for a bundle that was first announced at time `since`."""
        put_bounded(self._last_requests, stream, (seq, since, link_id), self.turn.config.page)

    def on_duplicate(self, link: Link, stream: Stream, seq: int) -> int | None:
        """Detect a spurious request: one for a bundle that has now also arrived, late, on a different link.

        As with a spurious retransmission (RFC 3522), the timeout must then grow. Each spurious request makes another
        link eager, so under a backlog every link would soon carry every bundle.

        Returns:
            The id of the link that was asked, if the request made it eager. Otherwise None.
        """
        asked, since, link_id = self._last_requests.get(stream, (0, 0.0, 0))
        if seq != asked or link_id == link.id or self._grafted.get(link.id, since) > since:
            return None
        del self._last_requests[stream]
        self.add_sample(self.turn.now - since)
        return link_id if link_id in self._grafted and self._grafted[link_id] >= since else None

    def on_link_lost(self, link: Link) -> None:
        self._grafted.pop(link.id, None)
