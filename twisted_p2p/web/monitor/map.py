"""Draws the map of the network: all links, and on which of them messages travel.

It asks all peers for their links, but only while somebody looks at the map.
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
"""The shortest time between two questions to all peers, in seconds."""
PACE = 100
"""In a large network the questions are rarer, so that so many answers arrive per second. Each takes some 50 µs."""
PATIENCE = 3.0
"""Seconds to wait for the answers. Peers that do not answer in time are drawn from what their neighbours say."""
_FORGET = 3
"""After so many intervals without a question it is no longer known for how long peers have been behind."""
_JOB = Job("map", "map", MAP)
_Trip = Annotated[int, msgspec.Meta(ge=-1, le=COUNT_MAX)]

Link = tuple[str, str]
"""The ids of both ends, the lower one first."""


class Outlined(msgspec.Struct):
    """The answer of one peer; see `twisted_p2p.nodes.topology`."""

    tree: Annotated[str, msgspec.Meta(max_length=NAME * LINKS_MAX)] = ""
    other: Annotated[str, msgspec.Meta(max_length=NAME * LINKS_MAX)] = ""
    trips: Annotated[list[_Trip], msgspec.Meta(max_length=2 * LINKS_MAX)] = msgspec.field(default_factory=list)
    behind: Annotated[int, msgspec.Meta(ge=0, le=BEHIND_MAX)] = 0
    warn: Annotated[list[Annotated[str, msgspec.Meta(pattern="^[a-z0-9-]{1,32}\\Z")]], msgspec.Meta(max_length=64)] = (
        msgspec.field(default_factory=list)
    )


class Line(msgspec.Struct, gc=False):
    """A link as a JSON object. There may be thousands, so `gc=False` spares the garbage collector this work."""

    ends: tuple[int, int]
    tree: bool
    trip: float | None


@attrs.define
class Way:
    """How a peer is reached from here.

    Attributes:
        through: the last peer before it on the way; "" for this peer itself.
        hops: the number of links on the way.
        trip: the round-trip time of the whole way, in seconds; None if that of a link is not known.
    """

    through: str
    hops: int
    trip: float | None


@attrs.frozen
class Picture:
    """The network at one moment.

    Attributes:
        at: when, in seconds since 1970.
        every: the next picture is ready after so many seconds.
        ways: the way to each peer that can be reached, the nearest peers first.
        tree: the links on which messages travel, each with its round-trip time in ms; -1 if that is not known.
        other: all other links, in the same form.
        answers: the answer of each peer that has answered.
        behind_for: for how many seconds each peer has been behind that is behind now.
    """

    at: float
    every: float
    ways: Mapping[str, Way]
    tree: Mapping[Link, int]
    other: Mapping[Link, int]
    answers: Mapping[str, Outlined]
    behind_for: Mapping[str, float]

    def facts(self) -> dict[str, Any]:
        """The answer to `GET /api/map`. A link names its ends by their places in the list of peers."""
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
    """Put the answers of all peers together: the links on which messages travel, and all other links.

    If both ends of a link have answered, both have to name it, so no peer can invent links to others. The links of a
    peer that has not answered are known from the other ends.

    Args:
        peers: the ids of all peers, by the short names that are used in answers.
    """
    told: dict[Link, tuple[str, bool, int, bool]] = {}
    """For each link: the peer that has named it first, whether messages travel on it, its round-trip time, and whether
    both ends have named it."""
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
    """The way of a message from this peer to each other one.

    Other links than those of the tree are used only if a peer can't be reached without them.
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
    # The best way has the fewest links outside the tree, then the fewest hops. Ids decide between equal ways, so that
    # the map stays the same.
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
    """Asks all peers for their links when somebody looks, but not too often."""

    def __init__(self, node: Node, date: Callable[[], float]) -> None:
        """Args:
        date: tells the seconds since 1970.
        """
        self._node, self._date = node, date
        self._last: Picture | None = None
        self._until = 0.0
        """Until when the last picture is new enough, on the clock of the node."""
        self._waiting: list[Deferred[Picture]] = []
        self._asked: Deferred[Any] | None = None
        self._behind: dict[str, float] = {}
        """Since when each peer has been behind that is behind now."""

    @property
    def recent(self) -> Picture | None:
        """The last picture, if it is new enough; else None."""
        return self._last if self._node.shell.clock.seconds() < self._until + EVERY else None

    def look(self) -> Deferred[Picture]:
        """Return a Deferred of a picture that is at most some seconds old. It fails with NotRunning."""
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
            except Exception:  # noqa: BLE001  # whoever looks is told
                self._tell(Failure())
            else:
                self._asked.addCallback(lambda poll: self._draw(poll.replies)).addBoth(self._tell)
        return looked

    async def show(self) -> dict[str, Any]:
        """The answer to `GET /api/map`."""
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
