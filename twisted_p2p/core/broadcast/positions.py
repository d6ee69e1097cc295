"""Positions: the next seq of each stream. They are kept longer than the bundles, so that none is delivered twice."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from heapq import nsmallest

import attrs

from twisted_p2p.core.broadcast.tombstones import Tombstones
from twisted_p2p.core.directory.digest import BucketDigest, bucket_of
from twisted_p2p.core.interfaces import Stream


def _new_digest(positions: Positions) -> BucketDigest[Stream]:
    return BucketDigest(lambda stream: f"{stream[0]} {stream[1]} {positions.of(stream)}")


@attrs.define(eq=False, repr=False)
class Positions:
    """The positions of one peer. A stream that the peer does not know is at 1.

    A stream *rests* if its origin is not in the directory any more, and no bundle of it comes.
    """

    moved: dict[Stream, None] = attrs.field(factory=dict)
    """Streams whose positions have changed, and must be written to the log."""
    rested: dict[Stream, None] = attrs.field(factory=dict)
    """Streams that have begun or ceased to rest, which must be written to the log."""
    tombstones: Tombstones = attrs.field(factory=Tombstones)

    _at: dict[Stream, int] = attrs.field(factory=dict)
    _epochs: dict[str, dict[int, None]] = attrs.field(factory=dict)
    _idle: dict[Stream, float] = attrs.field(factory=dict)
    """The streams that rest, and since when."""
    digest: BucketDigest[Stream] = attrs.field(default=attrs.Factory(_new_digest, takes_self=True))

    def of(self, stream: Stream) -> int:
        """The seq of the bundle that we want next."""
        return self._at.get(stream, 1)

    def move(self, stream: Stream, position: int) -> None:
        """Set the seq of the bundle that we want next."""
        if stream not in self._at:
            self._epochs.setdefault(stream[0], {})[stream[1]] = None
            self.tombstones.discard(stream)
        self._at[stream] = position
        self.moved[stream] = None
        self._wake(stream)
        self.digest.touch(bucket_of(stream[0]), stream)

    def restore(self, positions: Mapping[Stream, int], resting: Mapping[Stream, float]) -> None:
        """Take positions and times of rest from the log. Without the latter we would tell others of streams that they
        have forgotten."""
        for stream, position in positions.items():
            self.move(stream, position)
        self._idle = {stream: since for stream, since in resting.items() if stream in positions}
        self.moved.clear()

    def epochs(self, origin: str) -> int:
        """How many streams of this origin we know."""
        return len(self._epochs.get(origin, ()))

    def has_later(self, stream: Stream) -> bool:
        """Whether the origin has begun another stream after this one."""
        origin, epoch = stream
        return any(other > epoch for other in self._epochs.get(origin, ()))

    def knows(self, stream: Stream) -> bool:
        """Whether we know this stream."""
        return stream in self._at

    def take_moved(self) -> dict[Stream, None]:
        """Streams whose positions have changed since this was last called."""
        moved, self.moved = self.moved, {}
        return moved

    def take_rested(self) -> dict[Stream, None]:
        """Streams that have begun to rest, or to move again, since this was last called."""
        rested, self.rested = self.rested, {}
        return rested

    def rests_since(self, stream: Stream) -> float | None:
        """Since when a stream rests; None if it does not."""
        return self._idle.get(stream)

    def _wake(self, stream: Stream) -> bool:
        """Note that a stream does not rest any more; whether it did."""
        if self._idle.pop(stream, None) is None:
            return False
        self.rested[stream] = None
        return True

    def expire(
        self,
        known: Container[str],
        now: float,
        age: float,
        gone: Mapping[str, float],
        epochs: int,
        own: str = "",
        grace: float = 0.0,
    ) -> list[Stream]:
        """Forget streams that have rested for long, and return them.

        If a stream has rested for `age` seconds we do not tell others of it any more. After twice that time we forget
        it: by then no other peer tells us of it as something new. If an origin is `known`, only its newest `epochs`
        streams are exempt: there is a limit for the streams of one origin, so old ones must make room.

        Args:
            gone: origins that have just been forgotten, and when that was due. It may have been due before our start.
            own: our own id. As long as we have not joined it is not in the directory, but our numbers must go on.
            grace: the minimum number of seconds between the two steps.
        """
        forgotten = list[Stream]()
        for stream in list(self._at):
            if (stream[0] in known or stream[0] == own) and not self._is_over(stream, epochs):
                if self._wake(stream):
                    self.digest.touch(bucket_of(stream[0]), stream)
                continue
            if stream not in self._idle:
                self._idle[stream] = gone.get(stream[0], now)
                self.rested[stream] = None
            since = self._idle[stream]
            if now - since > age:
                self.digest.drop(bucket_of(stream[0]), stream)
                if now - since > age + max(age, grace):
                    self._forget(stream)
                    forgotten.append(stream)
        return forgotten

    def displace(self, may_go: Callable[[Stream], bool], count: int) -> list[Stream]:
        """Forget the oldest streams that may go, and return them: there are too many.

        The oldest streams are those with the lowest epochs. So all peers forget nearly the same ones.
        """
        gone = nsmallest(count, filter(may_go, self._at), key=lambda stream: (stream[1], stream[0]))
        for stream in gone:
            self.digest.drop(bucket_of(stream[0]), stream)
            self._forget(stream)
        return gone

    def _is_over(self, stream: Stream, epochs: int) -> bool:
        """Whether the origin has begun this many streams after this one."""
        begun = self._epochs[stream[0]]
        return len(begun) > epochs and stream[1] < sorted(begun)[-epochs]

    def _forget(self, stream: Stream) -> None:
        self.tombstones.add(stream, self._at.pop(stream))
        self._wake(stream)
        self.moved.pop(stream, None)
        epochs = self._epochs[stream[0]]
        del epochs[stream[1]]
        if not epochs:
            del self._epochs[stream[0]]

    def in_bucket(self, bucket: int) -> list[tuple[str, int, int]]:
        """(origin, epoch, position) of the streams of one bucket."""
        return [(*stream, self._at[stream]) for stream in self.digest.keys(bucket)]

    def streams(self) -> list[Stream]:
        """All streams that we know."""
        return list(self._at)

    def __len__(self) -> int:
        return len(self._at)
