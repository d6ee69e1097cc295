"""Detects and breaks cycles of peers that wait for each other in `send`.

Implements edge chasing (Chandy, Misra and Haas, TOCS 1983). A peer that holds up a message, and is itself waiting,
sends a token to the peers that it waits for. Each peer that holds up the token's sender passes it on in the same way.
A token that returns proves a cycle, and the peer confirms the messages of the last hop early. Tokens are random, so
they reveal neither peers nor groups.

The vertices are peers rather than handlers, because a handler can wait for a lock whose holder is in `send`.
Such a handler looks like a slow one, so a token is marked if it follows a `send` outside all handlers. Its cycle is
only suspected, and the allowance grows slowly.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from functools import partial
from itertools import count
from typing import Annotated, Any

import attrs
import msgspec

from twisted_p2p.core.actions import RequestOutcome
from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.core.direct.channel import OutgoingRequest
from twisted_p2p.core.directory.metadata import RESERVED_PREFIX
from twisted_p2p.core.queries import awaited_calls, channel_peers, open_topics
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import AskError
from twisted_p2p.nodes.direct_messaging import Direct, DirectMessaging
from twisted_p2p.nodes.replies.wire import STREAM_TOPIC
from twisted_p2p.nodes.sends.inbox import Inbox
from twisted_p2p.nodes.wire_errors import NO_HANDLER, from_wire

PROBE_TOPIC = "p2p.deadlock"
STALL_TIME, MAX_PROBE_INTERVAL = 0.05, 1.0
"""The seconds for which a queue must stall before the first probe, and the longest pause between later ones."""
PROBE_TIMEOUT = 30.0
CYCLE_MEMORY = 1.0
"""The seconds for which a cycle needs no new proof. Peers that keep replying to each other deadlock at every step."""
MAX_TOKENS, MAX_SEEN_TOKENS = 64, 4_096
"""The number of tokens in one probe, and of those that are remembered as passed on."""
VIA_MESSAGE, VIA_REQUEST = "?", "!"
"""Wire format: the suffix of a token whose cycle assumes that a message's or a request's handler waits for a lock."""
_SECONDS_PER_MESSAGE = {VIA_MESSAGE: 0.25, VIA_REQUEST: 2.5}
"""How the allowance grows in a suspected cycle. Both are guesses. Requests often stay open for other reasons."""

_Tokens = Annotated[list[Annotated[str, msgspec.Meta(max_length=32)]], msgspec.Meta(max_length=MAX_TOKENS)]


def _is_application_topic(topic: str) -> bool:
    return topic == STREAM_TOPIC or not topic.startswith(RESERVED_PREFIX)


@attrs.frozen(eq=False)
class _WatchedNode:
    """The main network or one group."""

    shell: IPeerShell
    directs: DirectMessaging
    inbox: Inbox


_Edge = tuple[_WatchedNode, str]
"""A remote peer that the application waits for, and the node in which it does."""


def _calls_on(edge: _Edge) -> Iterator[OutgoingRequest]:
    node, peer = edge
    return (each for each in awaited_calls(node.shell.core, peer) if _is_application_topic(each.topic))


def _marked(token: str, mark: str) -> str:
    return token if token.endswith(VIA_REQUEST) else token.removesuffix(VIA_MESSAGE)[:31] + mark


def _mark_for_requests(topics: list[str]) -> str | None:
    """Return the mark for a cycle through open requests, or None for streams alone: a live feed is always open."""
    return VIA_REQUEST if any(each != STREAM_TOPIC for each in topics) else None


class DeadlockBreaker:
    """Watches the inboxes of one peer. Its groups share this object, because a cycle can span them."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._nodes: list[_WatchedNode] = []
        self._prefix, self._rounds = secrets.token_hex(8), count()
        self._seen: dict[str, None] = {}
        self._next_tokens: dict[_Edge, list[str]] = {}
        """For each edge with a probe in flight, the tokens for its next probe."""
        self._cycles: dict[str, float] = {}
        """The senders that were recently found in a cycle, each with the time at which that expires."""
        self._timer: Any = None
        self._interval = STALL_TIME

    def watch(self, shell: IPeerShell, directs: DirectMessaging, inbox: Inbox) -> None:
        """Add a node, until it has stopped."""
        node = _WatchedNode(shell, directs, inbox)
        self._nodes.append(node)
        inbox.on_blocked = self._on_blocked
        directs.set_internal_handler(PROBE_TOPIC, partial(self._on_probe, node))

    def on_stopped(self) -> None:
        """Forget the nodes that have stopped and owe nothing."""
        self._nodes = [each for each in self._nodes if each.inbox.owed or not each.inbox.has_ended]
        if self._timer is not None and not self._stalls():
            self._timer.cancel()
            self._timer = None

    def inboxes(self) -> list[Inbox]:
        """Return the inboxes of all nodes. Safe to call in any thread."""
        return [each.inbox for each in self._nodes]

    def _edges(self) -> list[_Edge]:
        running = [each for each in self._nodes if not each.inbox.has_ended]
        edges = [(node, peer) for node in running for peer in channel_peers(node.shell.core)]
        return [edge for edge in edges if any(_calls_on(edge))]

    def _stalls(self) -> list[float]:
        return [seconds for node in self._nodes for seconds in node.inbox.stalls().values()]

    # --- starting a probe

    def _on_blocked(self, sender: str) -> None:
        if sender in self._cycles:
            self._break_known_cycles()
        self._check_in(STALL_TIME)

    def on_waiting(self) -> None:
        """Handle a `send` that has begun to wait, and may have closed a cycle."""
        if self._timer is not None:
            self._check_in(0.0 if self._cycles else STALL_TIME)

    def _check_in(self, delay: float) -> None:
        if self._timer is None or delay < self._interval:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._interval = self._clock.callLater(delay, self._check), delay

    def _check(self) -> None:
        self._timer, interval = None, self._interval
        self._break_known_cycles()
        if stalls := self._stalls():
            self._check_in(min(MAX_PROBE_INTERVAL, max(STALL_TIME, interval * 1.25)))
            if interval and max(stalls) > STALL_TIME / 2:
                self._pass_on([f"{self._prefix}{next(self._rounds)}"], VIA_MESSAGE)

    def _break_known_cycles(self) -> None:
        now = self._clock.seconds()
        self._cycles = {sender: until for sender, until in self._cycles.items() if now < until}
        if self._cycles and self._edges():
            for sender in [*self._cycles]:
                for node in self._nodes:
                    node.inbox.confirm_early(sender)

    def _on_cycle(self, sender: str, mark: str) -> None:
        self._cycles[sender] = self._clock.seconds() + CYCLE_MEMORY
        for node in self._nodes:
            node.inbox.widen(sender, _SECONDS_PER_MESSAGE.get(mark))
        self._break_known_cycles()

    # --- probes

    def _pass_on(self, tokens: list[str], mark: str | None) -> None:
        """Probe each awaited peer. If only sends outside handlers wait for it, add `mark`, or with None skip it."""
        for edge in self._edges():
            passed = tokens
            if all(each.is_outside_handler for each in _calls_on(edge)):
                if mark is None:
                    continue
                passed = [_marked(each, mark) for each in tokens]
            if (waiting := self._next_tokens.get(edge)) is None:
                self._send(edge, passed)
            else:
                waiting[:] = [*waiting, *passed][-MAX_TOKENS:]

    def _send(self, edge: _Edge, tokens: list[str]) -> None:
        self._next_tokens[edge] = []
        node, peer = edge
        node.directs.request(peer, tokens, PROBE_TOPIC, PROBE_TIMEOUT).addBoth(self._on_probe_ended, edge)

    def _on_probe_ended(self, outcome: object, edge: _Edge) -> None:
        tokens = self._next_tokens.pop(edge)
        if not isinstance(outcome, RequestOutcome) or edge not in self._edges():
            return
        if from_wire(outcome.why) == NO_HANDLER:
            self._on_older_peer(edge)
        elif tokens and outcome.fault is None:
            self._send(edge, tokens)

    def _on_older_peer(self, edge: _Edge) -> None:
        """Assume a cycle, because an older peer returns no token, but waits for each of its messages."""
        calls = [*_calls_on(edge)]
        if messages := [each for each in calls if not each.answer]:
            self._on_cycle(edge[1], VIA_MESSAGE if all(each.is_outside_handler for each in messages) else "")
        elif mark := _mark_for_requests([each.topic for each in calls]):
            self._on_cycle(edge[1], mark)

    def _on_probe(self, node: _WatchedNode, probe: Direct) -> None:
        try:
            tokens: list[str] = msgspec.convert(probe.value, _Tokens)
        except msgspec.ValidationError:
            raise AskError("The probe is not a list of tokens.") from None
        is_stalled = node.inbox.stalls().get(probe.origin, 0.0) > STALL_TIME / 2
        topics = [*filter(_is_application_topic, open_topics(node.shell.core, probe.origin))]
        if not (is_stalled or topics):
            return
        for token in tokens:
            if is_stalled and token.startswith(self._prefix):
                self._on_cycle(probe.origin, token[-1])
        if news := [each for each in tokens if each not in self._seen and not each.startswith(self._prefix)]:
            for token in news:
                put_bounded(self._seen, token, None, MAX_SEEN_TOKENS)
            self._pass_on(news, VIA_MESSAGE if is_stalled else _mark_for_requests(topics))
