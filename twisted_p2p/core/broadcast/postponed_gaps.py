"""Remembers the missing bundles that no live peer holds, but that their departed origin may still supply.

A gap is final, so `broadcast.catchup` postpones it until the origin's retention has ended. The stream is not wanted
meanwhile, and causes no requests. The table is stored in the log, because the neighbours that have reported the missing
bundles may be gone, or may have forgotten the stream, by the time that the gap is due.

If the directory has forgotten the origin, it departed `departed_keep` before the stream became idle. In a sample, an
unknown origin counts as departed just now. We do not wait, or stop waiting, in these cases:

- The origin is alive, or the member list shows that it was expelled.
- A later bundle of the origin exists, or a bundle of another origin names a missing one.
- The origin has left, and the tag of its run shows that it had no data directory. Records in a group have no such tag.
- `max_wants` gaps are postponed already.

While we wait, a neighbour that is ahead and has not yet sent a FLOOR for the stream starts one round, without a search.
If the directory has changed and has live peers that are no neighbours, we search again, at most once per hour. The end
of the wait is noticed within a minute, or at once if a bundle needs the stream. A last search follows. If no neighbour
knows the stream any more and it has ended, the gap reaches to the stored end.

A neighbour's report of a postponed gap is ignored for an unknown stream whose origin our directory lacks, if that
origin departed before our first start or the tombstone may have been evicted. An origin gets at most `max_epochs` such
gaps.
"""

from collections.abc import Mapping
from math import inf

import attrs

from twisted_p2p.core.config import Config
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.protected_bundles import Stream

_PREFIX = "postponed "
"""Log key prefix: when a postponed gap is due, in ms. The origin, the epoch and the end follow."""


@attrs.define(eq=False)
class PostponedGap:
    """The end of a stream that we lack.

    Attributes:
        end: The highest position that a neighbour has reported.
        due: The monotonic time at which the origin's retention of the missing bundles ends.
        floors: The floor of each link that has replied that it lacks them. A log never fills a hole, so that reply
            stays true.
        searched_at: When the last search in this run ended.
        directory: The root hash of the directory at that time.
        reported: When each link was last told of this gap, or has told us.
    """

    end: int
    due: float
    floors: dict[int, int] = attrs.field(factory=dict)
    searched_at: float = -inf
    directory: str = ""
    reported: dict[int, float] = attrs.field(factory=dict)

    def idle_since(self, config: Config) -> float:
        """Return the time at which the directory forgets the origin, so that the stream becomes idle."""
        return self.due - config.retention_age + config.departed_keep


@attrs.define(eq=False, repr=False)
class PostponedGaps:
    """The postponed gaps, by origin and epoch."""

    log: IMessageLog
    _gaps: dict[str, dict[int, PostponedGap]] = attrs.field(factory=dict)
    _count: int = 0

    def __len__(self) -> int:
        return self._count

    def load(self, values: Mapping[str, int]) -> None:
        """Restore the table from the log's values."""
        for name, due in values.items():
            if name.startswith(_PREFIX):
                origin, epoch, end = name.removeprefix(_PREFIX).split()
                self._gaps.setdefault(origin, {})[int(epoch)] = PostponedGap(int(end), due / 1000)
                self._count += 1

    def get(self, stream: Stream) -> PostponedGap | None:
        """Return the postponed gap of a stream, or None."""
        return self._gaps[stream[0]].get(stream[1]) if stream[0] in self._gaps else None

    def streams_of(self, origin: str) -> list[Stream]:
        """Return the streams of `origin` that have a postponed gap, oldest first."""
        return [(origin, epoch) for epoch in sorted(self._gaps.get(origin, ()))]

    def items(self) -> list[tuple[Stream, PostponedGap]]:
        """Return each stream with its gap. An origin's older streams come first."""
        return [((origin, epoch), gaps[epoch]) for origin, gaps in self._gaps.items() for epoch in sorted(gaps)]

    def put(self, stream: Stream, end: int, due: float) -> PostponedGap:
        """Postpone the gap of a stream that ends at `end`, and return its entry. An entry that covers it is kept."""
        gap = self.get(stream)
        if gap is None or gap.end < end:
            self.discard(stream)
            gap = self._gaps.setdefault(stream[0], {})[stream[1]] = PostponedGap(end, due)
            self._count += 1
            self.log.keep(_key(stream, end), int(due * 1000))
        return gap

    def discard(self, stream: Stream) -> None:
        """Remove the postponed gap of a stream, if it has one."""
        if (gap := self.get(stream)) is not None:
            del self._gaps[stream[0]][stream[1]]
            if not self._gaps[stream[0]]:
                del self._gaps[stream[0]]
            self._count -= 1
            self.log.keep(_key(stream, gap.end), None)


def _key(stream: Stream, end: int) -> str:
    return f"{_PREFIX}{stream[0]} {stream[1]} {end}"
