"""Distributes direct messages to the console, the events file and the API clients."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.errors import AskError
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.wireerrors import NO_HANDLER

Taker = Callable[[Direct], bool]
"""A function that receives a direct message and returns whether it accepted the message."""


@attrs.define(eq=False, repr=False)
class Letterbox:
    """The `on_direct` callback of a peer started from the command line. It does not respond to requests."""

    _takers: list[Taker] = attrs.field(factory=list)

    def add(self, taker: Taker) -> None:
        """Register a consumer for all future messages."""
        self._takers.append(taker)

    def remove(self, taker: Taker) -> None:
        """Unregister a consumer."""
        self._takers.remove(taker)

    def __call__(self, direct: Direct) -> None:
        """Deliver a message to every consumer. If none accepts it, raise AskError, which is reported to the sender."""
        taken = [taker(direct) for taker in [*self._takers] if not direct.is_question]
        if not any(taken):
            raise AskError(NO_HANDLER)
