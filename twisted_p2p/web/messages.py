"""Answers the requests `POST /api/messages` and `POST /api/questions`."""

from __future__ import annotations

from typing import Any, Literal, NoReturn

import msgspec
from msgspec import UNSET, UnsetType
from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Receipt
from twisted_p2p.errors import AskError, NoAnswer, NotRunning
from twisted_p2p.nodes.arguments import read_seconds
from twisted_p2p.nodes.callbacks import NOBODY
from twisted_p2p.nodes.node import Node
from twisted_p2p.web.answers import WrongRequest
from twisted_p2p.web.monitor.overview import Facts, Overview

PATIENCE = 10.0
"""Seconds to wait for receipts, if the request has no `timeout`."""

_AT_ONCE = 0.05
"""The shortest wait for receipts, in seconds. Within it the peer finds out which peers should get the message."""


class Said(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `POST /api/messages`.

    Attributes:
        value: a message, any JSON value.
        values: several messages, in this order. A request has either `value` or `values`.
        to: the nick, id or address of the one peer that gets them; if it is absent, all peers get them.
        wait: when to answer: "" once the message is sent, "one" once another peer has it, "all" once all peers have it.
        timeout: answer after so many seconds in any case.
    """

    value: Any = UNSET
    values: list[Any] | UnsetType = UNSET
    topic: str = ""
    to: str | UnsetType = UNSET
    wait: Literal["", "one", "all"] = ""
    timeout: float = PATIENCE


class Asked(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `POST /api/questions`; `to` is the one peer that is asked; if it is absent, all are."""

    value: Any = None
    topic: str = ""
    to: str | UnsetType = UNSET
    timeout: float = 5.0


async def say(overview: Overview, said: Said) -> Facts:
    """Send the messages, and return the answer to the request. Raises P2PError, ValueError."""
    node = overview.node
    if (said.value is UNSET) is (said.values is UNSET) or said.values == []:
        raise WrongRequest("Say either value, which is one message, or values, a list of some.")
    values = [said.value] if isinstance(said.values, UnsetType) else said.values
    if not isinstance(said.to, UnsetType):
        peer = _find_recipient(overview, said.to)
        sent = gatherResults([node.send(peer, value, said.topic) for value in values], consumeErrors=True)
        # FirstError only says that something has failed; the error in it says what.
        sent.addErrback(_first_of).addErrback(_unread)
        await sent.addTimeout(read_seconds("timeout", said.timeout) or 0.0, node.shell.clock, _no_answer)
        return {"has": 1, "of": 1, "waiting": [], "silent": [], "lost": []}
    # Each peer gets the messages in this order. So a peer that has the last one has all.
    *_, message = await node.broadcast_all(values, said.topic)
    if not said.wait:
        return {"id": message}
    try:
        receipt = await _receipt(node, message, said)
    except NotRunning:
        # It was accepted before the peer has ended, and others get it from its log, if from nowhere else.
        return {"id": message, "has": 0, "of": 0, "waiting": [], "silent": [], "lost": []}
    missing = {"waiting": [*receipt.waiting, *receipt.gone], "silent": receipt.silent, "lost": receipt.lost}
    has = len(receipt.has) + receipt.others
    return {"id": message, "has": has, "of": has + sum(map(len, missing.values())), **missing}


def _find_recipient(overview: Overview, to: str) -> str:
    """Return the id of the peer that the field `to` names. Raises WrongRequest, NobodyCalled."""
    if not to:
        raise WrongRequest(
            'The recipient "to" is empty, so nothing was sent. Name a peer, or omit the field to reach all peers. '
            "If this error comes from the p2p command, upgrade it to the peer's version."
        )
    return overview.find(to)


def _first_of(failure: Failure) -> Failure:
    """The first failure of several Deferreds that were waited for together."""
    first: Failure = failure.value.subFailure if isinstance(failure.value, FirstError) else failure
    return first


def _unread(failure: Failure) -> Failure:
    """Replace the error of a peer that takes no messages for itself alone by one that says what to do there."""
    if failure.check(AskError) and str(failure.value) == NOBODY:
        return Failure(AskError("Nobody reads what is said to this peer alone. p2p follow there would show it."))
    return failure


def _no_answer(result: object, timeout: float) -> NoReturn:
    raise NoAnswer(f"It has not said within {timeout:g} s that it has this.")


async def _receipt(node: Node, message: str, said: Said) -> Receipt:
    """Who has the message, as soon as the peers for which the request waits have it, or the time is up."""
    enough: Deferred[Receipt] = Deferred()

    def progress(receipt: Receipt) -> None:
        if said.wait == "one" and receipt.has and not enough.called:
            enough.callback(receipt)

    asked = node.who_has(message, max(said.timeout, _AT_ONCE), progress)
    asked.addCallbacks(
        lambda receipt: None if enough.called else enough.callback(receipt),
        lambda failure: None if enough.called else enough.errback(failure),
    )
    try:
        return await enough
    finally:
        asked.cancel()


async def ask(overview: Overview, asked: Asked) -> list[Facts]:
    """Ask one peer or all, and return their answers. Raises P2PError, ValueError."""
    node = overview.node
    if not isinstance(asked.to, UnsetType):
        peer = _find_recipient(overview, asked.to)
        answers = {peer: await node.ask(peer, asked.value, asked.topic, asked.timeout)}
    else:
        answers = await node.ask_all(asked.value, asked.topic, asked.timeout)
    return [{"peer": peer, "nick": overview.nick(peer), "answer": answer} for peer, answer in answers.items()]
