"""Learns how long a bundle may take after the first news of it. Only after that time it is asked for."""

from __future__ import annotations

import attrs

from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.turn import Turn

_AT_LEAST, _AT_MOST = 0.25, 8.0
"""The least and the greatest graft time-out, as multiples of the initial one."""
_TURNS = 32.0
"""In how many turns a peer with too little CPU has read all that has arrived. In each turn it reads a part of every
link."""


@attrs.define(eq=False, repr=False)
class Lateness:
    """The graft time-out.

    It is made of the mean and the deviation of measured times, as RFC 6298, section 2, does it for round trips.
    """

    turn: Turn
    timeout: float = attrs.field(
        default=attrs.Factory(lambda lateness: lateness.turn.config.graft_timeout, takes_self=True)
    )
    _mean: float | None = None
    _deviation: float = 0.0
    _grafted: dict[int, float] = attrs.field(factory=dict)
    """When each link last became eager. Bundles that come on it soon after that are late for another reason: nobody had
    sent them before."""
    _hasty: dict[Stream, tuple[int, float, int]] = attrs.field(factory=dict)
    """Our last question about each stream: the seq, since when we had been waiting for the bundle, and the link that we
    asked."""

    @property
    def backlog(self) -> float:
        """For how many seconds a bundle may wait here until we read it.

        If we asked for such a bundle we would get it twice, and would have even more to read. If all peers did that,
        every link would soon carry everything.
        """
        return _TURNS * self.turn.health.lag(self.turn.now)

    def measured(self, seconds: float) -> None:
        """Note that a bundle came this many seconds after the first news of it."""
        if self._mean is None:
            self._mean, self._deviation = seconds, seconds / 2
        else:
            self._deviation += (abs(seconds - self._mean) - self._deviation) / 4
            self._mean += (seconds - self._mean) / 8
        first = self.turn.config.graft_timeout
        self.timeout = min(max(self._mean + 4 * self._deviation, _AT_LEAST * first), _AT_MOST * first)

    def came(self, link: Link, since: float) -> None:
        """A bundle has come without a question. The first news of it came at the time `since`."""
        if self._grafted.get(link.id, since) <= since:
            self.measured(self.turn.now - since)

    def made_eager(self, link: Link) -> None:
        """A lazy link has become eager."""
        self._grafted[link.id] = self.turn.now

    def asked(self, number: int, stream: Stream, seq: int, since: float) -> None:
        """We ask a first link for a bundle. The first news of it came at the time `since`."""
        self._hasty.pop(stream, None)
        if len(self._hasty) >= self.turn.config.page:
            del self._hasty[next(iter(self._hasty))]
        self._hasty[stream] = seq, since, number

    def came_again(self, link: Link, stream: Stream, seq: int) -> int | None:
        """A bundle came again. If we had asked another link for it, that was not necessary: the bundle was only late.

        Returns the link that we had asked, if it became eager by our question.

        So our question was too early, as a retransmission can be (RFC 3522), and the time-out must grow. Each needless
        question makes one more link eager, and if many bundles wait to be read, every link would soon carry everything.
        """
        asked, since, number = self._hasty.get(stream, (0, 0.0, 0))
        if seq != asked or number == link.id or self._grafted.get(link.id, since) > since:
            return None
        del self._hasty[stream]
        self.measured(self.turn.now - since)
        return number if number in self._grafted and self._grafted[number] >= since else None

    def lost(self, link: Link) -> None:
        """A link has ended."""
        self._grafted.pop(link.id, None)
