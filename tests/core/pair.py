"""Two connected PeerCores whose writes are delivered in an order that the test chooses."""

import random
from collections import deque
from collections.abc import Callable
from functools import cache

from tests.core.puppet import BEGINNING, NETWORK, peer_id
from twisted_p2p.core.actions import Actions, Changed, Deliver, Dial, DirectEvent, Hangup, Kind, Reason, WriteLines
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.sim.fake_signatures import CheapSigner, CheapVerifier
from twisted_p2p.store.log.memory_log import MemoryLog

END = None
"""The queue item that marks a closed connection."""
Choice = tuple[int, int]
"""Identifies a queue as (connection, direction)."""
Arrived = tuple[tuple[Choice, ...], tuple[Choice, ...]]
"""For each end, the queues from which it has received, in order."""


class End:
    """One of the two cores."""

    def __init__(self, pair: Pair, number: int, config: Config) -> None:
        self.pair = pair
        self.core = PeerCore(
            config=config,
            network=NETWORK,
            signer=CheapSigner(peer_id(number)),
            verifier=CheapVerifier(),
            log=MemoryLog(config),
            rng=random.Random(number),
        )
        self.address = (f"10.0.0.{number}", 5050)
        self.changes: list[Changed] = []
        self.received: list[int] = []
        self.direct_events: list[DirectEvent] = []
        self.dials: list[Dial] = []
        self.links: dict[int, tuple[int, int]] = {}
        """For each link, its connection and the direction in which this end writes."""
        self.perform(self.core.start(self.address, BEGINNING))

    @property
    def other(self) -> End:
        """The opposite end."""
        one, two = self.pair.ends
        return two if self is one else one

    def perform(self, actions: Actions) -> None:
        """Perform the core's actions, as a shell would."""
        for action in actions:
            if isinstance(action, WriteLines):
                connection, direction = self.links[action.link]
                self.pair.queues[connection][direction].append(list(action.lines))
            elif isinstance(action, Hangup):
                connection, direction = self.links.pop(action.link)
                self.pair.queues[connection][direction].append(END)
                self.pair.queues[connection][1 - direction].clear()
            elif isinstance(action, Dial):
                self.dials.append(action)
            elif isinstance(action, Deliver):
                self.received += [bundle.seq for bundle in action.bundles]
            elif isinstance(action, DirectEvent):
                self.direct_events.append(action)
            elif isinstance(action, Changed):
                self.changes.append(action)

    def change_kinds(self, *kinds: Kind) -> list[Kind]:
        """Return the kinds of the recorded `Changed` events that are among `kinds`."""
        return [change.kind for change in self.changes if change.kind in kinds]


class Pair:
    """Two cores that know each other. Data is delivered only by `step`.

    Each is a genesis. With `met`, they have been in one network before, so neither adopts the other's baseline.
    """

    def __init__(self, one: int = 0x10, two: int = 0x20, config: Config = LAN, met: bool = False) -> None:
        self.now = BEGINNING
        self.queues: list[tuple[deque[list[bytes] | None], deque[list[bytes] | None]]] = []
        self.ends: list[End] = []
        self.diallers: list[int] = []
        """The index of the end that dialled each connection."""
        for number in (one, two):
            self.ends.append(End(self, number, config))
        for end in self.ends:
            end.perform(end.core.join([], self.now, genesis=True))
        for end in self.ends:
            end.core.membership.merge([end.other.core.membership.own])
            end.core.membership.take_updates()
            if met:
                end.core.baseline.mark_shared()

    def dial_each_other(self) -> None:
        """Advance time until both ends dial, and establish both connections."""
        for end in self.ends:
            while not end.dials:
                self.now = max(self.now, end.core.next_wake or self.now)
                end.perform(end.core.wake(self.now))
        for end in self.ends:
            self._connect(end, end.dials.pop())

    def _connect(self, end: End, dial: Dial) -> None:
        number = len(self.queues)
        self.diallers.append(self.ends.index(end))
        self.queues.append((deque(), deque()))
        end.links[number], end.other.links[number] = (number, 0), (number, 1)
        end.other.perform(end.other.core.link_up(number, None, self.now))
        end.perform(end.core.link_up(number, dial.dial, self.now))

    @property
    def choices(self) -> list[Choice]:
        """The non-empty queues."""
        return [(c, direction) for c, ways in enumerate(self.queues) for direction in (0, 1) if ways[direction]]

    def arrived(self, before: Arrived, choice: Choice) -> Arrived:
        """Return the arrival history `before`, extended by a delivery from the queue `choice`."""
        one, two = before
        return (one, (*two, choice)) if self._reader(choice) else ((*one, choice), two)

    def _reader(self, choice: Choice) -> int:
        """Return the index of the end that reads the queue."""
        connection, direction = choice
        return 1 - self.diallers[connection] if direction == 0 else self.diallers[connection]

    def step(self, choice: Choice) -> None:
        """Deliver the first item of a queue."""
        connection, direction = choice
        item = self.queues[connection][direction].popleft()
        reader = self.ends[self._reader(choice)]
        if connection not in reader.links:
            return
        if item is END:
            del reader.links[connection]
            reader.perform(reader.core.link_down(connection, Reason.CLOSED, self.now))
        else:
            reader.perform(reader.core.lines_received(connection, item, self.now))

    def run(self) -> None:
        """Deliver everything, starting with the oldest connection."""
        while self.choices:
            self.step(self.choices[0])

    def wake(self, seconds: float) -> None:
        """Advance time by `seconds`, delivering everything that is written meanwhile."""
        until = self.now + seconds
        while True:
            due = [(end.core.next_wake, n) for n, end in enumerate(self.ends) if end.core.next_wake is not None]
            when, number = min(due)
            if when > until:
                break
            self.now = max(self.now, when)
            end = self.ends[number]
            end.perform(end.core.wake(self.now))
            for dialled in self.ends:
                while dialled.dials:
                    self._connect(dialled, dialled.dials.pop(0))
            self.run()
        self.now = until


def every_order(make: Callable[[], Pair], check: Callable[[Pair, tuple[int, ...]], None]) -> int:
    """Run every delivery order and check each final state. Return the approximate number of orders.

    An end's behaviour depends only on its own arrival history, so only one of the orders that look the same to both
    ends is run. Data for a reader that has hung up has no effect, but sometimes counts as a separate order.
    """
    after: dict[Arrived, list[Arrived]] = {}
    untried: list[tuple[tuple[int, ...], Arrived]] = [((), ((), ()))]
    while untried:
        chosen, arrived = untried.pop()
        if arrived in after:
            continue
        pair, order = make(), list(chosen)
        for number in chosen:
            pair.step(pair.choices[number])
        while arrived not in after:
            following = after[arrived] = [pair.arrived(arrived, choice) for choice in pair.choices]
            if not following:
                check(pair, tuple(order))
                break
            untried += [((*order, number), following[number]) for number in range(1, len(following))]
            order.append(0)
            pair.step(pair.choices[0])
            arrived = following[0]

    @cache
    def count(arrived: Arrived) -> int:
        return sum(map(count, after[arrived])) or 1

    return count(((), ()))
