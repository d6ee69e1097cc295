"""Lets the downloaders of a crowded holder take turns, so that pieces are complete early and can be passed on.

An uplink that is divided among 16 downloaders completes no piece until it completes 16. The queue instead starts only
as many pieces as fill the uplink. It measures that capacity, and each downloader's rate, from acknowledgements. A slow
or silent downloader therefore occupies only its share.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf

import attrs

CROWD_SIZE = 8
"""The number of other peers from which a swarm counts as a crowd. Fewer lose little by sharing each uplink freely, and
need not wait for a measurement.
"""
_OVERBOOKING = 1.5
"""Pieces start while their expected rates add up to less than this multiple of the capacity. The excess bridges the
wait for acknowledgements, and discovers further capacity.
"""
_WIDE_FACTOR = 2.7
"""An uplink is wide if it has carried this multiple of the rate of its fastest piece. It then needs no queue."""
_PROBING_FACTOR, _PROBING_PIECES, _PROBING_OVERBOOKING = 1.7, 4, 3.0
"""An uplink that has carried this multiple within its first so many pieces may be wide, and is overbooked further."""
_RECENT_PIECES = 64
"""The number of acknowledged pieces from which the capacity is measured."""
_SLOW_FACTOR = 3
"""A link is slow if the fastest is so many times as fast. Sharing the uplink explains a smaller difference."""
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
class UploadQueue:
    """The links on which one holder uploads. The link that was served longest ago has the next turn.

    Attributes:
        count_peers: Returns the number of peers with which the holder exchanges pieces, in either direction.
    """

    count_peers: Callable[[], int] = int
    _links: list[QueuedLink] = attrs.field(factory=list)
    _capacity: float = 0.0
    """The highest total rate since the holder last had no links, in bytes per second."""
    _best_rate: float = 0.0
    """The same for a single piece."""
    _recent: deque[_SentPiece] = attrs.field(factory=lambda: deque(maxlen=_RECENT_PIECES))

    def add(self, on_turn: Callable[[], object]) -> QueuedLink:
        """Register a link."""
        self._links.append(QueuedLink(on_turn))
        return self._links[-1]

    def remove(self, link: QueuedLink, now: float) -> None:
        """Forget a link that has ended, and pass its share on."""
        self._links.remove(link)
        if not self._links:
            self._capacity = self._best_rate = 0.0
            self._recent.clear()
        self._give_turns(now)

    @property
    def is_active(self) -> bool:
        """Whether a crowd shares an uplink that a single downloader can nearly fill."""
        return not self._is_wide and self.count_peers() >= CROWD_SIZE

    @property
    def _is_wide(self) -> bool:
        return self._capacity > _WIDE_FACTOR * self._best_rate

    def has_room(self, now: float) -> bool:
        """Return whether another piece may start. The first one travels alone, which measures the uplink."""
        if not self.is_active:
            return True
        fastest = self._best_rate or _ASSUMED_RATE
        booked = 0.0
        for link in self._links:
            rate = link.best_rate if 0 < link.best_rate * _SLOW_FACTOR < fastest else fastest
            for upload in link.uploads:
                # An overdue piece counts less and less.
                booked += min(rate, 2 * upload.size / max(now - upload.started_at, 2 * _MIN_PIECE_TIME))
        is_probing = len(self._recent) <= _PROBING_PIECES and self._capacity > _PROBING_FACTOR * fastest
        return booked < (self._capacity * (_PROBING_OVERBOOKING if is_probing else _OVERBOOKING) or _ASSUMED_RATE)

    def on_started(self, link: QueuedLink, response: int, size: int, now: float) -> None:
        """Record that a link has begun its response with the number `response`."""
        link.served_at = now
        link.uploads.append(_SentPiece(response, size, now))

    def on_acknowledged(self, link: QueuedLink, responses: int, now: float) -> None:
        """Record that the first `responses` responses of a link are complete."""
        while link.uploads and link.uploads[0].response <= responses:
            upload = link.uploads.popleft()
            if now > upload.started_at:
                link.best_rate = max(link.best_rate, upload.size / (now - upload.started_at))
                self._recent.append(upload)
        self._best_rate = max(self._best_rate, link.best_rate)
        # Each period counts only the pieces that lie wholly within it, so that no sample overstates the capacity.
        delivered = 0
        for upload in sorted(self._recent, key=lambda each: -each.started_at):
            delivered += upload.size
            self._capacity = max(self._capacity, delivered / (now - upload.started_at))
        self._give_turns(now)

    def _give_turns(self, now: float) -> None:
        for link in sorted((each for each in self._links if each.is_waiting), key=lambda each: each.served_at):
            if not self.has_room(now):
                return
            link.is_waiting = False
            link.on_turn()
