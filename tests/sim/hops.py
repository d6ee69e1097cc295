"""Counts the hops, delays and duplicates of broadcasts in the simulator."""

from collections.abc import Sequence
from functools import partial

from twisted_p2p.core.actions import Deliver
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

HOP = 0.01
"""The latency of every link during a count, in seconds."""


def count_hops(world: World, sender: SimPeer) -> dict[SimPeer, int]:
    """Broadcast one message, and return its delay at each other running peer, in hops. A wait counts as many hops."""
    latency, world.latency = world.latency, (HOP, HOP)
    waiting = {peer: len(peer.received) for peer in world.running if peer is not sender}
    broadcast_from([sender])
    world.run(HOP / 2)
    hops: dict[SimPeer, int] = {}
    for hop in range(1, 3_000):
        world.run(HOP)
        hops.update({peer: hop for peer, before in waiting.items() if peer not in hops and peer.received[before:]})
        if len(hops) == len(waiting):
            world.latency = latency
            return hops
    raise AssertionError(f"The broadcast of {sender} did not reach all peers.")


def hops_to_last(world: World, senders: Sequence[SimPeer]) -> list[int]:
    """Let the senders take turns, and return the hops to the last peer for each."""
    return [max(count_hops(world, sender).values()) for sender in senders]


def form_tree(world: World, first: SimPeer) -> None:
    """Wait for the links of a new network, and let a broadcast from `first` shape the tree."""
    world.run(5)
    broadcast_from([first])
    world.run(2)


def duplicates_per_delivery(world: World, sender: SimPeer, bundles: int, pause: float) -> float:
    """Broadcast bundles `pause` seconds apart, and return how many duplicates arrive for each delivery."""
    before = sum(peer.core.turn.counts["duplicate"] for peer in world.running)
    for _ in range(bundles):
        broadcast_from([sender])
        if pause:
            world.run(pause)
    world.run(3)
    duplicates = sum(peer.core.turn.counts["duplicate"] for peer in world.running) - before
    return duplicates / bundles / (len(world.running) - 1)


class Delays:
    """Broadcasts messages, and records when they reach the `receivers` (default: all running peers)."""

    def __init__(self, world: World, receivers: Sequence[SimPeer] | None = None) -> None:
        self.world, self.receivers = world, receivers or world.running
        self.sent: dict[tuple[str, int, int], tuple[SimPeer, float]] = {}
        self.arrived: dict[tuple[SimPeer, str, int, int], float] = {}
        for peer in self.receivers:
            peer.listeners.append(partial(self._record, peer))

    def _record(self, peer: SimPeer, event: object) -> None:
        for bundle in event.bundles if isinstance(event, Deliver) else ():
            self.arrived[peer, bundle.origin, bundle.epoch, bundle.seq] = self.world.now

    def say(self, sender: SimPeer, size: int = 10) -> None:
        """Broadcast one message of `size` characters."""
        self.sent[(*sender.stream, sender.core.positions.of(sender.stream))] = sender, self.world.now
        broadcast_from([sender], text="x" * size)

    def talk(self, senders: Sequence[SimPeer], seconds: float, rate: float = 2) -> None:
        """Let each sender broadcast `rate` messages per second, evenly interleaved."""
        for sender in [*senders] * round(seconds * rate):
            self.say(sender)
            self.world.run(1 / rate / len(senders))

    def to_last(self) -> list[float]:
        """Return each message's delay at the last receiver. It is infinite if the message has not reached them all."""
        return [
            max(self.arrived.get((peer, *key), float("inf")) for peer in self.receivers if peer is not sender) - at
            for key, (sender, at) in self.sent.items()
        ]
