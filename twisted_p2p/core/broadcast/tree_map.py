"""In a small network, neighbours report their links to each other, so that each peer knows the broadcast tree."""

from __future__ import annotations

from collections.abc import Mapping

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.linksendstate import LinkFlow
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachabilityformat import FANOUT_LEVEL, level_of
from twisted_p2p.core.links.linkmanager import LinkManager
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turncontext import TurnContext


@attrs.define(eq=False, repr=False)
class TreeMap:
    """Reports the local peer's links, and answers questions about the tree from the neighbours' reports.

    A report may be outdated or false. That can cause duplicates or a repair of the tree, but no loss.
    """

    turn: TurnContext
    own: str
    membership: Membership
    links: LinkManager
    flows: Mapping[int, LinkFlow]
    _timer: Timer | None = None

    def review(self) -> None:
        """Report our links to new neighbours now. Changes are batched, because several usually come together."""
        if not self.membership.is_small:
            return
        report = self._own_report()
        for flow in self._outdated(report):
            if flow.links_sent is None:
                self._send(flow, report)
            elif self._timer is None:
                self._timer = self.turn.timers.after(self.turn.config.frontier_interval, self._send_changes)

    def _own_report(self) -> wire.TreeLinks:
        live = [flow for flow in self.flows.values() if flow.live][: wire.FANOUT_MAX]
        return wire.TreeLinks(
            [flow.link.peer for flow in live if flow.eager], [flow.link.peer for flow in live if not flow.eager]
        )

    def _outdated(self, report: wire.TreeLinks) -> list[LinkFlow]:
        return [flow for flow in self.flows.values() if flow.links_sent != report and flow.live and _is_capable(flow)]

    def _send_changes(self) -> None:
        self._timer = None
        report = self._own_report()
        for flow in self._outdated(report):
            self._send(flow, report)

    def _send(self, flow: LinkFlow, report: wire.TreeLinks) -> None:
        flow.links_sent = report
        self.links.send(flow.link, report)

    def subtree(self, candidates: list[LinkFlow]) -> list[str]:
        """Return the candidates that the tree connects to us without passing through any other peer, sorted by id.

        If their eager links form a cycle, return none: only bundles that travel along those links get one pruned.
        """
        eager = {flow.link.peer: flow.links_received.eager for flow in candidates if flow.links_received is not None}
        eager[self.own] = self._own_report().eager
        found = [self.own]
        for peer in found:
            for other in eager[peer]:
                if other not in found and peer in eager.get(other, ()):
                    found.append(other)
        edges = {frozenset((peer, other)) for peer in found for other in eager[peer] if other in found}
        return sorted(found[1:]) if len(edges) < len(found) else []

    def is_redundant(self, flow: LinkFlow) -> bool:
        """Return whether other eager links are known to connect us to the peer of `flow`."""
        reports = {each.link.peer: each.links_received for each in self.flows.values()} | {self.own: self._own_report()}
        edges = [{peer, other} for peer, report in reports.items() if report is not None for other in report.eager]
        edges = [edge for edge in edges if edge != {self.own, flow.link.peer}]
        found = {self.own}
        while crossing := [edge for edge in edges if edge & found and edge - found]:
            found.update(*crossing)
        return flow.link.peer in found


def _is_capable(flow: LinkFlow) -> bool:
    record = flow.link.record
    return record is not None and level_of(record.more) >= FANOUT_LEVEL
