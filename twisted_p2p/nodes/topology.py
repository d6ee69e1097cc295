"""Answers the question `p2p-map` about the links of this peer, for programs that draw the network."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import attrs

from twisted_p2p.core.broadcast.waves import short
from twisted_p2p.core.shell import IPeerShell
from twisted_p2p.core.state import state_of

MAP = "p2p-map"
"""The topic of the question."""
NAME = 8
"""How many characters a peer's name has in an answer: they are the first 48 bits of its id. Names follow each other
without a separator."""
LINKS_MAX = 64
"""How many links an answer lists at most. A peer has about twenty."""
WARNINGS_MAX = 8


@attrs.define(eq=False, repr=False)
class Outline:
    """Makes the answers of one peer to the question `p2p-map`.

    Attributes:
        warnings: returns a code for each thing that is wrong with this peer.
    """

    shell: IPeerShell
    warnings: Callable[[], Sequence[str]] = tuple

    def warn_by(self, warnings: Callable[[], Sequence[str]]) -> None:
        """Set the function that returns the codes of what is wrong with this peer."""
        self.warnings = warnings

    def answer(self, _: object = None) -> dict[str, Any]:
        """{"tree": names, "other": names, "trips": ms, "behind": bundles, "warn": codes}.

        There is a trip for each name, in this order; -1: it is not known.
        """
        state = state_of(self.shell.core)
        tree = [each for each in state.neighbours.values() if each.is_in_tree][:LINKS_MAX]
        other = [each for each in state.neighbours.values() if not each.is_in_tree][: LINKS_MAX - len(tree)]
        return {
            "tree": "".join(short(each.peer) for each in tree),
            "other": "".join(short(each.peer) for each in other),
            "trips": [-1 if each.trip is None else round(each.trip * 1000) for each in (*tree, *other)],
            "behind": state.behind,
            "warn": [*self.warnings()][:WARNINGS_MAX],
        }
