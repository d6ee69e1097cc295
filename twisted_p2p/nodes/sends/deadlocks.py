"""Detects and breaks cycles of peers that wait for each other in `send`.

Implements edge chasing (Chandy, Misra and Haas, TOCS 1983). A peer that holds up a message, and is itself waiting,
sends a token to the peers that it waits for. Each peer that holds up the token's sender passes it on in the same way.
A token that returns proves a cycle, and the peer confirms the messages of the last hop early. Tokens are random, so
they reveal neither peers nor groups.

The vertices are peers rather than handlers, because a handler can wait for a lock whose holder is in `send`.
"""

from __future__ import annotations

import secrets
from functools import partial
from itertools import count
from typing import Annotated, Any

import attrs
import msgspec

from twisted_p2p.core.actions import RequestOutcome
from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.core.directory.metadata import RESERVED_PREFIX
from twisted_p2p.core.queries import awaited_peers, open_topics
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
        return [(node, peer) for node in running for peer in awaited_peers(node.shell.core, _is_application_topic)]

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
                self._pass_on([f"{self._prefix}{next(self._rounds)}"])

    def _break_known_cycles(self) -> None:
        now = self._clock.seconds()
        self._cycles = {sender: until for sender, until in self._cycles.items() if now < until}
        if self._cycles and self._edges():
            for sender in [*self._cycles]:
                for node in self._nodes:
                    node.inbox.confirm_early(sender)

    def _on_cycle(self, sender: str) -> None:
        self._cycles[sender] = self._clock.seconds() + CYCLE_MEMORY
        for node in self._nodes:
            node.inbox.widen(sender)
        self._break_known_cycles()

    # --- probes

    def _pass_on(self, tokens: list[str]) -> None:
        for edge in self._edges():
            if (waiting := self._next_tokens.get(edge)) is None:
                self._send(edge, tokens)
            else:
                waiting[:] = [*waiting, *tokens][-MAX_TOKENS:]

    def _send(self, edge: _Edge, tokens: list[str]) -> None:
        self._next_tokens[edge] = []
        node, peer = edge
        node.directs.request(peer, tokens, PROBE_TOPIC, PROBE_TIMEOUT).addBoth(self._on_probe_ended, edge)

    def _on_probe_ended(self, outcome: object, edge: _Edge) -> None:
        tokens = self._next_tokens.pop(edge)
        if not isinstance(outcome, RequestOutcome) or edge not in self._edges():
            return
        if from_wire(outcome.why) == NO_HANDLER:
            self._on_cycle(edge[1])  # an older peer returns no token, but waits for each of its messages
        elif tokens and outcome.fault is None:
            self._send(edge, tokens)

    def _on_probe(self, node: _WatchedNode, probe: Direct) -> None:
        try:
            tokens: list[str] = msgspec.convert(probe.value, _Tokens)
        except msgspec.ValidationError:
            raise AskError("The probe is not a list of tokens.") from None
        is_stalled = node.inbox.stalls().get(probe.origin, 0.0) > STALL_TIME / 2
        if not (is_stalled or any(map(_is_application_topic, open_topics(node.shell.core, probe.origin)))):
            return
        if is_stalled and any(each.startswith(self._prefix) for each in tokens):
            self._on_cycle(probe.origin)
        if news := [each for each in tokens if each not in self._seen and not each.startswith(self._prefix)]:
            for token in news:
                put_bounded(self._seen, token, None, MAX_SEEN_TOKENS)
            self._pass_on(news)
