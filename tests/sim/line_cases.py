"""Scenarios for broadcast on slow lines. Each takes a seed, and returns its `Cost`."""

import random
from collections.abc import Sequence
from statistics import mean
from typing import NamedTuple

from tests.sim.blocks import DELAY, MBIT, Workload, shaped_world, simulate, summarise
from tests.sim.conditions.broadcasts import BroadcastCase, BroadcastRun
from tests.sim.conditions.versions import CHECKOUT
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

TIMEOUT = 200.0
UNEQUAL = (1, 1, 1, 4, 10, 1)
"""The Mbit/s of six peers."""


class Cost(NamedTuple):
    """The seconds until the peers that matter had everything, and the copies per delivery."""

    seconds: float
    copies: float


def formed_world(seed: int, rates: Sequence[float], delay: float = DELAY) -> World:
    """Return a network on these lines whose tree and routes have formed."""
    world = shaped_world(seed, rates, delay=delay)
    for _ in range(4):
        broadcast_from(world.peers)
        world.run(1)
    return world


def wait_for(world: World, senders: Sequence[SimPeer], receivers: Sequence[SimPeer]) -> float:
    """Return the seconds until the receivers have all that the senders have broadcast."""
    began, ends = world.now, {peer.stream: peer.core.positions.of(peer.stream) for peer in senders}
    while world.now < began + TIMEOUT and any(
        peer.core.positions.of(stream) < end for peer in receivers for stream, end in ends.items()
    ):
        world.run(0.05)
    return world.now - began


class _Meter:
    """Counts the bytes of the bundles that are written from now on."""

    def __init__(self, world: World) -> None:
        self._world, self._written, self._sizes = world, 0, dict[bytes, int]()
        world.on_write = lambda action: self._count(action.lines)

    def _count(self, lines: list[bytes]) -> None:
        for line in lines:
            if line.startswith(b'{"title":"#BROADCAST"'):
                self._written += len(line)
                self._sizes[line[:200]] = len(line)

    def cost(self, seconds: float) -> Cost:
        """Return the cost, including the copies that are sent shortly afterwards."""
        self._world.run(5)
        return Cost(seconds, self._written / sum(self._sizes.values()) / (len(self._world.peers) - 1))


def blocks(seed: int, workload: Workload) -> Cost:
    """A miner's blocks, until the last fast peer has each."""
    figures = summarise([simulate(workload.draw(seed))])
    return Cost(figures.last_fast, figures.copies)


def returning_sender(seed: int, others: float, count: int = 3, size: int = 200_000, is_fair: bool = False) -> Cost:
    """A peer at 1 Mbit/s has broadcast while offline, and finds seven neighbours at `others` Mbit/s."""
    world = formed_world(seed, [others] * 7 + [1])
    sender = world.peers[-1]
    world.shape(sender, MBIT, is_fair=is_fair)
    sender.leave()
    world.run(5)
    sender.kill()
    world.unplug(sender)
    sender.restart()
    broadcast_from([sender], count, "x" * size)
    world.plug(sender)
    world.run_until(lambda: sender.core.sender.flows, TIMEOUT)
    return _Meter(world).cost(wait_for(world, [sender], world.peers))


def slow_first_neighbour(seed: int) -> Cost:
    """A partition between fast peers heals, after one of them has reached a peer at 256 kbit/s on the other side."""
    world = formed_world(seed, [50, 0.256, 50, 50, 50])
    first, slow, *fast, miner = world.peers
    world.partition([miner], world.peers[:-1])
    world.run(20)
    broadcast_from([miner], 5, "x" * 200_000)
    broadcast_from([first], 1, "x" * 200_000)
    world.run(20)
    meter = _Meter(world)
    world.heal([miner], [slow])
    world.run_until(lambda: slow.peer in miner.core.overlay.active, TIMEOUT)
    world.heal()
    world.run_until(lambda: len(miner.core.overlay.active) > 1, TIMEOUT)
    return meter.cost(wait_for(world, [miner, first], [first, *fast, miner]))


def links_open_during_upload(seed: int) -> Cost:
    """A peer at 1 Mbit/s returns with a backlog. Its first neighbour is reachable two seconds before the others."""
    world = formed_world(seed, [100] * 7 + [1])
    first, *others, sender = world.peers
    world.partition([sender], [first, *others])
    world.run(20)
    broadcast_from([sender], 12, "x" * 200_000)
    meter = _Meter(world)
    world.heal([sender], [first])
    world.run_until(lambda: any(flow.owed for flow in sender.core.sender.flows.values()), TIMEOUT)
    world.run(2)
    world.heal()
    return meter.cost(wait_for(world, [sender], world.peers))


def block_during_catch_up(seed: int) -> Cost:
    """A miner at 2 Mbit/s broadcasts a block while it is the only peer that a returning one can reach."""
    world = formed_world(seed, [2, 20, 20, 20, 20])
    miner, *others, behind = world.peers
    world.unplug(behind)
    broadcast_from([miner], 10, "x" * 200_000)
    wait_for(world, [miner], others)
    meter = _Meter(world)
    world.partition([behind], others)
    world.plug(behind)
    world.run_until(lambda: behind.core.positions.of(miner.stream) > 6, TIMEOUT)
    broadcast_from([miner], 1, "x" * 200_000)
    return meter.cost(wait_for(world, [miner], others))


def backlog_from_slow_holder(seed: int, count: int, size: int) -> Cost:
    """A fast peer returns, and reaches a holder at 256 kbit/s shortly before the fast ones."""
    world = formed_world(seed, [50, 0.256, 50, 50, 50])
    miner, slow, *_, behind = world.peers
    world.partition([behind], world.peers[:-1])
    broadcast_from([miner], count, "x" * size)
    wait_for(world, [miner], world.peers[:-1])
    meter = _Meter(world)
    world.heal([behind], [slow])
    world.run_until(lambda: behind.core.catchup.has_asked(miner.stream), TIMEOUT)
    world.heal()
    return meter.cost(wait_for(world, [miner], [behind]))


def far_backlog(seed: int, count: int = 200) -> Cost:
    """A peer lacks `count` messages of 30 kB. Its four neighbours have 100 Mbit/s, and are 150 ms away."""
    world = formed_world(seed, [100] * 5, delay=0.15)
    miner, *_, behind = world.peers
    world.partition([behind], world.peers[:-1])
    world.run(20)
    broadcast_from([miner], count, "x" * 30_000)
    wait_for(world, [miner], world.peers[:-1])
    meter = _Meter(world)
    world.heal()
    world.run_until(lambda: behind.core.catchup.has_asked(miner.stream), TIMEOUT)
    return meter.cost(wait_for(world, [miner], [behind]))


def series(
    seed: int,
    rates: Sequence[float],
    size: int | range,
    count: int,
    every: float,
    delay: float = DELAY,
    is_fair: bool = False,
    downlink: float = 0,
) -> Cost:
    """The last peer broadcasts at regular intervals. The time is the mean until the last peer has a message.

    Args:
        size: The bytes of each message, or the range from which they are drawn.
        downlink: The least Mbit/s of every downlink.
    """
    world = formed_world(seed, rates, delay)
    for peer, rate in zip(world.peers, rates, strict=True):
        world.shape(peer, rate * MBIT, max(rate, downlink) * MBIT, is_fair)
    meter = _Meter(world)
    *viewers, sender = world.peers
    began = world.now
    first = sender.core.positions.of(sender.stream)
    rng = random.Random(seed)
    for number in range(count):
        text = "x" * (size if isinstance(size, int) else rng.choice(size))
        world.callLater(number * every, broadcast_from, [sender], 1, text)
    delays = []
    for number in range(count):
        while min(peer.core.positions.of(sender.stream) for peer in viewers) <= first + number:
            assert world.now < began + TIMEOUT, "A message did not arrive."
            world.run(0.01)
        delays.append(world.now - began - number * every)
    return meter.cost(mean(delays))


def drawn(seed: int, conditions: int) -> Cost:
    """The case that `tests.sim.conditions` draws from the seed `conditions`."""
    run = BroadcastRun(BroadcastCase.draw(conditions), seed, CHECKOUT)
    return _Meter(run.world).cost(run.play())


def one_burst(
    seed: int, rates: Sequence[float], count: int, size: int, pause: float = 0.001, delay: float = DELAY
) -> Cost:
    """The first peer broadcasts a series of messages. Peers that are slower than that one are not awaited."""
    world = formed_world(seed, rates, delay)
    meter, sender = _Meter(world), world.peers[0]
    for _ in range(count):
        broadcast_from([sender], 1, "x" * size)
        world.run(pause)
    awaited = [peer for peer, rate in zip(world.peers, rates, strict=True) if rate >= rates[0]]
    return meter.cost(wait_for(world, [sender], awaited))


def shared_burst(seed: int, rates: Sequence[float], size: int) -> Cost:
    """All peers send at 150 % of 1 Mbit/s for 15 seconds, and then at 40 %. The time is that to clear the backlog."""
    world, rng = formed_world(seed, rates), random.Random(seed)
    meter, began, full_load = _Meter(world), world.now, MBIT / (1.06 * size + 450) / (len(rates) - 1)
    for peer in world.peers:
        at = rng.random() / full_load
        while at < TIMEOUT:
            world.callLater(at, broadcast_from, [peer], 1, "x" * size)
            at += 1 / full_load / (1.5 if at < 15 else 0.4)
    world.run(15)
    # The backlog has cleared once the messages of one moment arrive about as quickly as on idle lines.
    while wait_for(world, world.peers, world.peers) > 1 + 4 * size / MBIT and world.now < began + TIMEOUT:
        pass
    return meter.cost(world.now - began - 15)
