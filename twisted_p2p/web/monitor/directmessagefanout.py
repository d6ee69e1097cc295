"""Distributes direct messages to the console, the events file and the API clients."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.errors import AskError
from twisted_p2p.nodes.directmessaging import Direct
from twisted_p2p.nodes.wireerrors import NO_HANDLER

DirectConsumer = Callable[[Direct], bool]
"""A function that receives a direct message and returns whether it accepted the message."""


@attrs.define(eq=False, repr=False)
class DirectInbox:
    """The `on_direct` callback of a peer started from the command line. It does not respond to requests."""

    _consumers: list[DirectConsumer] = attrs.field(factory=list)

    def add(self, consumer: DirectConsumer) -> None:
        """Register a consumer for all future messages."""
        self._consumers.append(consumer)

    def remove(self, consumer: DirectConsumer) -> None:
        """Unregister a consumer."""
        self._consumers.remove(consumer)

    def __call__(self, direct: Direct) -> None:
        """Deliver a message to every consumer. If none accepts it, raise AskError, which is reported to the sender."""
        accepted = [consumer(direct) for consumer in [*self._consumers] if not direct.is_question]
        if not any(accepted):
            raise AskError(NO_HANDLER)
