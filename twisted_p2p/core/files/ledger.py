"""Records the first copy of each piece that a holder uploads, so that a scarce uplink sends everything once first."""

from math import inf

import attrs

from twisted_p2p.core.bounded_dict import put_bounded

MAX_RESERVATION = 10.0
"""After its delivery, a first copy gets twice its transfer time to spread, but at most this many seconds."""
_CROWD_FACTOR = 3
"""It gets this multiple of that time if it must spread through a crowd."""
_MEMORY = 120.0
"""Seconds after which a piece counts as unsent again, because the peers that it reached may have gone."""
_MAX_COPIES = 10_000

Part = tuple[str, int | str]
"""A file id, and a piece number or the name of a batch."""


@attrs.define(eq=False, repr=False)
class FirstCopy:
    """The first upload of a part. Other downloaders should get it from `peer`, until `reserved_until`."""

    part: Part
    peer: str
    started_at: float
    reserved_until: float = inf


@attrs.define(eq=False, repr=False)
class UploadLedger:
    """The latest first copies of one holder, across all of its files and links."""

    _copies: dict[Part, FirstCopy] = attrs.field(factory=dict)

    def is_reserved(self, part: Part, peer: str, now: float) -> bool:
        """Return whether a part is travelling to another peer than `peer`, or has only just arrived there."""
        copy = self._copies.get(part)
        return copy is not None and copy.peer != peer and now < copy.reserved_until

    def on_started(self, part: Part, peer: str, now: float) -> FirstCopy | None:
        """Record an upload, and return it if it is a first copy."""
        if part in self._copies and now < self._copies[part].reserved_until + _MEMORY:
            return None
        put_bounded(self._copies, part, copy := FirstCopy(part, peer, now), _MAX_COPIES)
        return copy

    def on_delivered(self, copy: FirstCopy, now: float, is_crowded: bool = False) -> None:
        """Record that the downloader has acknowledged a first copy."""
        seconds = min(MAX_RESERVATION, 2 * (now - copy.started_at))
        copy.reserved_until = now + seconds * (_CROWD_FACTOR if is_crowded else 1)

    def on_lost(self, copy: FirstCopy) -> None:
        """Forget a first copy whose link has ended before it was acknowledged."""
        if self._copies.get(copy.part) is copy:
            del self._copies[copy.part]
