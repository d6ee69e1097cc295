"""New streams: known peers may begin one at any time, unknown peers only at a limited rate.

Anybody can invent a key and sign with it, and each stream takes a place that is kept for long.
"""

from __future__ import annotations

import attrs

from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.turn import Turn


@attrs.define(eq=False, repr=False)
class NewStreamLimit:
    """Limits how many streams of peers outside our directory a neighbour may bring.

    If our directory is only a sample of the network, most origins are outside it, and there is no limit.
    """

    turn: Turn
    membership: Membership
    _ration: TokenBuckets = attrs.field(init=False)
    displaced: int = 0
    """The highest epoch of those streams that were forgotten early, since there were too many."""
    _expected: dict[Stream, None] = attrs.field(factory=dict)
    """Streams that we have asked for. They count against the limit already: else a neighbour could make us ask for any
    number."""

    def __attrs_post_init__(self) -> None:
        config = self.turn.config
        self._ration = TokenBuckets(config.introductions_burst, config.introductions_interval)

    def may_begin(self, stream: Stream, source: str) -> bool:
        """Whether this neighbour may bring a new stream, or tell us of it."""
        return stream in self._expected or self._is_known(stream[0]) or self._ration.has(source, self.turn.now)

    def is_forgotten(self, stream: Stream) -> bool:
        """Whether we may have known this stream, and have forgotten it since, so that its bundles are no news.

        An epoch is the date at which its stream was begun. A stream is forgotten some time after its origin was, so
        each forgotten stream is at least that old. An unknown stream of that age can still be new to us, if its origin
        has said nothing in it for long; but then we know the origin.

        If there were too many streams, those of departed origins were forgotten earlier, the oldest ones first.
        """
        if stream in self._expected:
            # The stream passed this check when we requested it, and forgetting a stream cancels its request.
            return False
        origin, epoch = stream
        if epoch <= self.displaced and not self.membership.is_alive(origin):
            return True
        config = self.turn.config
        oldest = self.turn.date - config.departed_keep - 2 * config.retention_age
        return epoch < oldest * 1000 and not self._is_known(origin)

    def expect(self, stream: Stream, source: str) -> None:
        """We ask for a new stream, since this neighbour has told us of it."""
        if not (stream in self._expected or self._is_known(stream[0])):
            self._ration.take(source, self.turn.now)
        self._expected[stream] = None

    def begins(self, stream: Stream, source: str) -> None:
        """A new stream begins with a bundle that this neighbour has brought."""
        self.expect(stream, source)
        self.forget(stream)

    def forget(self, stream: Stream) -> None:
        """We do not ask for the stream any more."""
        self._expected.pop(stream, None)

    def _is_known(self, origin: str) -> bool:
        return self.membership.is_sample or origin in self.membership.entries

    def expire(self) -> None:
        """Forget neighbours that have brought no new stream for long."""
        self._ration.expire(self.turn.now)
