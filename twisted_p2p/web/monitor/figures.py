"""Time series for the web page's charts: one sample per ten seconds, for the last hour.

There is no timer. A sample is recorded when a message arrives, the membership changes, or a client requests the series.
"""

from __future__ import annotations

from collections import deque
from typing import Any

import attrs
import msgspec

from twisted_p2p.core.actions import Bundle, Changed, Deliver
from twisted_p2p.core.shell import Told
from twisted_p2p.core.state import state_of
from twisted_p2p.nodes.node import Node
from twisted_p2p.web.monitor.map import Map

EVERY = 10
"""Seconds per sample."""
KEPT = 360
"""The number of samples to retain (one hour)."""


class _Group(msgspec.Struct):
    """A group of messages in a bundle. The values are counted without being decoded."""

    values: list[msgspec.Raw]


_split = msgspec.json.Decoder(list[_Group]).decode


def count_messages(bundle: Bundle) -> int:
    """Return the number of messages in a bundle, or 1 if it cannot be decoded."""
    try:
        return sum(len(group.values) for group in _split(bundle.messages))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return 1


@attrs.define
class _Step:
    """The values of one ten-second interval.

    Attributes:
        number: The node's clock time divided by the interval.
        messages: The number of messages received.
        farthest: The one-way latency to the farthest peer in seconds, or None if no client requested it.
    """

    number: int
    peers: int
    behind: int
    messages: int = 0
    farthest: float | None = None


class Figures:
    """Counts the messages that a node receives, and retains the samples of the last hour."""

    def __init__(self, node: Node, network: Map) -> None:
        self._node, self._map = node, network
        self._steps: deque[_Step] = deque(maxlen=KEPT)
        self._first = self._now()
        self.heard = 0
        """The number of messages received since the start."""
        node.shell.listeners.append(self._told)
        node.on_change(self._changed)

    def _now(self) -> int:
        return int(self._node.shell.clock.seconds()) // EVERY

    def _step(self) -> _Step:
        number = self._now()
        if not self._steps or self._steps[-1].number != number:
            self._steps.append(_Step(number, len(self._node.nodes_in_network), state_of(self._node.shell.core).behind))
        return self._steps[-1]

    def _told(self, told: Told) -> None:
        """Count the messages in each `Deliver` action that the node receives."""
        if isinstance(told, Deliver):
            count = sum(map(count_messages, told.bundles))
            self._step().messages += count
            self.heard += count

    def _changed(self, changed: Changed) -> None:
        self._step().peers = len(self._node.nodes_in_network)

    def _note(self) -> None:
        """Record the current values, because a client has requested the series."""
        step, picture = self._step(), self._map.recent
        step.peers, step.behind = len(self._node.nodes_in_network), state_of(self._node.shell.core).behind
        if picture is not None:
            trips = [way.trip for way in picture.ways.values() if way.trip is not None]
            step.farthest = max(trips) / 2
            # With --max-known the directory holds only a sample of the peers, and the map has more.
            step.peers = step.peers if self._node.knows_all else len(picture.ways)

    def facts(self) -> dict[str, Any]:
        """Return the response to `GET /api/figures`: lists of equal length that end with the current values."""
        self._note()
        last = self._steps[-1]
        numbers = range(max(self._first, last.number - KEPT + 1), last.number + 1)
        known = {step.number: step for step in self._steps}
        rates = [known[number].messages / EVERY if number in known else 0.0 for number in numbers]
        # The last interval is incomplete, so estimate its remainder from the previous interval.
        passed = self._node.shell.clock.seconds() % EVERY / EVERY
        rates[-1] = round(rates[-1] + (rates[-2] * (1 - passed) if len(rates) > 1 else 0.0), 2)
        peers = list[int | None]()
        for number in numbers:
            peers.append(known[number].peers if number in known else peers[-1] if peers else None)
        return {
            "every": EVERY,
            "messages": rates,
            "farthest": [known[number].farthest if number in known else None for number in numbers],
            "peers": peers,
            "behind": [known[number].behind if number in known else 0 for number in numbers],
        }
