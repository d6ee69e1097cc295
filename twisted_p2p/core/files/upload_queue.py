"""Lets the downloaders of a crowded holder take turns, so that pieces are complete early and can be passed on.

An uplink that is divided among 16 downloaders completes no piece until it completes 16. The queue instead starts only
as many pieces as fill the uplink. It measures that capacity, and each downloader's rate, from acknowledgements. A slow
or silent downloader therefore occupies only its share.

Slow downlinks look like a slow uplink. As in BBR (Cardwell et al., ACM Queue 2016), the queue therefore probes: it
starts more pieces for one round, and repeats that while the total rate grows.
"""

from collections import deque
from collections.abc import Callable
from itertools import islice
from math import inf
from statistics import median_high

import attrs

CROWD_SIZE = 8
"""The number of other peers from which a swarm counts as a crowd. Fewer lose little by sharing each uplink freely, and
need not wait for a measurement.
"""
_OVERBOOKING = 1.5
"""Pieces start while their expected rates add up to less than this multiple of the capacity. The excess bridges the
wait for acknowledgements.
"""
_SPEED_UP = 2.0
"""A piece is expected to reach this multiple of an earlier rate, which may have been limited by sharing. It exceeds
`_OVERBOOKING`, so a full uplink returns to two pieces at a time.
"""
_PROBE_OVERBOOKING = 3.0
"""The overbooking during a probe. It exceeds `_SPEED_UP`, so that any spare capacity shows."""
_PROBE_GROWTH, _PROBE_INTERVAL = 1.5, 32
"""The next probe is due when the capacity has grown by this factor, or after this many pieces."""
_WIDE_FACTOR = 1.75
"""An uplink is wide if it has carried this multiple of the rate of a lone piece. It then needs no queue."""
_RECENT_PIECES, _TYPICAL_PIECES = 64, 3
"""The numbers of acknowledged pieces from which the capacity is measured, and the typical rate of one piece."""
_ASSUMED_RATE = 125_000.0
"""The bytes per second that are assumed before the first measurement."""
_MIN_PIECE_TIME = 0.25
"""The seconds that a piece is assumed to be under way at least, because acknowledgements queue behind other traffic."""


@attrs.define(eq=False, repr=False)
class _SentPiece:
    """A piece that is not acknowledged yet, or was acknowledged recently."""

    response: int
    size: int
    started_at: float
    ended_at: float = inf

    @property
    def rate(self) -> float:
        return self.size / (self.ended_at - self.started_at)


@attrs.define(eq=False, repr=False)
class QueuedLink:
    """The state of one link in the queue.

    Attributes:
        on_turn: Called when the link has waited, and may now start a piece.
        best_rate: The highest rate at which one of its pieces has travelled, in bytes per second.
    """

    on_turn: Callable[[], object]
    uploads: deque[_SentPiece] = attrs.field(factory=deque)
    best_rate: float = 0.0
    served_at: float = -inf
    is_waiting: bool = False


@attrs.define(eq=False, repr=False)
class _Measurements:
    """What the acknowledgements have shown since the holder last had no links. Rates are in bytes per second.

    Attributes:
        capacity: The highest total rate.
        best_rate: The highest rate of a single piece.
        probe_began_at: The start of the running probe, which ends when a piece that it has started is acknowledged.
        probed_capacity: The capacity from which growth counts.
    """

    capacity: float = 0.0
    best_rate: float = 0.0
    probe_began_at: float | None = None
    probed_capacity: float = 0.0
    _pieces_since_probe: int = 0
    _recent: deque[_SentPiece] = attrs.field(factory=lambda: deque(maxlen=_RECENT_PIECES))

    @property
    def lone_rate(self) -> float:
        """The rate that a piece would reach alone.

        On a slow uplink, the first pieces understate it: they share the line with handshakes, or with each other before
        the crowd is complete. So up to `_ASSUMED_RATE`, a single downloader is assumed to fill the uplink.
        """
        return max(self.best_rate, min(self.capacity, _ASSUMED_RATE))

    @property
    def typical_rate(self) -> float:
        """The median rate of the latest pieces, or infinity before the first."""
        return median_high([piece.rate for piece in islice(reversed(self._recent), _TYPICAL_PIECES)] or [inf])

    def add(self, piece: _SentPiece) -> None:
        """Take samples from an acknowledged piece, and begin or end a probe."""
        self._recent.append(piece)
        self.best_rate = max(self.best_rate, piece.rate)
        # Each period counts only the pieces that lie wholly within it, so that no sample overstates the capacity.
        delivered = 0
        for each in sorted(self._recent, key=lambda each: -each.started_at):
            delivered += each.size
            self.capacity = max(self.capacity, delivered / (piece.ended_at - each.started_at))
        self._pieces_since_probe += 1
        if self.capacity > _PROBE_GROWTH * self.probed_capacity or self._pieces_since_probe >= _PROBE_INTERVAL:
            self.probe_began_at = piece.ended_at
            self.probed_capacity = self.capacity
            self._pieces_since_probe = 0
        elif self.probe_began_at is not None and piece.started_at >= self.probe_began_at:
            self.probe_began_at = None


@attrs.define(eq=False, repr=False)
class UploadQueue:
    """The links on which one holder uploads. The link that was served longest ago has the next turn.

    Attributes:
        count_peers: Returns the number of peers with which the holder exchanges pieces, in either direction.
    """

    count_peers: Callable[[], int] = int
    _links: list[QueuedLink] = attrs.field(factory=list)
    _measured: _Measurements = attrs.field(factory=_Measurements)

    def add(self, on_turn: Callable[[], object]) -> QueuedLink:
        """Register a link."""
        self._links.append(QueuedLink(on_turn))
        return self._links[-1]

    def remove(self, link: QueuedLink, now: float) -> None:
        """Forget a link that has ended, and pass its share on."""
        self._links.remove(link)
        if not self._links:
            self._measured = _Measurements()
        self._give_turns(now)

    @property
    def is_active(self) -> bool:
        """Whether a crowd shares an uplink that a single downloader can nearly fill."""
        return not self._is_wide and self._is_crowded

    @property
    def _is_crowded(self) -> bool:
        return self.count_peers() >= CROWD_SIZE

    @property
    def _is_wide(self) -> bool:
        return self._measured.capacity > _WIDE_FACTOR * self._measured.lone_rate

    def has_room(self, now: float) -> bool:
        """Return whether another piece may start. The first one travels alone, which measures the uplink."""
        return not (self.is_active and self._is_full(now))

    def is_underused(self, now: float) -> bool:
        """Return whether a crowd leaves part of a wide uplink idle, so that a repeated piece delays no other."""
        return self._is_wide and self._is_crowded and not self._is_full(now)

    def _is_full(self, now: float) -> bool:
        measured = self._measured
        expected = min(measured.lone_rate or _ASSUMED_RATE, _SPEED_UP * measured.typical_rate)
        booked = 0.0
        for link in self._links:
            rate = min(expected, _SPEED_UP * link.best_rate or inf)
            for upload in link.uploads:
                # An overdue piece counts less and less.
                booked += min(rate, 2 * upload.size / max(now - upload.started_at, 2 * _MIN_PIECE_TIME))
        overbooking = _OVERBOOKING if measured.probe_began_at is None else _PROBE_OVERBOOKING
        return booked >= (measured.capacity * overbooking or _ASSUMED_RATE)

    def on_started(self, link: QueuedLink, response: int, size: int, now: float) -> None:
        """Record that a link has begun its response with the number `response`."""
        if not (self._measured.capacity or self._is_crowded):
            # Until the pieces that began without turns have ended, the samples of a slow uplink only appear to grow.
            self._measured.probed_capacity = _ASSUMED_RATE
        link.served_at = now
        link.uploads.append(_SentPiece(response, size, now))

    def on_compressed(self, link: QueuedLink, response: int, saved: int) -> None:
        """Shrink a response by `saved` bytes, so that the capacity is measured in bytes on the wire."""
        for upload in link.uploads:
            if upload.response == response:
                upload.size -= saved

    def on_acknowledged(self, link: QueuedLink, responses: int, now: float) -> None:
        """Record that the first `responses` responses of a link are complete."""
        while link.uploads and link.uploads[0].response <= responses:
            upload = link.uploads.popleft()
            if now > upload.started_at:
                upload.ended_at = now
                link.best_rate = max(link.best_rate, upload.rate)
                self._measured.add(upload)
        self._give_turns(now)

    def _give_turns(self, now: float) -> None:
        for link in sorted((each for each in self._links if each.is_waiting), key=lambda each: each.served_at):
            if not self.has_room(now):
                return
            link.is_waiting = False
            link.on_turn()
