"""Measures what joins cost a network that has grown since its messages were sent, for the checkout and for a release.

The hub and a sender of 20 messages come first, and 14 peers follow without history. The new peers then all join at
once through the youngest of those. The elders are the three oldest members.
"""

import argparse
from statistics import median
from typing import Any

import attrs

from tests.sim.conditions.versions import CHECKOUT, VersionedWorld, module_of
from twisted_p2p.core.actions import Kind
from twisted_p2p.sim.scenario_helpers import broadcast_from

MESSAGES, MEMBERS, SECONDS = 20, 16, 40.0


@attrs.frozen
class Load:
    """The figures of `SECONDS` after the joins begin. Those of the elders are for the busiest of them.

    Attributes:
        complete: The new peers that have all messages.
        ready: The median and the most seconds until a new peer is ready.
        caught_up: The seconds until the last of the complete peers has all messages.
        links: The most connections at one time.
        displaced: The neighbours that were displaced.
        sent: The bytes sent.
        total: The frames and bytes that all peers have sent.
    """

    complete: int
    gaps: int
    ready: tuple[float, float]
    caught_up: float
    links: int
    displaced: int
    sent: int
    total: tuple[int, int]

    def __str__(self) -> str:
        return (
            f"{self.complete} complete after {self.caught_up:.1f} s, {self.gaps} gaps, "
            f"ready after {self.ready[0]:.1f} s (at most {self.ready[1]:.1f} s); "
            f"elder: {self.links} links, {self.displaced} displaced, {self.sent:,} bytes; "
            f"all: {self.total[0]:,} frames, {self.total[1]:,} bytes"
        )


def grow(world: VersionedWorld, version: str) -> list[Any]:
    """Build the network, and return its members, oldest first."""
    members = [world.start_core(version), world.start_core(version)]
    world.run(2)
    broadcast_from(members[1:], MESSAGES)
    while len(members) < MEMBERS:
        world.run(0.5)
        members.append(world.start_core(version))
    world.run(10)
    return members


def measure(version: str, joiners: int, has_history: bool, seed: int = 0, sender_leaves: bool = False) -> Load:
    """Let `joiners` peers join at once, with a round-trip time of about 40 ms."""
    world = VersionedWorld(seed, latency=(0.015, 0.025))
    members = grow(world, version)
    if sender_leaves:
        members.pop(1).leave()
        world.run(5)
    for member in world.peers:
        member.traffic, member.changes = type(member.traffic)(), []
    began, elders, new = world.now, members[:3], [world.add(**world._register(version)) for _ in range(joiners)]
    for peer in new:
        if has_history:
            peer.history = module_of(version, "core.wire").History()
        peer.start()
        peer.join([members[-1].address])
    links, complete = 0, dict[Any, float]()
    while world.now < began + SECONDS:
        world.run(0.02)
        links = max(links, *(len(elder.connections) for elder in elders))
        complete |= {peer: world.now - began for peer in new if peer not in complete and len(peer.received) == MESSAGES}
    ready = [SECONDS if peer.member_since is None else peer.member_since - began for peer in new]
    return Load(
        len(complete),
        sum(len(peer.gaps) for peer in new),
        (median(ready), max(ready)),
        max(complete.values(), default=0.0),
        links,
        max(sum(each.kind is Kind.LINK_DOWN and each.reason == "displaced" for each in e.changes) for e in elders),
        max(elder.traffic.bytes_out for elder in elders),
        (sum(peer.traffic.lines_out for peer in world.peers), sum(peer.traffic.bytes_out for peer in world.peers)),
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.history_load", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the seed (default: 0)")
    parser.add_argument("--peers", type=int, default=100, help="number of peers that join at once (default: 100)")
    parser.add_argument("--sender-leaves", action="store_true", help="leave only the hub with the messages")
    parser.add_argument("versions", nargs="*", default=["1.11.1", CHECKOUT], help="(default: 1.11.1 checkout)")
    options = parser.parse_args()
    for joiners, has_history in (1, False), (1, True), (options.peers, True):
        print(f"{joiners} {'with' if has_history else 'without'} history:")
        for version in options.versions:
            load = measure(version, joiners, has_history, options.seed, options.sender_leaves)
            print(f"  {version}: {load}", flush=True)


if __name__ == "__main__":
    main()
