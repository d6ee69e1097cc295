"""A blockchain's traffic on simulated lines: all peers send transactions, and a random miner sends each block.

`simulate` plays a `Workload` with twisted_p2p. `flood` and `bound` play it with a plain flood and with an ideal
schedule, for comparison.
"""

import heapq
import random
from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import combinations
from math import ceil, inf, nan
from statistics import mean
from types import SimpleNamespace
from typing import Any, NamedTuple

import attrs

from twisted_p2p.core.actions import Deliver, WriteLines
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import BUNDLE_PREFIX
from twisted_p2p.sim.access_lines import HEADERS, SEGMENT, AccessLine, LinkTransfer
from twisted_p2p.sim.world import World

MBIT = 125_000
"""1 Mbit/s in bytes per second."""
DELAY = 0.025
"""The one-way delay between any two hosts, in seconds."""
SLOW, FAST = 1, (10, 20, 50)
"""The Mbit/s of mixed lines. An eighth of them are slow."""
TRANSACTION_BYTES, WARM_UP = 250, 12.0
"""The size of a transaction, and the seconds of transactions before the first block."""
MESH_DEGREE = 8
DRAIN_TIMEOUT = 120.0
_LATENCY = (0.98 * DELAY, 1.02 * DELAY)
_BATCH = b'{"id":"%064d","time":0.0,"values":["%b"]}'


class Send(NamedTuple):
    """One broadcast: its time in seconds from the start, the number of its sender, its bytes, and its part number."""

    at: float
    sender: int
    size: int
    part: int = 0


@attrs.frozen
class Workload:
    """The hosts and their traffic.

    Attributes:
        mbit: The rate of every line, or 0 for mixed lines.
        size, every: The bytes of a block, and the seconds between two.
        transactions: The transactions per second of the whole network.
        has_slow_miners: Whether the blocks come from the slow ones of mixed lines, instead of the fast ones.
        parts: The number of equal messages in which a miner sends a block.
    """

    peers: int
    mbit: float = 20
    size: int = 200_000
    blocks: int = 8
    every: float = 5.0
    transactions: float = 5.0
    has_slow_miners: bool = False
    parts: int = 1

    def draw(self, seed: int) -> Run:
        """Return the lines and broadcasts of a seed, which are the same for all systems."""
        rng, numbers = random.Random(f"{seed} {self.peers}"), range(self.peers)
        rates = [self.mbit or rng.choice(FAST) for _ in numbers]
        slow = set() if self.mbit else set(rng.sample(numbers[1:], max(1, self.peers // 8)))
        miners = [number for number in numbers if (number in slow) == self.has_slow_miners]
        part_size = self.size // self.parts
        blocks = [(WARM_UP + n * self.every, rng.choice(miners)) for n in range(self.blocks)]
        sends = [Send(at, miner, part_size, part) for at, miner in blocks for part in range(self.parts)]
        at, end = 0.0, WARM_UP + self.blocks * self.every
        while self.transactions and (at := at + rng.expovariate(self.transactions)) < end:
            sends.append(Send(at, rng.choice(numbers), TRANSACTION_BYTES))
        return Run(seed, [SLOW if n in slow else rates[n] for n in numbers], slow, sorted(sends), part_size)


@attrs.define
class Run:
    """One seed of a workload, and what a system has made of it.

    Attributes:
        rates, slow: The Mbit/s of each peer, and the numbers of the slow peers.
        block_size: The bytes of each message of a block.
        delays: For each broadcast, the seconds until each receiver had it.
        block_bytes: The bytes of blocks that all peers have sent.
    """

    seed: int
    rates: list[float]
    slow: set[int]
    sends: list[Send]
    block_size: int
    delays: list[dict[int, float]] = attrs.field(
        default=attrs.Factory(lambda run: [{} for _ in run.sends], takes_self=True)
    )
    block_bytes: int = 0
    counts: Counter[str] = attrs.field(factory=Counter)

    @property
    def missing(self) -> int:
        """The deliveries that have not taken place."""
        return sum(len(self.rates) - 1 - len(each) for each in self.delays)

    def whole_delays(self) -> dict[Send, dict[int, float]]:
        """Return, for each transaction and each block's first part, the seconds until each receiver had all parts."""
        whole = dict[Send, dict[int, float]]()
        for send, delays in zip(self.sends, self.delays, strict=True):
            seconds = whole.setdefault(send._replace(part=0), {})
            for receiver in set(range(len(self.rates))) - {send.sender}:
                seconds[receiver] = max(seconds.get(receiver, 0.0), delays.get(receiver, inf))
        return whole

    def record(self, index: int, receiver: int, seconds: float) -> None:
        """Record a delivery, `seconds` after the start."""
        assert receiver not in self.delays[index], "A message was delivered twice."
        self.delays[index][receiver] = seconds - self.sends[index].at


class Figures(NamedTuple):
    """The mean seconds until a block has reached half of the peers, the last fast one and the last one.

    `copies` are per delivery of a block. `transactions` is the 99th percentile of their delay between fast peers.
    """

    half: float
    last_fast: float
    last: float
    copies: float
    transactions: float
    missing: int


def summarise(runs: Sequence[Run]) -> Figures:
    """Return the figures of several seeds of one workload."""
    blocks, transactions = list[tuple[float, float, float]](), list[float]()
    for run in runs:
        for send, seconds in run.whole_delays().items():
            fast, ranked = [each for n, each in seconds.items() if n not in run.slow], sorted(seconds.values())
            if send.size == run.block_size:
                blocks.append((ranked[ceil(len(ranked) / 2) - 1], max(fast), ranked[-1]))
            elif send.at > WARM_UP and send.sender not in run.slow:
                transactions += fast
    messages = sum(send.size == run.block_size for run in runs for send in run.sends)
    copies = sum(run.block_bytes / run.block_size / (len(run.rates) - 1) for run in runs) / messages
    percentile = sorted(transactions)[int(0.99 * len(transactions))] if transactions else nan
    half, last_fast, last = map(mean, zip(*blocks, strict=True))
    return Figures(half, last_fast, last, copies, percentile, sum(run.missing for run in runs))


def shaped_world(
    seed: int, rates: Sequence[float], world_class: type[World] = World, delay: float = DELAY, **options: Any
) -> World:
    """Return a settled network with a peer for each of these rates in Mbit/s, and a one-way `delay` in seconds."""
    world = world_class(seed, latency=(0.98 * delay, 1.02 * delay), **options)
    for rate in rates:
        world.shape(world.newcomer() if world.peers else world.genesis(), rate * MBIT)
        world.run(0.1)
    world.run(10)
    assert all(peer.core.membership.living >= len(rates) - 1 for peer in world.peers), "The network did not form."
    return world


def simulate(run: Run, world_class: type[World] = World) -> Run:
    """Play a run with twisted_p2p's default settings, and a validator that takes no time."""
    config = attrs.evolve(LAN, message_max=max(2 * run.block_size, LAN.message_max))
    world = shaped_world(run.seed, run.rates, world_class, config=config)
    began = world.now

    def on_event(receiver: int, event: object) -> None:
        # The peers of earlier releases have classes of their own.
        for bundle in getattr(event, "bundles", ()) if type(event).__name__ == Deliver.__name__ else ():
            for part in bytes(bundle.messages).split(b'"id":"')[1:]:
                if b'"values":[".' in part[:100]:
                    run.record(int(part[:64]), receiver, world.now - began)

    def on_write(action: WriteLines) -> None:
        blocks = (line for line in action.lines if len(line) > run.block_size and line.startswith(BUNDLE_PREFIX))
        run.block_bytes += sum(map(len, blocks))

    world.on_write = on_write
    for number, peer in enumerate(world.peers):
        peer.listeners.append(partial(on_event, number))
        peer.validation.check = lambda bundle: True
        peer.core.turn.counts.clear()
    for index, send in enumerate(run.sends):
        world.callLater(send.at, world.peers[send.sender].broadcast, [_BATCH % (index, b"." * send.size)])
    world.run(run.sends[-1].at + 1)
    while run.missing and world.now < began + run.sends[-1].at + DRAIN_TIMEOUT:
        world.run(1)
    world.run(2)
    run.counts = sum((peer.core.turn.counts for peer in world.peers), Counter())
    return run


def flood(run: Run) -> Run:
    """Play a run with peers that forward everything to a random mesh, except to those that have reported to have it."""
    world, rng = World(run.seed, latency=_LATENCY), random.Random(run.seed)
    began, lines, mesh = world.now, [AccessLine() for _ in run.rates], [dict[int, LinkTransfer]() for _ in run.rates]
    known = [set[tuple[int, int]]() for _ in run.sends]  # For each broadcast: a peer, and a neighbour that has it.

    def forward(peer: int, index: int) -> None:
        size = run.sends[index].size
        for other, transfer in mesh[peer].items():
            if size == run.block_size:
                transfer.write([b"?%08d" % index], 10)
            if (peer, other) not in known[index]:
                run.block_bytes += size if size == run.block_size else 0
                transfer.write([(b"!%08d" % index).ljust(size + 199)], size + 200)

    def receive(peer: int, source: int, received: list[bytes], incomplete: int) -> None:
        for line in received:
            index = int(line[1:9])
            known[index].add((peer, source))
            if line.startswith(b"!") and peer not in run.delays[index] and peer != run.sends[index].sender:
                run.record(index, peer, world.now - began)
                forward(peer, index)

    for line, rate in zip(lines, run.rates, strict=True):
        line.up.rate = line.down.rate = rate * MBIT
    pairs = [*combinations(range(len(lines)), 2)]
    for pair in rng.sample(pairs, len(pairs)):
        for one, other in (pair, pair[::-1]) if all(len(mesh[each]) < MESH_DEGREE for each in pair) else ():
            pipe, arrive = SimpleNamespace(due=0.0, closed=False), partial(receive, other, one)
            mesh[one][other] = LinkTransfer(world, pipe, lines[one].up, lines[other].down, lambda go: go(), int, arrive)
    for index, send in enumerate(run.sends):
        world.callLater(send.at, forward, send.sender, index)
    world.run(run.sends[-1].at + DRAIN_TIMEOUT)
    return run


def bound(run: Run) -> Run:
    """Play a run with store and forward at its best, without slow start.

    Each holder uploads one copy at a time, to any peer. The fastest peers are served first. A block's parts leave
    the miner one after another, and do not delay each other elsewhere.
    """
    for index, send in enumerate(run.sends):
        megabits = send.size * (1 + HEADERS / SEGMENT) / MBIT
        first_sent_at = send.at + (send.part + 1) * megabits / run.rates[send.sender]
        uploads = [(first_sent_at, send.sender)]  # When each next upload would end.
        for peer in sorted(set(range(len(run.rates))) - {send.sender}, key=lambda n: (-run.rates[n], n)):
            sent_at, source = heapq.heappop(uploads)
            duration = megabits / run.rates[source]
            received_at = sent_at + max(0.0, megabits / run.rates[peer] - duration) + DELAY
            run.record(index, peer, received_at if send.size == run.block_size else send.at + DELAY)
            run.block_bytes += send.size if send.size == run.block_size else 0
            heapq.heappush(uploads, (sent_at + duration, source))
            heapq.heappush(uploads, (received_at + megabits / run.rates[peer], peer))
    return run
