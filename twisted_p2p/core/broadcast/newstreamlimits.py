"""Rate-limits new streams from unknown origins. Known peers may start a stream at any time.

Keys are free to create (Sybil attack), and each stream occupies a slot for a long time.
"""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.tokenbuckets import TokenBuckets
from twisted_p2p.core.turncontext import TurnContext


@attrs.define(eq=False, repr=False)
class NewStreamLimit:
    """Limits how many streams a neighbour may introduce for origins outside our directory.

    If the directory is only a sample of the network, most origins are outside it, and no limit applies.
    """

    turn: TurnContext
    membership: Membership
    _rate_limit: TokenBuckets = attrs.field(init=False)
    evicted_epoch: int = 0
    """The highest epoch among the streams that were evicted because there were too many."""
    _expected: dict[Stream, None] = attrs.field(factory=dict)
    """The requested streams. They already count against the limit; otherwise a neighbour could trigger unlimited
    requests.
    """

    def __attrs_post_init__(self) -> None:
        config = self.turn.config
        self._rate_limit = TokenBuckets(config.introductions_burst, config.introductions_interval)

    def may_begin(self, stream: Stream, source: str) -> bool:
        """Return whether the neighbour `source` may deliver or announce a new stream."""
        return stream in self._expected or self._is_known(stream[0]) or self._rate_limit.has(source, self.turn.now)

    def is_forgotten(self, stream: Stream) -> bool:
        """Return whether this may be a stream that we have forgotten, whose bundles are therefore not new.

        An epoch is the time at which its stream started. A stream is forgotten some time after its origin, so every
        forgotten stream has a minimum age. An unknown stream of that age can still be new if its origin has long been
        silent, but then the origin is in the directory.

        If there were too many streams, those of departed origins were evicted earlier, oldest first.
        """
        if stream in self._expected:
            # The stream passed this check when we requested it, and forgetting a stream cancels its request.
            return False
        origin, epoch = stream
        if epoch <= self.evicted_epoch and not self.membership.is_alive(origin):
            return True
        config = self.turn.config
        oldest = self.turn.date - config.departed_keep - 2 * config.retention_age
        return epoch < oldest * 1000 and not self._is_known(origin)

    def expect(self, stream: Stream, source: str) -> None:
        """Charge a new stream that we are requesting to the neighbour that announced it."""
        if not (stream in self._expected or self._is_known(stream[0])):
            self._rate_limit.take(source, self.turn.now)
        self._expected[stream] = None

    def on_stream_started(self, stream: Stream, source: str) -> None:
        """Charge a new stream to the neighbour that delivered its first bundle, unless it is already charged."""
        self.expect(stream, source)
        self.forget(stream)

    def forget(self, stream: Stream) -> None:
        """Record that the stream is no longer requested."""
        self._expected.pop(stream, None)

    def _is_known(self, origin: str) -> bool:
        return self.membership.is_sample or origin in self.membership.entries

    def expire(self) -> None:
        """Drop the rate-limit state of neighbours that have not introduced a stream recently."""
        self._rate_limit.expire(self.turn.now)
