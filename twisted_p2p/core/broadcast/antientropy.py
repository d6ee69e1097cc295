"""Anti-entropy: two peers compare what they have, by digests, and each learns what it lacks.

On a new neighbour link both ends send a digest of their positions, and then the positions in those buckets that differ.
After that each end knows which bundle of each stream the other end wants next, and bundles may be sent. If one end has
told lower positions it asks for the missing bundles by a GRAFT.

Later two peers compare their directories and positions now and then, and after each probe: first the roots, then the
digests, then the entries that differ. If one end lacks something, and does not get it within the graft time-out, it
asks for it. If the two ends are no neighbours, it asks to become one.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs
import msgspec

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.broadcast.baseline import Baseline, facts
from twisted_p2p.core.broadcast.catchup import CatchUp
from twisted_p2p.core.broadcast.flow import Flow
from twisted_p2p.core.broadcast.positions import Positions
from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.directory.digest import BUCKETS, differing
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Digest, NodesInNetwork, Position, Roots

Hashes = dict[int, str]

_LOOKS = 4
"""After so many comparisons without progress two peers are taken for parts of a split network."""


@attrs.define(eq=False, repr=False)
class Sync:
    """The first comparison on a neighbour link.

    Attributes:
        ours: the hashes of our positions that we have sent.
        theirs: the hashes of the other end; None before they have come.
        own: the position of our own stream in `ours`.
        told: the positions that we have sent; None before we have sent our hashes.
        heard: the positions that the other end has sent.
    """

    flow: Flow
    ours: Hashes
    theirs: Hashes | None = None
    own: int = 1
    told: dict[Stream, int] | None = None
    heard: dict[Stream, int] = attrs.field(factory=dict)


@attrs.define(eq=False, repr=False)
class Comparison:
    """A later comparison, which looks at the positions of both ends several times.

    Attributes:
        ours: our positions at the first look.
        theirs: the positions of the other end at the first look.
        looks: how many looks there were.
        told: the positions of the other end at the present look.
        buckets: the buckets that differ at the present look.
    """

    ours: dict[Stream, int] = attrs.field(factory=dict)
    theirs: dict[Stream, int] = attrs.field(factory=dict)
    looks: int = 0
    told: dict[Stream, int] = attrs.field(factory=dict)
    buckets: list[int] = attrs.field(factory=list)


@attrs.define(eq=False, repr=False)
class AntiEntropy:
    """Compares our directory and positions with those of other peers, so that all become equal."""

    turn: Turn
    membership: Membership
    links: Links
    positions: Positions
    spread: EagerPush
    catchup: CatchUp
    baseline: Baseline
    on_split: Callable[[Link], None]
    """Called with a link to a peer that is no neighbour, if the two peers are in different parts of a split network."""
    on_live: Callable[[], None]
    """Called when the first comparison on a neighbour link is done, so that bundles can be sent on it."""
    _syncs: dict[int, Sync] = attrs.field(factory=dict)
    _compared: dict[int, Comparison] = attrs.field(factory=dict)

    def start(self) -> None:
        """Begin to compare with a random neighbour now and then."""
        self.turn.now_and_then(self.turn.config.sync_interval, self._compare_with_neighbour)

    # --- a new neighbour link

    def neighbour_up(self, link: Link) -> None:
        """A link has become a neighbour's. Compare directories now, and positions as soon as both ends have a
        baseline."""
        self.spread.sender.open(link)
        self._compared.pop(link.id, None)
        self.links.send(link, self._roots(answer=False))
        if link.baseline and not self.baseline.is_member:
            self.baseline.ask(link)
        elif self.baseline.is_there:
            self._begin(link)

    def lost(self, link: Link) -> None:
        """A link has ended."""
        self._syncs.pop(link.id, None)
        self._compared.pop(link.id, None)
        self.spread.sender.close(link)
        self.catchup.lost(link)
        self.baseline.lost(link)

    def compare_all(self) -> None:
        """We have a baseline now: compare positions on the neighbour links that were waiting for it."""
        for flow in [*self.spread.flows.values()]:
            if not flow.live:
                self._begin(flow.link)

    def _begin(self, link: Link) -> None:
        hashes = self.positions.digest.hashes()
        sync = self._syncs.get(link.id)
        if sync is None:
            sync = self._syncs[link.id] = Sync(self.spread.flows[link.id], hashes)
        elif sync.told is not None:
            return
        sync.ours, sync.told, sync.own = hashes, {}, self.positions.of(self.spread.own)
        # From here on the flow notes what moves, since our digest does not have it.
        sync.flow.level_on_all()
        self.links.send(link, self._digest("streams", hashes))
        if sync.theirs is not None:
            self._tell(link, sync)

    def on_digest(self, link: Link, frame: Digest) -> None:
        """The other end has sent the hashes of its directory, or of its positions."""
        theirs = _numbered(frame.buckets)
        if theirs is None:
            self.links.hang_up(link, Reason.BAD_FRAME)
        elif frame.of == "nodes":
            if not self.membership.is_sample:
                self._send_facts(link, differing(self.membership.digest.hashes(), theirs))
        elif link.is_neighbour and not self.spread.flows[link.id].live:
            self._sync_digest(link, theirs)
        elif self.baseline.is_there:
            self._send_positions(link, differing(self.positions.digest.hashes(), theirs))

    def _sync_digest(self, link: Link, theirs: Hashes) -> None:
        link.has_baseline()
        sync = self._syncs.get(link.id)
        if sync is None:
            self._syncs[link.id] = Sync(self.spread.flows[link.id], {}, theirs)
            if not self.baseline.is_there:
                self.baseline.ask(link)
            return
        if sync.theirs is not None:
            self.links.hang_up(link, Reason.BAD_FRAME)
            return
        sync.theirs = theirs
        if sync.told is not None:
            self._tell(link, sync)

    def _tell(self, link: Link, sync: Sync) -> None:
        """Both ends know now in which buckets their positions differ: send ours in these buckets."""
        buckets = differing(sync.ours, sync.theirs or {})
        if not buckets:
            self._go_live(link, sync)
            return
        sync.told = self._send_positions(link, buckets)

    def _go_live(self, link: Link, sync: Sync) -> None:
        """Both ends know now which bundles the other one wants next: begin to send bundles, and ask for those that we
        lack."""
        told = sync.told or {}
        del self._syncs[link.id]
        self._prove_own_stream(sync, told)
        self.baseline.met()
        self.spread.sender.go_live(sync.flow, told, sync.heard)
        for stream in {**told, **sync.heard}:
            theirs = sync.heard.get(stream, 1)
            if theirs > told.get(stream, 1):
                self.catchup.behind(link, stream, theirs)
        if link.attempt.is_arranged and sync.flow.eager:
            # Each end of a hole-punched link decides by itself whether it starts as lazy: see `Sender.open`.
            self.catchup.grafts.stay_eager(link)
        self.spread.is_heard()
        self.on_live()

    def _prove_own_stream(self, sync: Sync, told: dict[Stream, int]) -> None:
        """Learn from the first neighbour whether our log is an old copy, which lacks bundles of our own stream."""
        own = self.spread.own
        is_equal = own not in told and own not in sync.heard
        theirs = sync.own if is_equal else sync.heard.get(own, 1)
        if self.spread.prove(theirs):
            told[own], sync.heard[own] = self.positions.of(own), theirs

    def on_nodes_in_network(self, link: Link, frame: NodesInNetwork) -> bool:
        """Take records, claims, and perhaps a page of the baseline; False if a signature was bad."""
        before, is_page = self.membership.digest.root(), self.baseline.is_page(link, frame)
        if not self.membership.merge(frame.nodes, frame.claims, "" if is_page else link.peer):
            return False
        if frame.again and self.membership.digest.root() != before:
            self.links.send(link, self._digest("nodes", self.membership.digest.hashes()))
        if is_page:
            self.baseline.take_page(link, frame)
        return True

    # --- later comparisons

    def _compare_with_neighbour(self) -> None:
        self.start()
        live = [flow.link for flow in self.spread.flows.values() if flow.live]
        if live:
            self.compare(self.turn.rng.choice(live))

    def compare(self, link: Link) -> None:
        """Compare directory and positions with the other end of an open link."""
        self._compared[link.id] = Comparison()
        self.links.send(link, self._roots(answer=True))

    def compare_with_neighbours(self) -> None:
        """Ask all neighbours what they have. `is_comparing` is true until they have answered."""
        for flow in self.spread.flows.values():
            if flow.live and flow.link.id not in self._compared:
                self.compare(flow.link)

    @property
    def is_comparing(self) -> bool:
        """Whether the answer of a neighbour is still awaited."""
        return any(flow.live and number in self._compared for number, flow in self.spread.flows.items())

    def compare_once(self, link: Link) -> None:
        """Compare directories with the genesis, and end the link soon.

        A newcomer has its directory from a peer that another peer has named. But its user has named the genesis, and
        trusts it.
        """
        if self.membership.is_sample:
            self.links.hang_up(link, Reason.DONE)
        else:
            self.links.send(link, self._roots(answer=True))
            self.turn.timers.after(self.turn.config.graft_timeout, lambda: self._done(link))

    def on_roots(self, link: Link, frame: Roots) -> None:
        """The other end has sent its roots. Where they differ from ours, send more details."""
        if frame.answer:
            self.links.send(link, self._roots(answer=False))
        if frame.nodes != self.membership.digest.root() and not self.membership.is_sample:
            self.links.send(link, self._digest("nodes", self.membership.digest.hashes()))
        if frame.streams == self.positions.digest.root():
            self.spread.sender.level_on_all(link)
        comparison = self._compared.get(link.id)
        if comparison is None or comparison.looks or (link.is_asked and not link.is_neighbour):
            # Where we have asked to be neighbours, our digest would be taken for the first one of those.
            return
        if frame.streams == self.positions.digest.root() or not self.baseline.is_there:
            self._compared_equal(link)
        else:
            self._look(link, comparison)

    def _look(self, link: Link, comparison: Comparison) -> None:
        comparison.looks += 1
        comparison.told, comparison.buckets = {}, []
        self.links.send(link, self._digest("streams", self.positions.digest.hashes()))

    def on_positions(self, link: Link, frame: wire.Positions) -> None:
        """The other end has sent positions: for the first comparison, for a later one, or because it has found us
        behind."""
        told = {(origin, epoch): position for origin, epoch, position in frame.streams}
        sync, comparison = self._syncs.get(link.id), self._compared.get(link.id)
        if sync is not None:
            sync.heard.update(told)
            if self._is_bounded(link, sync.heard) and not frame.more and sync.told is not None:
                self._go_live(link, sync)
        elif comparison is not None and comparison.looks:
            comparison.told.update(told)
            comparison.buckets = frame.buckets
            if self._is_bounded(link, comparison.told) and not frame.more:
                self._looked(link, comparison)
        elif link.is_neighbour:
            self._behind(link, told)

    def _is_bounded(self, link: Link, told: dict[Stream, int]) -> bool:
        """Whether a peer claims no more positions than any peer may keep. If it does, its link ends."""
        if len(told) > self.turn.config.max_streams:
            self.links.hang_up(link, Reason.BAD_FRAME)
            return False
        return True

    def _looked(self, link: Link, comparison: Comparison) -> None:
        """All positions of a look have come. If a stream of ours is in a bucket that differs, and the other end has not
        named it, the other end is at position 1."""
        for bucket in comparison.buckets:
            for origin, epoch, _ in self.positions.in_bucket(bucket):
                comparison.told.setdefault((origin, epoch), 1)
        if link.is_neighbour:
            self._look_at_neighbour(link, comparison)
        elif comparison.looks == 1:
            self._first_look(link, comparison)
        else:
            self._later_look(link, comparison)

    def _look_at_neighbour(self, link: Link, comparison: Comparison) -> None:
        """A comparison with a neighbour is done: ask for what we lack, and tell it what it lacks."""
        del self._compared[link.id]
        self._behind(link, comparison.told)
        back = [(*s, self.positions.of(s)) for s, there in comparison.told.items() if there < self.positions.of(s)]
        self._send_pages(link, back, [], answers=False)

    def on_frontier(self, link: Link, frame: wire.Frontier) -> None:
        """A neighbour tells its positions on a lazy link, on which it does not push bundles."""
        if link.is_neighbour:
            self._behind(link, {(origin, epoch): position for origin, epoch, position in frame.streams})

    def _behind(self, link: Link, told: dict[Stream, int]) -> None:
        for stream, position in told.items():
            ours = self.positions.of(stream)
            if position >= ours:
                self.spread.sender.as_far(link, stream, position)
            if position > ours:
                self.catchup.behind(link, stream, position, patient=True)

    def _first_look(self, link: Link, comparison: Comparison) -> None:
        """The other end is no neighbour. Look again later, when bundles that are on their way have arrived."""
        comparison.theirs = comparison.told
        comparison.ours = {stream: self.positions.of(stream) for stream in comparison.told}
        self._look_later(link, comparison)

    def _look_later(self, link: Link, comparison: Comparison) -> None:
        def again() -> None:
            if self._compared.get(link.id) is comparison:
                self._look(link, comparison)

        self.turn.timers.after(self.turn.config.graft_timeout, again)

    def _later_look(self, link: Link, comparison: Comparison) -> None:
        """Decide whether a path of neighbours leads from the other peer to us.

        There is none if one of the two is still behind, and has received nothing of what it lacked. A peer that is
        catching up receives some of it. It must not become a neighbour of every peer that finds it behind: it would
        lose those neighbours that serve it.
        """
        ours, theirs, told = comparison.ours, comparison.theirs, comparison.told
        is_behind = gets_on = False
        for stream, there in theirs.items():
            here = ours[stream]
            if there > here:
                is_behind |= self.positions.of(stream) < there and not self.spread.refusals.stops(stream, here)
                gets_on |= self.positions.of(stream) > here
            elif there < here:
                is_behind |= told.get(stream, here) < here
                gets_on |= told.get(stream, here) > there
        if not is_behind or gets_on:
            self._compared_equal(link)
        elif comparison.looks < _LOOKS:
            self._look_later(link, comparison)
        else:
            del self._compared[link.id]
            self.turn.counts["splits"] += 1
            self.on_split(link)

    def _compared_equal(self, link: Link) -> None:
        del self._compared[link.id]
        if not link.is_neighbour:
            self.turn.timers.after(self.turn.config.graft_timeout, lambda: self._done(link))

    def _done(self, link: Link) -> None:
        if link.end is None and not link.is_neighbour:
            self.links.hang_up(link, Reason.DONE)

    # --- frames

    def _roots(self, answer: bool) -> Roots:
        return Roots(self.membership.digest.root(), self.positions.digest.root(), answer)

    def _digest(self, of: str, hashes: Hashes) -> Digest:
        buckets = {str(bucket): value for bucket, value in hashes.items()}
        return Digest("nodes" if of == "nodes" else "streams", buckets)

    def _send_facts(self, link: Link, buckets: list[int]) -> None:
        """Send records and claims of these buckets, as many as fit into a page. The other end asks again while there is
        news."""
        peers, size = (
            [peer for bucket in buckets for peer in self.membership.digest.keys(bucket)],
            self.turn.config.page,
        )
        if len(peers) > size:
            peers = self.turn.rng.sample(peers, size)
            self.links.send(link, msgspec.structs.replace(facts(self.membership, peers), again=True))
        elif peers:
            self.links.send(link, facts(self.membership, peers))

    def _send_positions(self, link: Link, buckets: list[int]) -> dict[Stream, int]:
        """Send our positions in these buckets, and return them."""
        positions = [position for bucket in buckets for position in self.positions.in_bucket(bucket)]
        self._send_pages(link, positions, buckets, answers=True)
        return {(origin, epoch): position for origin, epoch, position in positions}

    def _send_pages(self, link: Link, positions: list[Position], buckets: list[int], answers: bool) -> None:
        """Send positions in pages. If there are none, an empty page is sent only if it `answers` a question."""
        size = self.turn.config.page
        for begin in range(0, max(len(positions), int(answers)), size):
            more = begin + size < len(positions)
            self.links.send(link, wire.Positions(positions[begin : begin + size], buckets, more))


def _numbered(buckets: dict[str, str]) -> Hashes | None:
    """The hashes of a frame by the number of their bucket; None if a key is no bucket."""
    try:
        numbered = {int(key): value for key, value in buckets.items()}
    except ValueError:
        return None
    return numbered if all(0 <= int(key) < BUCKETS and str(int(key)) == key for key in buckets) else None
