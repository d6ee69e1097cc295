"""Sends the first request of a round, and distinguishes a member's denial from a temporary failure."""

from __future__ import annotations

from typing import Any

from twisted_p2p.core.shellinterface import IPeerShell
from twisted_p2p.errors import AskError, PeerAway
from twisted_p2p.nodes.pull.puller import redial_soon
from twisted_p2p.nodes.pull.sourceclient import Source
from twisted_p2p.nodes.pull.sourcefailures import Busy, Unavailable, UnsupportedRequest
from twisted_p2p.nodes.wireerrors import HANDLER_FAILED, NOT_ADMITTED, RESPONSE_LOST, RESTARTED, STOPPING

TEMPORARY = frozenset(
    {
        RESPONSE_LOST,
        NOT_ADMITTED,
        RESTARTED,
        HANDLER_FAILED,
        STOPPING,
    }
)
"""The error texts, apart from "busy", by which twisted_p2p refuses a topic that it may support.

Released peers send these texts, so they must not be reworded.
"""


async def ask_summary(shell: IPeerShell, source: Source, request: Any, reply_type: Any, max_bytes: int) -> Any:
    """Send a request like `Source.ask`, for a job without retries, but raise `Unsupported` for an unknown error text.

    The protocol has no error codes, so another implementation refuses a topic that it lacks with its own text.
    """
    try:
        return await source.ask(request, reply_type, max_bytes)
    except Unavailable as error:
        if isinstance(error.__context__, AskError) and not isinstance(error, Busy) and str(error) not in TEMPORARY:
            raise UnsupportedRequest(str(error)) from None
        if isinstance(error.__context__, PeerAway) and shell.clock.seconds() < source.due_at:
            redial_soon(shell, source.peer)
        raise
