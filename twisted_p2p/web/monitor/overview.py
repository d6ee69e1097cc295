"""Aggregates the state of a peer and its network for the `p2p` command, the web page and the metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import attrs

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.directory.entry import ALIVE, FAILED, PeerEntry
from twisted_p2p.core.directory.facts import read_about
from twisted_p2p.core.directory.reachability import standing_of
from twisted_p2p.core.hosts import address_text
from twisted_p2p.core.state import State
from twisted_p2p.nodes.names import find_peer
from twisted_p2p.nodes.node import Node
from twisted_p2p.web.monitor.figures import Figures
from twisted_p2p.web.monitor.findings import Findings
from twisted_p2p.web.monitor.inbox import Letterbox
from twisted_p2p.web.monitor.map import Map
from twisted_p2p.web.monitor.vitals import Vitals

GONE_SHOWN = 3_600.0
"""Seconds for which a peer that has left or failed is still listed."""

Facts = dict[str, Any]
"""A JSON object."""


@attrs.define(eq=False, repr=False)
class Overview:
    """Collects the status of a node and its network.

    Attributes:
        date: Returns the Unix time.
        page: Returns the URL of the peer's web page, or "" if it has none.
        data_dir: None if the peer has no data directory.
        inbox: Receives direct messages, if it is installed as the node's `on_direct` callback.
        map: The network's topology.
        figures: The time series of the last hour.
        findings: The current warnings.
    """

    node: Node
    date: Callable[[], float]
    data_dir: Path | None = None
    page: Callable[[], str] = str
    letterbox: Letterbox = attrs.field(factory=Letterbox)
    map: Map = attrs.field(init=False)
    figures: Figures = attrs.field(init=False)
    findings: Findings = attrs.field(init=False)
    _gone: dict[str, tuple[float, str]] = attrs.field(factory=dict)
    """For each departed peer: when its departure was noticed, and whether it left or failed."""
    _since: float = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._since = self.date()
        self.map = Map(self.node, self.date)
        self.figures = Figures(self.node, self.map)
        self.findings = Findings(Vitals(self.node, self.figures, self.date, self.data_dir))
        self.node.on_change(self._change)

    def _change(self, changed: Changed) -> None:
        if changed.kind in (Kind.LEFT, Kind.FAILED):
            self._gone[changed.peer] = self.date(), changed.kind.value
        elif changed.kind in (Kind.JOINED, Kind.FORGOTTEN):
            self._gone.pop(changed.peer, None)

    def has_page(self, address: Callable[[], str]) -> None:
        """Register `address`, a function that returns the URL of the peer's web page."""
        self.page = address

    def start(self) -> None:
        """Start measuring. The node must be running."""
        self.findings.vitals.start()

    # --- this peer

    def status(self) -> Facts:
        """Return the response to `GET /api/status`."""
        state, node = self.findings.vitals.state, self.node
        return {
            "peer": node.peer,
            "nick": self.nick(node.peer),
            "network": state.network,
            "ready": state.is_member,
            "address": address_text(*node.address),
            "reachable": not state.is_hidden,
            "peers": len(node.nodes_in_network),
            "neighbours": len(state.neighbours),
            "behind": state.behind,
            **self.findings.vitals.facts(),
            "kept": node.shell.core.log.size,
            "relays": node.shell.core.doorkeeper.relays,
            "relayed": node.shell.tally.relayed,
            "relay_rate": node.shell.core.config.relay_rate,
            "since": self._since,
            "page": self.page(),
            "warnings": self.findings.warnings(),
        }

    @property
    def is_ready(self) -> bool:
        """Whether the peer has joined a network. A genesis peer's own network counts."""
        return self.findings.vitals.state.is_member

    # --- all peers

    def peers(self) -> list[Facts]:
        """Return the response to `GET /api/peers`: this peer, its neighbours, other peers, then recent departures."""
        entries, state = dict(self.node.shell.core.membership.entries), self.findings.vitals.state
        own = entries.pop(self.node.peer, None)
        shown = [self._peer(state, self.node.peer, own)]
        shown += [self._peer(state, *item) for item in self._shown(entries)]
        return sorted(shown, key=lambda each: (not each["self"], each["state"] != "here", not each["neighbour"]))

    def _shown(self, entries: dict[str, PeerEntry]) -> Iterator[tuple[str, PeerEntry]]:
        earliest = self.date() - GONE_SHOWN
        for peer, (at, _) in [*self._gone.items()]:
            if at < earliest:
                del self._gone[peer]
        for peer, entry in entries.items():
            if entry.status == ALIVE or peer in self._gone:
                yield peer, entry

    def _peer(self, state: State, peer: str, entry: PeerEntry | None) -> Facts:
        neighbour, is_own = state.neighbours.get(peer), peer == self.node.peer
        address, is_hidden = self.node.address, state.is_hidden
        if entry is not None and not is_own:
            address = entry.record.ip_addr, entry.record.port
            is_hidden = standing_of(entry.record.more).is_hidden
        about, is_here = self._about(peer), is_own or entry is None or entry.status == ALIVE
        facts: Facts = {
            "peer": peer,
            "nick": about.get("nick", ""),
            "address": address_text(*address),
            "state": "here" if is_here else "failed" if entry is not None and entry.status == FAILED else "left",
            "self": is_own,
            "neighbour": neighbour is not None,
            "reachable": not is_hidden,
            "about": about,
        }
        if neighbour is not None:
            facts["hops"] = 1
            if neighbour.trip is not None:
                facts["trip"] = neighbour.trip
        if not is_here:
            facts["gone"] = self._gone[peer][0]
        return facts

    def _about(self, peer: str) -> dict[str, str]:
        membership = self.node.shell.core.membership
        if peer == self.node.peer:
            return read_about(membership.about)
        entry = membership.entries.get(peer)
        return {} if entry is None else read_about(entry.record.more)

    def nick(self, peer: str) -> str:
        """Return a peer's nickname, or ""."""
        return self._about(peer).get("nick", "")

    def find(self, word: str) -> str:
        """Return the id of the live peer with this nickname, address or id prefix. Raises NobodyCalled."""
        return find_peer(word, [each for each in self.peers() if not each["self"] and each["state"] == "here"])
