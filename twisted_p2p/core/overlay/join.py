"""Joins a network in five steps, without making the genesis a hub. docs/internals/protocol/core.md has a picture.

1. dial a genesis; 2. ask it for a random node; 3. dial that one and ask it for nodes to connect to; 4. become
neighbours of some of those; 5. take the directory and a baseline of positions from the first neighbour, which is
anti-entropy's part, and announce ourselves.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.interfaces import IVerifier
from twisted_p2p.core.links.link import Address, Attempt, Link, Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import (
    AskNodesToConnect,
    AskRandomNode,
    ConnectableNodes,
    Record,
    ResponseRandomNode,
)


@attrs.define(eq=False, repr=False)
class Join:
    """One attempt to join after another, until it works."""

    turn: Turn
    network: str
    verifier: IVerifier
    links: Links
    overlay: Overlay
    on_alone: Callable[[bool], None]
    """There is no network to join: be one, to which others may come. True: and that is what was wanted."""
    on_done: Callable[[Link], None]
    """We have joined, and the genesis at the end of this link is not our neighbour."""
    joining: bool = False
    _addresses: list[Address] = attrs.field(factory=list)
    _untried: list[Address] = attrs.field(factory=list)
    _rounds: int = 0
    _only_us: bool = True
    """Whether all addresses that were dialled in this round have led to ourselves."""
    _newcomers: dict[str, None] = attrs.field(factory=dict)
    """Peers at our genesis addresses that have not joined a network themselves yet."""
    _begins: bool = False
    """Whether one of `_newcomers` also joins through us, and has a higher id than we have: then we begin the
    network."""
    _genesis: Link | None = None
    _asked: dict[int, None] = attrs.field(factory=dict)
    """Links on which we have asked a question of the join that is not answered yet. Each link has one question."""
    _timer: Timer | None = None

    def start(self, addresses: list[Address]) -> None:
        """Join through any of these genesis addresses."""
        self.joining, self._rounds = True, 0
        self._addresses, self._untried = addresses, []
        self._newcomers, self._begins = {}, False
        self._try_next()

    def withdraw(self, address: Address) -> None:
        """Join through this address no more; without any other the join is over."""
        self._addresses, self._untried = (
            [other for other in addresses if other != address] for addresses in (self._addresses, self._untried)
        )
        if self.joining and not self._addresses:
            self.done()

    def stop(self) -> None:
        """Join no more, since we leave."""
        self.joining = False

    def done(self) -> None:
        """We have joined, or are to join no more."""
        self.joining = False
        if self._timer is not None:
            self._timer.cancel()
        genesis, self._genesis = self._genesis, None
        if genesis is not None and not genesis.is_neighbour:
            self.on_done(genesis)

    @property
    def is_let_in(self) -> bool:
        """Whether somebody is about to let us in."""
        return self._genesis is not None or any(link.baseline for link in self.overlay.active.values())

    # --- step 1

    def _try_next(self) -> None:
        if not self.joining:
            return
        if not self._untried:
            self._rounds += 1
            self._only_us = True
            self._untried = [a for a in self._addresses if a not in self.links.hints.own] or [*self._addresses]
            self.turn.rng.shuffle(self._untried)
        self.links.dial(Purpose.GENESIS, self._untried.pop())

    def _retry(self, address: Address, reason: str) -> None:
        """This address did not work: try the next one at once, or, after the last one, all of them again after a
        pause."""
        if not self.joining:
            return
        if address not in self._addresses:
            self._wait(0.0)
            return
        self._only_us &= reason == Reason.OWN_ADDRESS.value
        if self._only_us and not self._untried:
            self.on_alone(False)
        if self._begins and not (self._untried or self.is_let_in):
            self.on_alone(True)
            return
        delay = 0.0
        if not self._untried:
            config = self.turn.config
            delay = min(config.retry_max, config.retry_first * 2 ** min(self._rounds - 1, 30))
            delay *= self.turn.rng.uniform(0.5, 1.5)
        self.turn.tell(Changed(Kind.RETRY, "", *address, reason, delay))
        self._wait(delay)

    def _wait(self, delay: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.turn.timers.after(delay, self._try_next)

    def dial_failed(self, attempt: Attempt, reason: str) -> None:
        """A genesis, or the node that it named, can't be reached."""
        if attempt.purpose is Purpose.GENESIS:
            self._retry(attempt.address, reason)
        elif attempt.purpose is Purpose.CONTACT and self.joining:
            self._stay_with_genesis()

    def lost(self, link: Link, reason: Reason) -> None:
        """A link of the join has ended."""
        self._asked.pop(link.id, None)
        if reason is Reason.NOT_READY and self.joining:
            self._not_ready(link)
        is_needed = link is not self._genesis or not self.overlay.active
        if link.purpose is Purpose.GENESIS and self.joining and is_needed and not link.attempt.leads_on:
            self._retry(link.attempt.address, reason.value)
        elif link.purpose is Purpose.CONTACT and not link.is_open and self.joining:
            self._stay_with_genesis()
        if link is self._genesis:
            self._genesis = None

    def _not_ready(self, link: Link) -> None:
        """Of two newcomers that were told to join through each other the one with the lower id begins a network.

        But it tries all its addresses before: there may be a network already.
        """
        if link.purpose is Purpose.GENESIS:
            self._newcomers[link.peer] = None
        elif link.peer in self._newcomers and self.overlay.own < link.peer:
            self._begins = True

    # --- steps 2 to 4

    def opened(self, link: Link) -> None:
        """A link of the join is open: ask the question that it was made for."""
        if not self.joining:
            self.links.hang_up(link, Reason.DONE)
        elif link.purpose is Purpose.CONTACT:
            self._asked[link.id] = None
            self.links.send(link, AskNodesToConnect())
        elif not link.baseline:
            self.links.hang_up(link, Reason.NOT_READY)
        else:
            self._genesis, self._begins = link, False
            self._wait(2 * self.turn.config.handshake_timeout)
            if self._rounds > 1:
                self._stay_with_genesis()
            self._asked[link.id] = None
            self.links.send(link, AskRandomNode())

    def on_response_random_node(self, link: Link, frame: ResponseRandomNode) -> None:
        """Step 2 answered: go to the node that was drawn, or stay if there is none."""
        if not self.joining or link is not self._genesis or not self._is_answer(link):
            return
        node = frame.node
        is_other = node is not None and node.peer not in (link.peer, self.overlay.own) and self._is_signed(node)
        if node is None or not is_other or not self.links.may_dial(node):
            self._stay_with_genesis()
        else:
            self.links.dial(Purpose.CONTACT, (node.ip_addr, node.port), node.peer)

    def on_connectable_nodes(self, link: Link, frame: ConnectableNodes) -> None:
        """Step 3 answered: ask the contact itself and the nodes it named to be neighbours."""
        if self.joining and link.purpose is Purpose.CONTACT and self._is_answer(link):
            self.overlay.ask(link)
            self.overlay.offer(node for node in frame.nodes if self._is_signed(node))

    def _is_answer(self, link: Link) -> bool:
        was_asked = link.id in self._asked
        self._asked.pop(link.id, None)
        return was_asked

    def _stay_with_genesis(self) -> None:
        """There is nobody else, or the one we were sent to is not there."""
        if self._genesis is not None:
            self.overlay.ask(self._genesis)

    def _is_signed(self, record: Record) -> bool:
        """Only addresses that a peer itself has signed are dialled."""
        return self.verifier.verify(record.peer, record.signed_bytes(self.network), record.sig)
