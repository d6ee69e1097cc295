"""Guests: neighbours to whom nobody outside can connect, and who take part through this peer.

They have places of their own, many more than there are neighbours else, so that they neither push out those that keep
the network together, nor fight for their places. Bitcoin Core has 114 places for peers that can't be dialled.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import attrs

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.ranges import range_of
from twisted_p2p.core.directory.reachability import standing_of
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.turn import Turn

_SPARE = 8
"""A door takes so many guests more than its share."""


@attrs.define(eq=False, repr=False)
class Guests:
    """Decides which guests get a place, and which make room."""

    turn: Turn
    membership: Membership

    def takes(self, guests: Sequence[Link], newcomer: Link, urgent: bool) -> bool:
        """Whether one more guest may come in. One with another door is taken until we have twice our share.

        Args:
            urgent: it has no door at all.
        """
        if len(guests) >= self.turn.config.guests_max:
            return urgent and self.gives_way(guests, newcomer) is not None
        return urgent or len(guests) < self.share

    @property
    def share(self) -> int:
        """Twice the guests that each door has where all are spread evenly, and some."""
        where, config = self.membership.where, self.turn.config
        return _SPARE + 2 * config.doors_target * len(where.hidden) // (where.dialable + 1)

    def gives_way(self, guests: Sequence[Link], newcomer: Link) -> Link | None:
        """The guest that makes room for one without a door: one with another door, else one of a range that has more.

        So none loses its last link to one that is no worse off, and nothing goes round in circles.
        """
        spare = [link for link in guests if self._has_another(link)]
        if spare:
            return self.turn.rng.choice(spare)
        counts = Counter(range_of(link.host) for link in (*guests, newcomer))
        fullest = max(guests, key=lambda link: counts[range_of(link.host)])
        if counts[range_of(fullest.host)] <= counts[range_of(newcomer.host)]:
            return None
        return self.turn.rng.choice([link for link in guests if range_of(link.host) == range_of(fullest.host)])

    def _has_another(self, link: Link) -> bool:
        entry = self.membership.entries.get(link.peer)
        return entry is not None and bool(self.membership.where.doors(standing_of(entry.record.more)))
