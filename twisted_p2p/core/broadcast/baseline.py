"""The baseline: a newcomer gets the directory, and the position of every stream, from a neighbour, page by page.

From these positions on the newcomer misses nothing. If it wants earlier messages, too, it asks several neighbours,
since their logs may reach back differently far: each stream then begins at the earliest bundle that one of them has.

A peer that may begin the network (a genesis) is ready alone, so it must miss nothing from its own start on. When it
meets others it asks for what they have received since then. It takes a stream from its first bundle if the stream was
begun together with its own, or later: several such peers may start together, and each may broadcast before it meets the
others.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Iterator

import attrs

from twisted_p2p.core.broadcast.positions import Positions
from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.directory.digest import BUCKETS, bucket_of
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import GiveNodesInNetwork, History, NodesInNetwork, Position

_GIVERS = 4
"""How many neighbours are asked for earlier messages at most."""
TOGETHER = 60.0
"""Two peers have started together if there are no more seconds between their starts."""


def facts(membership: Membership, peers: Iterable[str]) -> NodesInNetwork:
    """The records and claims of these peers that we hold. For each claim the record of its accuser is added: without
    that record other peers ignore the claim."""
    held = membership.entries
    claims = {peer: held[peer].claim for peer in peers}
    accusers = [claim.accuser for claim in claims.values() if claim is not None and claim.accuser in held]
    records = [held[peer].record for peer in dict.fromkeys((*claims, *accusers))]
    found = [claim for claim in claims.values() if claim is not None]
    for accuser in dict.fromkeys(claim.accuser for claim in found if claim.accuser not in held):
        if (former := membership.former_accusers.get(accuser)) is not None:
            # With its own claim, so that the receiver does not take it for alive.
            records.append(former.record)
            found += [former.claim] if former.claim is not None else []
    return NodesInNetwork(records, found)


class Phase(enum.Enum):
    """Where our baseline is from. A peer that leaves keeps its phase, since it serves others until the end."""

    JOINING = enum.auto()
    """We have no baseline yet: we are joining, or have only been started."""
    ALONE = enum.auto()
    """The baseline is our own, and we have never met anybody. If we meet a network, we take over its baseline."""
    MEMBER = enum.auto()
    """The baseline is that of a network of several peers."""


@attrs.define(eq=False, repr=False)
class Baseline:
    """Gets our baseline from neighbours, and gives it to newcomers.

    Attributes:
        phase: where our baseline is from; only the methods below change it.
        wanted: which messages from before our join the user wants; None: none.
    """

    turn: Turn
    membership: Membership
    links: Links
    positions: Positions
    spread: EagerPush
    on_adopted: Callable[[], None]
    """Called when we have taken over the baseline of a network."""
    on_there: Callable[[], None]
    """Called when we have a baseline, and can compare positions."""
    phase: Phase = Phase.JOINING
    wanted: History | None = None

    _equal_since: float | None = None
    """Since when we have been one of several peers that may begin the network together, by `turn.now`; None if we join
    one as a newcomer."""
    _waiting: list[Link] = attrs.field(factory=list)
    """Neighbours that can give us their baseline."""
    _asked: Link | None = None
    """The neighbour whose pages we are getting."""
    _after: str = ""
    """The last peer of the latest page. If another neighbour has to go on, it begins behind this peer."""
    _begun: dict[Stream, tuple[int, int]] = attrs.field(factory=dict)
    """For each stream that our pages have named: the bundle at which we have started it, and its position there."""
    _givers: int = 0
    """How many neighbours have given us all their pages."""
    _gathers_until: float | None = None
    """Until when we wait for more neighbours that can be asked for earlier messages."""

    _histories: dict[int, tuple[float, dict[Stream, int]]] = attrs.field(factory=dict)
    """For each link whose other end wants earlier messages: where each stream begins for that peer, and when we looked
    that up."""
    _lookups: TokenBuckets = attrs.field(init=False)
    """How often we may look up earlier messages, for all peers together: that costs us much, and the asking peer
    nothing."""

    def __attrs_post_init__(self) -> None:
        config = self.turn.config
        self._lookups = TokenBuckets(config.histories_burst, config.histories_interval)

    # --- how far we are

    @property
    def is_there(self) -> bool:
        """Whether we have a baseline, be it our own or that of a network."""
        return self.phase is not Phase.JOINING

    @property
    def is_member(self) -> bool:
        """Whether we have the baseline of a network of several peers."""
        return self.phase is Phase.MEMBER

    def resume(self) -> None:
        """We were a member before this start, and have all positions from our log."""
        self.phase = Phase.MEMBER

    def be_alone(self) -> None:
        """There is no network whose baseline we could take over, so our own positions are the baseline."""
        self.be_equal()
        self._begin(Phase.ALONE)

    def be_equal(self) -> None:
        """Miss nothing of what others say from now on: the peers that let us in may have started together with us."""
        if self._equal_since is None:
            self._equal_since = self.turn.now

    def met(self) -> None:
        """Another peer has the same baseline as we from now on, so it is that of a network."""
        if self.phase is Phase.ALONE:
            self.phase = Phase.MEMBER

    def give_up(self) -> None:
        """We are to join a network, so we drop the baseline that we had alone."""
        self._equal_since = None
        self.phase = Phase.JOINING

    def _begin(self, phase: Phase) -> None:
        self.phase = phase
        self._asked, self._waiting, self._after = None, [], ""
        self.on_there()

    # --- links

    def lost(self, link: Link) -> None:
        """A link has ended, or is no neighbour's any more. If we were getting pages on it, another neighbour has to go
        on."""
        self._histories.pop(link.id, None)
        if not self.membership.is_alive(link.peer):
            self.membership.where.presence.went(link.peer)
        if link in self._waiting:
            self._waiting.remove(link)
        if link is self._asked:
            self._asked = None
            self._ask()

    # --- a newcomer asks

    def ask(self, link: Link) -> None:
        """This neighbour has a baseline. Ask for it, unless another neighbour is giving us its own."""
        if link not in self._waiting:
            self._waiting.append(link)
            self._ask()

    def _ask(self) -> None:
        """Ask the next neighbour for its pages. If it takes too long, another one is asked for the rest."""
        if self._asked is not None:
            return
        if not self._waiting:
            self._after = ""
            if self._givers:
                self._adopt()
            return
        if self.wanted is not None and self._is_gathering():
            return
        link = self._asked = self._waiting[0]
        self._ask_for_page(link)
        self.turn.timers.after(self.turn.config.handshake_timeout, lambda: self._ask_another(link), judges=True)

    def _ask_for_page(self, link: Link) -> None:
        self.links.send(link, GiveNodesInNetwork(self._after, self._wanted_from(link)))

    def _wanted_from(self, link: Link) -> History | None:
        """Which earlier messages we ask this neighbour for: those that our user wants, or all since our own start."""
        if self.wanted is not None or self._equal_since is None:
            return self.wanted
        # The question is under way for less time than it took to open the link.
        on_its_way = min(self.turn.now - link.since, self.turn.config.handshake_timeout)
        return History(age=self.turn.now - self._equal_since + on_its_way)

    def _ask_another(self, link: Link) -> None:
        if self._asked is link:
            self._waiting.remove(link)
            if not self._givers:
                self._waiting.append(link)
            self._asked = None
            self._ask()

    def _is_gathering(self) -> bool:
        """Whether to wait for more neighbours before we ask for earlier messages: the first one may have joined just
        now, and have none."""
        pause = self.turn.config.refill_interval
        if self._gathers_until is None:
            self._gathers_until = self.turn.now + pause
            self.turn.timers.after(pause, self._ask)
        return self.turn.now < self._gathers_until

    def is_page(self, link: Link, frame: NodesInNetwork) -> bool:
        """Whether this frame is a page of the baseline that we have asked for."""
        return link is self._asked and frame.streams is not None

    def take_page(self, link: Link, frame: NodesInNetwork) -> None:
        """Begin the streams of a page, and ask for the next page."""
        history = frame.history if self._wanted_from(link) is not None else ()
        begins = {(origin, epoch): first for origin, epoch, first in history}
        for origin, epoch, position in frame.streams or ():
            if self._equal_since is not None and self._is_of_together(epoch, self._equal_since + self.turn.ahead):
                position = 1
            self._begin_stream((origin, epoch), min(begins.get((origin, epoch), position), position), position)
        if frame.next is None:
            self._given(link)
        elif frame.next > self._after:
            self._after = frame.next
            self._ask_for_page(link)

    @staticmethod
    def _is_of_together(epoch: int, start: float) -> bool:
        """Whether a stream was begun together with a peer that started at this date, or later."""
        return epoch >= (start - TOGETHER) * 1000

    def _begin_stream(self, stream: Stream, first: int, position: int) -> None:
        """Begin a stream of a page at bundle `first`. Bundles from `position` on are broadcast after our join."""
        begun = self._begun.get(stream)
        if begun is not None:
            # Another neighbour's page has started it. It can start earlier only while nothing of it is delivered, and a
            # genesis may already receive bundles on a live link.
            if first < begun[0] == self.positions.of(stream):
                self.spread.begin_replayed(stream, first, begun[1])
                self._begun[stream] = first, begun[1]
        elif stream != self.spread.own and not self.positions.knows(stream) and self.spread.may_begin(stream):
            if first < position and self.wanted is not None:
                self.spread.begin_replayed(stream, first, position)
            else:
                self.spread.begin_at(stream, first)
            self._begun[stream] = first, position

    def _given(self, link: Link) -> None:
        """All pages of one neighbour are there. If we want earlier messages, other neighbours are asked, too."""
        self._givers += 1
        self._waiting.remove(link)
        if self.wanted is None or self._givers >= _GIVERS:
            self._adopt()
            return
        self._asked, self._after = None, ""
        self._ask()

    def _adopt(self) -> None:
        self._begun, self._givers, self._gathers_until = {}, 0, None
        self.phase = Phase.MEMBER
        self.on_adopted()
        self._begin(Phase.MEMBER)

    # --- a newcomer is answered

    def on_give_nodes_in_network(self, link: Link, frame: GiveNodesInNetwork) -> None:
        """Answer with a page of the directory and of our positions, in the order of peer ids."""
        if not (self.is_there and self._may_look_up(link, frame)):
            self.turn.counts["baseline_not_given"] += 1
            return
        peers, streams = list[str](), list[Position]()
        following: str | None = None
        for peer, positions in self._by_peer(frame.after):
            if len(peers) + len(streams) >= self.turn.config.page:
                following = peers[-1]
                break
            peers.append(peer)
            streams += positions
        if link.baseline and link.record is not None:
            streams = self._for_genesis(streams, link.record.incarnation / 1000)
        self.met()
        known = self.membership.is_alive if self.membership.is_sample else self.membership.entries.__contains__
        page = facts(self.membership, filter(known, peers))
        begins = self._history(link, frame, following is None)
        history = [(origin, epoch, begins[origin, epoch]) for origin, epoch, _ in streams if (origin, epoch) in begins]
        self.links.send(link, NodesInNetwork(page.nodes, page.claims, streams, following, history=history))
        if following is None and link.is_neighbour:
            # Its application may be told that it has joined before its record is here. It gets what we say from now on.
            self.membership.where.presence.came(link.peer)

    def _for_genesis(self, streams: list[Position], start: float) -> list[Position]:
        """The positions for a genesis that started at this date, and was alone until now.

        What we have broadcast while we had no neighbour has reached nobody, so we give the position where that begins.
        A genesis takes streams as a whole that were begun together with it. One of an earlier version does so only if
        we say that they are at 1.
        """
        unheard = self.spread.unheard
        return [
            (origin, epoch, 1 if self._is_of_together(epoch, start) else unheard.get((origin, epoch), position))
            for origin, epoch, position in streams
        ]

    def _may_look_up(self, link: Link, frame: GiveNodesInNetwork) -> bool:
        """Whether we can look up earlier messages now. If not, the newcomer gets no answer, and asks another peer or
        again."""
        is_free = frame.history is None or link.id in self._histories
        return is_free or self._lookups.try_take("", self.turn.now)

    def _history(self, link: Link, frame: GiveNodesInNetwork, is_last: bool) -> dict[Stream, int]:
        """Where each stream begins among the earlier messages that a newcomer wants.

        All of them are looked up for the first page. For later pages we add what has come since then: the positions in
        these pages are behind it.
        """
        if frame.history is None:
            return {}
        now, log = self.turn.now, self.spread.log
        moment, begins = self._histories.pop(link.id, (None, {}))
        if moment is None:
            begins = log.history(now, frame.history.age, frame.history.count)
        else:
            begins = {**log.history(now, now - moment, None), **begins}
        if not is_last:
            self._histories[link.id] = now, begins
        return begins

    def _by_peer(self, after: str) -> Iterator[tuple[str, list[Position]]]:
        """All peers behind `after` of which we know a record or streams, sorted by id, with the positions of their
        streams."""
        for bucket in range(bucket_of(after) if after else 0, BUCKETS):
            found: dict[str, list[Position]] = {peer: [] for peer in self.membership.digest.keys(bucket)}
            for position in self.positions.in_bucket(bucket):
                found.setdefault(position[0], []).append(position)
            yield from sorted(item for item in found.items() if item[0] > after)
