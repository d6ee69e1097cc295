"""Run the fuzzer's plans on hosts with slow and unequal lines, with slow spells and bursts of large messages.

The hosts have lines of 256 kbit/s to 10 Mbit/s, with slow spells at 64 kbit/s. Some plans have peers of an earlier
release. A third of the hosts have fair queueing. In every fifth plan, a peer offers bundles and then declines or
ignores the requests. Besides the usual contract, every line must drain, and without older peers a last burst may take
at most 2.5 copies per delivery.

The phases with validators and member lists are left out. Older peers take part if the seed is odd. `P2P_FUZZ_PEERS`
sets the initial number of peers (default: 8).
"""

import gc
import random
import sys
from contextlib import suppress
from typing import Any

import attrs

from tests.sim.release_fuzz import MixedPeer, generate_plan
from tests.sim.seed_runner import run_seeds
from twisted_p2p.core import wire
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.fault_plan import FaultPlan
from twisted_p2p.sim.hostile import make_hostile
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import GARBAGE_THRESHOLD, START_TIME, World

UPLINKS = (32_000, 125_000, 125_000, 1_250_000)
SLOW_SPELL = 8_000
"""In bytes per second: 256 kbit/s to 10 Mbit/s, and 64 kbit/s."""
SPELLS_END = START_TIME + 2 * fuzz.PLAN_DURATION
"""About when the final checks begin. Their deadlines assume that the faults are over."""
MIN_LATENCY = 0.002
"""With this added to the plan's latency, most networks do not count as local, so that long bundles are pulled."""
LAST_BURST, MAX_COPIES = 10, 2.5
"""The messages of 20 kB in the last burst, and the mean copies per delivery. Flooding takes one for each neighbour."""


def offer_falsely(peer: SimPeer) -> None:
    """Make a peer offer the next bundle of every stream, and then decline or ignore the requests."""
    if not peer.running or peer.mask is not None:
        return
    hostile = make_hostile(peer, "black-hole")

    def into(link: int, lines: list[bytes]) -> list[bytes]:
        requests = [line for line in lines if line.startswith(b'{"title":"#PULL"')]
        for line in requests if hostile.rng.random() < 0.7 else ():
            with suppress(wire.BadFrame):  # Another attacker may have sent it.
                for origin, epoch, asked in wire.decode(line).streams:
                    hostile.send(link, wire.Floor(origin, epoch, asked, asked, asked, declined=True))
        return [line for line in lines if line not in requests]

    def offer() -> None:
        positions = [(*stream, peer.core.positions.of(stream) + 1) for stream in hostile.streams()]
        hostile.send_all(wire.Frontier(positions, pulled=True))

    hostile.on_into = into
    hostile.every(0.5, offer)


class LimitedWorld(World):
    """A world in which each host has a limited line, and may get a slow spell or send a burst."""

    @property
    def compresses(self):
        """Most plans need their padding to fill the lines."""
        return self.seed % 7 < 2

    def add(self, *args: Any, **options: Any) -> SimPeer:
        peer = super().add(*args, **options)
        rng = random.Random(f"line {self.seed} {peer.name}")
        up = rng.choice(UPLINKS)
        down = up * rng.choice((1, 4))
        is_fair = random.Random(f"queue {self.seed} {peer.name}").random() < 1 / 3
        self.shape(peer, up, down, is_fair)
        if rng.random() < 0.25:
            begin = rng.uniform(2, fuzz.PLAN_DURATION)
            end = min(begin + rng.choice((5, 20)), SPELLS_END - self.now)
            if begin < end:
                self.callLater(begin, self.shape, peer, SLOW_SPELL, SLOW_SPELL, is_fair)
                self.callLater(end, self.shape, peer, up, down, is_fair)
        if rng.random() < 0.5 and len(self.peers) <= fuzz.PEERS:
            count, size = rng.choice(((1, 150_000), (3, 60_000), (8, 20_000), (30, 4_000)))
            self.callLater(rng.uniform(2, fuzz.PLAN_DURATION), broadcast_from, [peer], count, "x" * size)
        if rng.random() < 0.2 and len(self.peers) <= fuzz.PEERS:
            begin = rng.uniform(2, fuzz.PLAN_DURATION)
            for number in range(6):  # A stream, for which requests stand.
                self.callLater(begin + 0.6 * number, broadcast_from, [peer], 1, "x" * 35_000)
        if self.seed % 5 == 0 and len(self.peers) == 3:
            self.callLater(rng.uniform(2, fuzz.PLAN_DURATION / 2), offer_falsely, peer)
        return peer


class MixedLimitedWorld(LimitedWorld):
    """Limited lines, and some peers of an earlier release."""

    peer_class = MixedPeer


def copies_bounded(world: World) -> list[str]:
    """Check that a burst takes few copies once the tree has formed. Each fault may cause a flood while it re-forms."""

    def duplicates() -> int:
        return sum(peer.core.turn.counts["duplicate"] for peer in world.honest)

    sender = world.rng.choice(world.honest)
    for _ in range(3):
        broadcast_from([sender], 1, "x" * 20_000)  # Routed bundles would not prune the shared tree.
        world.run(5)
    before = duplicates()
    for number in range(LAST_BURST):
        world.callLater(number / 100, broadcast_from, [sender], 1, "x" * 20_000)
    world.run(1)
    found = fuzz._wait_until_settled(world)
    copies = 1 + (duplicates() - before) / (LAST_BURST * max(1, len(world.honest) - 1))
    return [*found, f"copies: {copies:.1f} per delivery"] if copies > MAX_COPIES else found


def play(plan: FaultPlan) -> fuzz.FuzzResult:
    """Run a plan on limited lines. Without older peers, which cause copies, a last burst follows."""
    plan = attrs.evolve(plan, latency=(plan.latency[0] + MIN_LATENCY, plan.latency[1] + MIN_LATENCY))
    if plan.seed % 2:
        return fuzz.play(plan, MixedLimitedWorld)
    worlds = []

    def make_world(*args: Any, **options: Any) -> World:
        worlds.append(LimitedWorld(*args, **options))
        return worlds[0]

    result = fuzz.play(plan, make_world)
    return result if result.violations else attrs.evolve(result, violations=copies_bounded(worlds[0]))


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    sys.exit(run_seeds("tests.sim.lines_fuzz", __doc__, generate_plan, play))
