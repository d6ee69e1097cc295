"""Former peers: the addresses of some peers that the directory has dropped, to end an outage of any length.

A peer cannot tell whether the departed peers have gone for good, or whether it is cut off from them, alone or with a
few neighbours. It therefore keeps some of their records without a time limit. They are not part of the directory: they
are never sent to other peers, so directories still converge.

A peer keeps 32 that are publicly reachable, and 32 behind NAT. Of each kind, 16 are those that departed last. The other
16 have the highest ratio of uptime to absence, so that short-lived programs do not displace servers. The uptime is the
time from the record's incarnation to the departure.

Only one publicly reachable peer is kept per address. A former peer is dropped once it is in the directory again, or
another live peer has its address. One that has `left` is also dropped while the peer has a publicly reachable
neighbour.

Groups keep no former peers, because they find their members through the main network.
"""

from collections.abc import Iterable, Mapping, Sequence
from heapq import nlargest
from math import isfinite

import attrs
import msgspec

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.peer_entry import ALIVE, LEFT
from twisted_p2p.core.directory.reachability_format import parse_reachability
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.invitation import group_of
from twisted_p2p.core.links.link_manager import LinkManager
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.core.wire import Record

MAX_FORMER_PEERS = 32
"""How many publicly reachable peers are kept, and how many behind NAT. A guess: an isolated peer dials them all within
about five minutes.
"""
_SHORT_LIFE = 3600.0
"""The seconds of uptime below which a departed peer counts as a short-lived program. A guess."""
_PREFIX = "former "
"""Log key prefix: when a former peer departed, in ms since 1970. Its record follows, as JSON."""


def _log_key(record: Record) -> str:
    return _PREFIX + msgspec.json.encode(record).decode()


@attrs.frozen
class FormerPeer:
    """The last record of a peer, and when it departed, in ms since 1970."""

    record: Record
    departed_at: int

    def worth(self, now: int) -> float:
        """Return the ratio of the peer's uptime to its absence, which is low for a short-lived program."""
        return (self.departed_at - self.record.incarnation) / (abs(now - self.departed_at) + 1)


@attrs.define(eq=False, repr=False)
class FormerPeers:
    """Selects and stores the former peers, and chooses the next one to probe."""

    turn: TurnContext
    membership: Membership
    links: LinkManager
    overlay: Overlay
    log: IMessageLog
    peers: dict[str, FormerPeer] = attrs.field(factory=dict)
    _round: list[str] = attrs.field(factory=list)
    """The peers that have yet to be probed in this round, with the next one last."""

    def load(self, values: Mapping[str, int]) -> None:
        """Restore the former peers from the log's values."""
        for name in sorted(name for name in values if name.startswith(_PREFIX)):
            record = msgspec.json.decode(name.removeprefix(_PREFIX), type=Record)
            self.peers[record.peer] = FormerPeer(record, values[name])

    def review(self, is_member: bool) -> None:
        """Take over the entries that the directory has dropped, and discard those that are needless or too many.

        Args:
            is_member: Whether the directory is final. A peer that is still joining may discard it again.
        """
        dropped, now = self.membership.take_dropped(), max(0, int(self.turn.date * 1000))
        if group_of(self.membership.network):
            return  # A group finds its members through the main network.
        found = self.peers | {
            entry.record.peer: FormerPeer(entry.record, now if entry.status == ALIVE else int(entry.departed_at * 1000))
            for entry in dropped
        }
        has_reachable_neighbour = bool(self.overlay.view)
        reachable, hidden = dict[tuple[str, int], FormerPeer](), list[FormerPeer]()
        for each in sorted(found.values(), key=lambda each: abs(now - each.departed_at)):
            record = each.record
            # A peer that has left may have restarted, and we would have learned of that unless we are cut off.
            if (is_member and self._is_superseded(record)) or (record.state == LEFT and has_reachable_neighbour):
                continue
            if parse_reachability(record.more).is_hidden:
                hidden.append(each)
            else:
                reachable.setdefault((record.ip_addr, record.port), each)
        self._store([*_select([*reachable.values()], now), *_select(hidden, now)])

    def _is_superseded(self, record: Record) -> bool:
        """Return whether the directory has this peer again, or another live peer at its address."""
        if record.peer in self.membership.entries:
            return True
        own, address = self.membership.own, (record.ip_addr, record.port)
        is_taken = address == (own.ip_addr, own.port) or bool(self.membership.live_peers.at(*address))
        return is_taken and not parse_reachability(record.more).is_hidden

    def _store(self, kept: Iterable[FormerPeer]) -> None:
        before, self.peers = self.peers, {each.record.peer: each for each in kept}
        for peer, each in before.items():
            if self.peers.get(peer) != each:
                self.log.keep(_log_key(each.record), None)
        for peer, each in self.peers.items():
            if before.get(peer) != each:
                self.log.keep(_log_key(each.record), each.departed_at)

    def absent(self) -> dict[str, Record]:
        """Return the records of the former peers that have not returned to the directory, by peer."""
        return {peer: each.record for peer, each in self.peers.items() if peer not in self.membership.entries}

    def departed(self) -> list[FormerPeer]:
        """Return the peers that the directory still lists as left or failed."""
        entries = (self.membership.entries[record.peer] for record in self.membership.departed())
        return [FormerPeer(entry.record, int(entry.departed_at * 1000)) for entry in entries]

    def likely_partitioned(self, departed: Sequence[Record], count: int) -> list[Record]:
        """Return up to `count` of `departed` that may be running beyond a partition; none if they are half of all.

        Such peers count as failed, but so do short-lived programs that were killed, and a day's programs may far
        outnumber them. They are told apart by the ratio of uptime to absence. There are also none unless more of
        `departed` were short-lived, so that networks without such programs pay for no further dials.
        """
        now, entries = self.turn.now, self.membership.entries

        def uptime(record: Record) -> float:
            entry = entries[record.peer]
            # A change of metadata renews the incarnation, so the peer may have been known for longer.
            known_for = entry.since - entry.known_at if isfinite(entry.known_at) else 0.0
            return max(entry.departed_at - record.incarnation / 1000, known_for)

        def worth(record: Record) -> float:
            return uptime(record) / (abs(now - entries[record.peer].since) + 1)

        best = nlargest(count, (each for each in departed if self.membership.has_failed(each.peer)), key=worth)
        is_crowded = 2 * len(best) < len(departed) and sum(uptime(each) < _SHORT_LIFE for each in departed) > len(best)
        return best if is_crowded else []

    def may_probe(self, record: Record) -> bool:
        """Return whether a departed or former peer may be dialled, and no live peer has taken its address."""
        return self.links.may_dial(record) and not self.membership.live_peers.is_occupied(
            self.links.dials.address_of(record)
        )

    def next_to_probe(self) -> Record | None:
        """Return the former peer to probe in this interval, if any.

        Connected peers share the work: together they send about one probe per interval, however many they are.
        """
        records = {peer: record for peer, record in self.absent().items() if self.may_probe(record)}
        if not records or (self.overlay.active and self.turn.rng.randrange(self.membership.living + 1)):
            return None
        self._round = [peer for peer in self._round if peer in records]
        if not self._round:
            self._round = self.turn.rng.sample([*records], len(records))
        return records[self._round.pop()]


def _select(peers: list[FormerPeer], now: int) -> list[FormerPeer]:
    """Return the peers to keep, of `peers`, which are sorted with the most recent departure first.

    Half are the most recent, so that old entries cannot keep out those of a new outage. The rest have had the longest
    uptime for the length of their absence, so that short-lived programs cannot displace the servers during an outage.
    """
    half = MAX_FORMER_PEERS // 2
    return peers[:half] + sorted(peers[half:], key=lambda each: each.worth(now), reverse=True)[:half]
