"""Passes the messages that are for this peer alone to the console, the events file and the clients of the API."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.errors import AskError
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.wireerrors import NO_HANDLER

Taker = Callable[[Direct], bool]
"""A function that gets a message, and returns whether it could use it."""


@attrs.define(eq=False, repr=False)
class Letterbox:
    """The `on_direct` callback of a peer that the command line has started. It answers no questions."""

    _takers: list[Taker] = attrs.field(factory=list)

    def add(self, taker: Taker) -> None:
        """Pass every message to this function from now on."""
        self._takers.append(taker)

    def remove(self, taker: Taker) -> None:
        """Stop passing messages to this function."""
        self._takers.remove(taker)

    def __call__(self, direct: Direct) -> None:
        """Called with each message. Raises AskError if nobody can use it, which tells its sender."""
        taken = [taker(direct) for taker in [*self._takers] if not direct.is_question]
        if not any(taken):
            raise AskError(NO_HANDLER)
