"""Answers the requests `POST /api/messages` and `POST /api/questions`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Literal, NoReturn, TypeVar

import attrs
import msgspec
from msgspec import UNSET, UnsetType
from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Receipt
from twisted_p2p.errors import AskError, NoAnswer, NotRunning
from twisted_p2p.nodes.arguments import read_seconds
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.wireerrors import NO_HANDLER
from twisted_p2p.web.answers import Overloaded, TooLarge, WrongRequest
from twisted_p2p.web.monitor.overview import Facts, Overview

PATIENCE = 10.0
"""Seconds to wait for receipts, if the request has no `timeout`."""
VALUES_MAX = 100_000
"""The most messages in one request."""
PENDING_BYTES_MAX = 64 * 1024 * 1024
"""The most bytes of messages that wait to be sent, for all requests together, as `Prepared.size` counts them."""

_SLICE = 1_000
"""Direct messages that are handed to the node at once. Each takes about 1 KB there."""
_AT_ONCE = 0.05
"""The shortest wait for receipts, in seconds. Within it the peer finds out which peers should get the message."""

T = TypeVar("T")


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


@attrs.define
class PendingBytes:
    """Counts the messages that requests have handed over and the network has not taken yet."""

    _size: int = 0

    def hold(self, size: int, send: Callable[[], Deferred[T]]) -> Deferred[T]:
        """Call `send`, and count `size` bytes until its Deferred fires. Raises Overloaded."""
        if self._size and self._size + size > PENDING_BYTES_MAX:
            raise Overloaded(
                f"Nothing was sent: {self._size:,} bytes of earlier messages still wait for the network. Retry later."
            )
        sending = send()
        self._size += size
        return sending.addBoth(self._release, size)

    def _release(self, result: T, size: int) -> T:
        self._size -= size
        return result


async def say(overview: Overview, said: Said, pending: PendingBytes) -> Facts:
    """Send the messages, and return the answer to the request. Raises P2PError, ValueError."""
    node = overview.node
    if (said.value is UNSET) is (said.values is UNSET) or said.values == []:
        raise WrongRequest("Say either value, which is one message, or values, a list of some.")
    values = [said.value] if isinstance(said.values, UnsetType) else said.values
    if len(values) > VALUES_MAX:
        raise TooLarge(f"The request has {len(values):,} values; the limit is {VALUES_MAX:,}. Send fewer at once.")
    peer = None if isinstance(said.to, UnsetType) else _find_recipient(overview, said.to)
    # All values are checked before the first one is sent, so that a client can repeat a refused request in parts.
    prepared = [node.prepare(value, said.topic) for value in values]
    size = sum(message.size for message in prepared)
    if peer is not None:
        timeout = read_seconds("timeout", said.timeout) or 0.0
        sent = pending.hold(size, lambda: Deferred.fromCoroutine(_send_direct(node, peer, values, said.topic)))
        await sent.addTimeout(timeout, node.shell.clock, _no_answer)
        return {"has": 1, "of": 1, "waiting": [], "silent": [], "lost": []}
    # Each peer gets the messages in this order. So a peer that has the last one has all.
    accepted: Deferred[None] = Deferred()
    # If the client disconnects, only `accepted` is cancelled: the messages stay in the outbox, and still count.
    pending.hold(size, lambda: node.broadcast_prepared(prepared)).chainDeferred(accepted)
    await accepted
    message = prepared[-1].id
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


async def _send_direct(node: Node, peer: str, values: Sequence[Any], topic: str) -> None:
    """Send values to one peer, a slice at a time. A failure ends this after its slice."""
    for begin in range(0, len(values), _SLICE):
        sending = [node.send(peer, value, topic) for value in values[begin : begin + _SLICE]]
        # FirstError only says that something has failed; the error in it says what.
        await gatherResults(sending, consumeErrors=True).addErrback(_first_of).addErrback(_unread)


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
    if failure.check(AskError) and str(failure.value) == NO_HANDLER:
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
