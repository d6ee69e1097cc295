"""Builds the network's topology map: all links, and which of them belong to the broadcast tree.

It polls every peer for its links, but only while a client is requesting the map.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Mapping
from typing import Annotated, Any

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_p2p.core.broadcast.waves import short
from twisted_p2p.core.state import BEHIND_MAX
from twisted_p2p.errors import NotRunning
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.pull.job import Job
from twisted_p2p.nodes.pull.replies import COUNT_MAX
from twisted_p2p.nodes.topology import LINKS_MAX, MAP, NAME, WARNINGS_MAX

EVERY = 5.0
"""The minimum time between polls, in seconds."""
PACE = 100
"""Large networks are polled less often, to average at most this many responses per second. Each takes about 50 µs."""
PATIENCE = 3.0
"""Seconds to wait for responses. The links of a peer that misses the deadline are taken from its neighbours."""
_FORGET = 3
"""After this many intervals without a poll, the record of how long peers have been behind is discarded."""
_JOB = Job("map", "map", MAP)
_Trip = Annotated[int, msgspec.Meta(ge=-1, le=COUNT_MAX)]

Link = tuple[str, str]
"""The ids of a link's two ends, in ascending order."""


class Outlined(msgspec.Struct):
    """One peer's response to the poll; see `twisted_p2p.nodes.topology`."""

    tree: Annotated[str, msgspec.Meta(max_length=NAME * LINKS_MAX)] = ""
    other: Annotated[str, msgspec.Meta(max_length=NAME * LINKS_MAX)] = ""
    trips: Annotated[list[_Trip], msgspec.Meta(max_length=2 * LINKS_MAX)] = msgspec.field(default_factory=list)
    behind: Annotated[int, msgspec.Meta(ge=0, le=BEHIND_MAX)] = 0
    warn: Annotated[list[Annotated[str, msgspec.Meta(pattern="^[a-z0-9-]{1,32}\\Z")]], msgspec.Meta(max_length=64)] = (
        msgspec.field(default_factory=list)
    )


class Line(msgspec.Struct, gc=False):
    """A link in the JSON response. There may be thousands, so `gc=False` avoids garbage collector tracking."""

    ends: tuple[int, int]
    tree: bool
    trip: float | None


@attrs.define
class Way:
    """The path from the local peer to another peer.

    Attributes:
        through: The previous peer on the path, or "" for the local peer.
        hops: The number of links on the path.
        rtt: The round-trip time of the whole path in seconds, or None if that of any link is unknown.
    """

    through: str
    hops: int
    trip: float | None


@attrs.frozen
class Picture:
    """A snapshot of the network's topology.

    Attributes:
        at: The Unix time of the snapshot.
        every: Seconds until a newer snapshot is available.
        paths: The path to each reachable peer, nearest first.
        tree: The links of the broadcast tree, each with its RTT in milliseconds, or -1 if unknown.
        other: All other links, in the same form.
        answers: The response of each peer that responded.
        behind_for: For each peer that is currently behind, the seconds for which it has been behind.
    """

    at: float
    every: float
    ways: Mapping[str, Way]
    tree: Mapping[Link, int]
    other: Mapping[Link, int]
    answers: Mapping[str, Outlined]
    behind_for: Mapping[str, float]

    def facts(self) -> dict[str, Any]:
        """Return the response to `GET /api/map`. A link identifies its ends by their indexes in the list of peers."""
        ends = {end for links in (self.tree, self.other) for link in links for end in link}
        peers = [*self.ways, *sorted(ends - self.ways.keys())]
        places = {peer: place for place, peer in enumerate(peers)}
        return {
            "at": self.at,
            "every": self.every,
            "peers": [self._peer(peer, places) for peer in peers],
            "links": [
                Line((places[a], places[b]), links is self.tree, None if trip < 0 else trip / 1000)
                for links in (self.tree, self.other)
                for (a, b), trip in links.items()
            ],
        }

    def _peer(self, peer: str, places: Mapping[str, int]) -> dict[str, Any]:
        way, answer = self.ways.get(peer), self.answers.get(peer)
        facts: dict[str, Any] = {"peer": peer, "answered": answer is not None}
        if way is not None:
            facts |= {"hops": way.hops, "through": places.get(way.through), "trip": way.trip}
        if answer is not None:
            facts |= {"behind": answer.behind, "warnings": answer.warn[:WARNINGS_MAX]}
            facts["behind_for"] = self.behind_for.get(peer, 0.0)
        return facts


def join_links(answers: Mapping[str, Outlined], peers: Mapping[str, str]) -> tuple[dict[Link, int], dict[Link, int]]:
    """Merge the peers' responses into the tree links and all other links.

    If both ends of a link responded, both must report it, so that a peer cannot invent links. The links of a peer that
    did not respond are taken from their other ends.

    Args:
        peers: Maps the short ids used in responses to full peer ids.
    """
    told: dict[Link, tuple[str, bool, int, bool]] = {}
    """For each link: its first reporter, whether it is a tree link, its RTT, and whether both ends reported it."""
    for peer, answer in answers.items():
        names, trips, split = answer.tree + answer.other, answer.trips, len(answer.tree)
        for place, at in enumerate(range(0, len(names), NAME)):
            other = peers.get(names[at : at + NAME])
            if other is None or other == peer:
                continue
            link = (peer, other) if peer < other else (other, peer)
            trip = trips[place] if place < len(trips) else -1
            if link not in told:
                told[link] = peer, at < split, trip, False
            elif told[link][0] != peer:
                teller, is_tree, before, _ = told[link]
                trip = min(trip, before) if trip >= 0 <= before else max(trip, before)
                told[link] = teller, is_tree and at < split, trip, True
    tree, rest = dict[Link, int](), dict[Link, int]()
    for link, (_, is_tree, trip, is_sure) in told.items():
        if is_sure or link[0] not in answers or link[1] not in answers:
            (tree if is_tree else rest)[link] = trip
    return tree, rest


def find_ways(own: str, tree: Mapping[Link, int], other: Mapping[Link, int]) -> dict[str, Way]:
    """Return the path that a broadcast takes from the local peer to each other peer.

    Links outside the tree are used only for peers that cannot be reached otherwise.
    """
    ways = _walk(own, tree, {})
    is_cut = any(a not in ways or b not in ways for links in (tree, other) for a, b in links)
    return _walk(own, tree, other) if is_cut else ways


def _walk(own: str, tree: Mapping[Link, int], other: Mapping[Link, int]) -> dict[str, Way]:
    near: dict[str, list[tuple[bool, str, int]]] = {}
    for links, is_other in ((tree, False), (other, True)):
        for (a, b), trip in links.items():
            near.setdefault(a, []).append((is_other, b, trip))
            near.setdefault(b, []).append((is_other, a, trip))
    ways: dict[str, Way] = {}
    # Dijkstra's algorithm, ordered by the number of non-tree links, then by hops. Ids break ties, to keep the map
    # stable.
    reached = [(0, 0, own, "", 0)]
    while reached:
        cuts, hops, peer, through, trip = heapq.heappop(reached)
        if peer in ways:
            continue
        before = ways[through].trip if through else 0.0
        ways[peer] = Way(through, hops, None if before is None or trip < 0 else round(before + trip / 1000, 3))
        for is_other, next_peer, next_trip in near.get(peer, ()):
            if next_peer not in ways:
                heapq.heappush(reached, (cuts + is_other, hops + 1, next_peer, peer, next_trip))
    return ways


class Map:
    """Polls all peers for their links on demand, and caches the result to limit the polling rate."""

    def __init__(self, node: Node, date: Callable[[], float]) -> None:
        """`date` returns the Unix time."""
        self._node, self._date = node, date
        self._last: Picture | None = None
        self._until = 0.0
        """The time on the node's clock at which the cached snapshot expires."""
        self._waiting: list[Deferred[Picture]] = []
        self._asked: Deferred[Any] | None = None
        self._behind: dict[str, float] = {}
        """For each peer that is currently behind, the time at which it fell behind."""

    @property
    def recent(self) -> Picture | None:
        """The last snapshot if it is recent, or else None."""
        return self._last if self._node.shell.clock.seconds() < self._until + EVERY else None

    def look(self) -> Deferred[Picture]:
        """Return a Deferred that fires with a cached or new snapshot. It fails with NotRunning."""
        looked: Deferred[Picture] = Deferred(self._waiting.remove)
        now = self._node.shell.clock.seconds()
        if self._last is not None and now < self._until:
            looked.callback(self._last)
            return looked
        self._waiting.append(looked)
        if self._asked is None:
            if now > self._until + _FORGET * EVERY:
                self._behind.clear()
            try:
                if not self._node.running:
                    raise NotRunning()
                self._asked = self._node.puller.poll(_JOB, None, Outlined, timeout=PATIENCE)
            except Exception:  # noqa: BLE001  # passed on to the callers
                self._tell(Failure())
            else:
                self._asked.addCallback(lambda poll: self._draw(poll.replies)).addBoth(self._tell)
        return looked

    async def show(self) -> dict[str, Any]:
        """Return the response to `GET /api/map`."""
        return (await self.look()).facts()

    def _tell(self, result: Any) -> None:
        self._asked = None
        waiting, self._waiting = self._waiting, []
        for looked in waiting:
            looked.callback(result)

    def _draw(self, answered: Mapping[str, Outlined]) -> Picture:
        own, date = self._node.peer, self._date()
        answers = {**answered}
        answers[own] = msgspec.convert(self._node.outline.answer(), Outlined)
        known = [str(entry["peer"]) for entry in self._node.nodes_in_network]
        tree, other = join_links(answers, {short(peer): peer for peer in {*known, *answers}})
        self._behind = {peer: self._behind.get(peer, date) for peer in answers if answers[peer].behind}
        every = max(EVERY, len(known) / PACE)
        self._until = self._node.shell.clock.seconds() + every
        behind_for = {peer: round(date - since, 1) for peer, since in self._behind.items()}
        self._last = Picture(date, every, find_ways(own, tree, other), tree, other, answers, behind_for)
        return self._last
