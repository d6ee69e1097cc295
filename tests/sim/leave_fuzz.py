"""Let several peers without a data directory broadcast and leave at about the same time, on slow and shared lines.

The leavers sit on one to three hosts, each with one line. Some plans have peers behind NAT, a released peer
among those that stay, a newcomer, or a line that fails. In others, all peers leave, or those that
stay restart at that moment.

The remaining peers must get every message that no warning counts. Without a fault there may be no warning. If all peers
leave, they must stop within nine seconds, unless no peer gives up its wait: then the lines were merely slow. A
neighbour crashes only before the broadcasts, because it could otherwise take the only copy with it.
"""

import gc
import random
import sys
from collections import Counter
from functools import partial

from tests.released import PREVIOUS
from tests.released.peers import old_core_class
from tests.sim.seed_runner import run_seeds
from twisted_p2p.core.config import LAN
from twisted_p2p.core.leaving.handoff import SLOWEST_UPLINK
from twisted_p2p.sim.core_checks import positions_equal
from twisted_p2p.sim.delivery_checks import _missing, agreement, validity
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.fuzz import FuzzResult, draw_compression, draw_reply_share
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.message_index import sent_streams
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import GARBAGE_THRESHOLD, World

UPLINKS = (16_000, 16_000, 32_000, 125_000, 1_250_000)
BURSTS = ((0, 0), (1, 10), (3, 10), (2, 100_000), (15, 10_000), (40, 2_000))
"""The number and the size of a leaver's last messages."""
RESTART = "the others restart"
FAULTS = ("line fails", "neighbour freezes", "neighbour crashes", RESTART)
LEAVE_LIMIT = 900.0


def on_one_line(world: World, peers: list[SimPeer], rate: float) -> None:
    """Put peers on one host. Their traffic to each other does not cross its line."""
    for peer in peers:
        world.lines[peer] = world.lines[peers[0]]
    world.shape(peers[0], rate, 4 * rate)


def leave_together(world: World, leavers: list[SimPeer], spread: float = 0.0) -> float:
    """Let peers leave within `spread` seconds, and return the seconds until the last one has finished."""
    began = world.now
    for peer in leavers:
        world.callLater(world.rng.uniform(0, spread), peer.leave, is_volatile=True)
    world.run_until(lambda: all(peer.finished for peer in leavers), LEAVE_LIMIT)
    return world.now - began


def reported(leavers: list[SimPeer]) -> int:
    return sum(peer.core.leaving.discarded for peer in leavers)


def departed_validity(world: World, leavers: list[SimPeer]) -> list[str]:
    """Check that the members have all messages of the peers that have left, apart from as many as were reported."""
    sent = sent_streams(leavers)
    held = {(bundle.origin, bundle.epoch, bundle.seq) for peer in world.honest for bundle in peer.received}
    since = min(peer.member_since for peer in world.honest)
    lost = sum(
        at > since and (*stream, of.origin.places[message][1].start) not in held
        for stream, of in sent.items()
        for at, message in of.sent
    )
    if not reported(leavers):
        return _missing("silent loss", world.honest, sent, set())
    return [f"silent loss: {lost} messages are lost, and {reported(leavers)} reported"] * (lost > reported(leavers))


def unreported_losses(world: World, leavers: list[SimPeer]) -> list[str]:
    """Check that each leaver has reported its messages that reached no other peer, even if the whole network stops."""
    found = []
    for stream, of in sent_streams(leavers).items():
        others = [peer for peer in world.peers if peer is not of.origin]
        held = {bundle.seq for peer in others for bundle in peer.received if (bundle.origin, bundle.epoch) == stream}
        lost = sum(of.origin.places[message][1].start not in held for _, message in of.sent)
        if lost > reported([of.origin]):
            found.append(f"silent loss: no peer has {lost} messages of {of.origin}, {reported([of.origin])} reported")
    return found


def restart(world: World, peer: SimPeer, downtime: float) -> None:
    """Stop a peer gracefully, and start it again with its data directory."""
    peer.leave().addCallback(lambda _: world.callLater(downtime, peer.restart))


class _Peer(SimPeer):
    def _make_core(self):
        is_old = self.name == "peer0" and self.world.seed % 4 == 3
        return super()._make_core(old_core_class(PREVIOUS)) if is_old else super()._make_core()


class _World(World):
    peer_class = _Peer


def generate_plan(seed: int) -> FaultPlan:
    rng = random.Random(f"leave {seed}")
    steps = ["all leave"] if seed % 4 == 2 else rng.sample(["newcomer", "talker", *FAULTS], rng.choice((0, 0, 1, 2)))
    latency, at_home = rng.choice(((0.0005, 0.005), (0.02, 0.025))), rng.choice((0.0, 0.0, 0.5))
    timed = tuple(FaultStep(round(rng.uniform(0, 3), 2), what, rng.getrandbits(32)) for what in steps)
    peers = rng.choice((3, 3, 3, 4, 6, 12, 20))
    if not steps and rng.random() < 0.6:
        peers = rng.choice((2, 2, peers))
        timed = (FaultStep(round(rng.uniform(0, 3), 2), RESTART, rng.getrandbits(32)),)
    return FaultPlan(seed, peers, LAN, latency, 0.0, 0.0, timed, at_home)


def _inject(world: World, step: FaultStep, leavers: list[SimPeer], others: list[SimPeer]) -> None:
    """Inject a fault. The first peer stays, and keeps running unless all that stay restart."""
    rng = random.Random(step.chance)
    victim = rng.choice(others[1:] or [None])
    if step.what == "newcomer" and world.running:
        world.newcomer(rng.choice(world.running), others[0])
    elif step.what == "talker":
        for number in range(100):
            world.callLater(number / 10, broadcast_from, others[:1])
    elif step.what == "line fails":
        inside = [peer for peer in leavers if world.lines[peer] is world.lines[leavers[0]]]
        outside = [peer for peer in world.peers if peer not in inside]
        world.partition(inside, outside)
        world.callLater(rng.choice((2, 60)), world.heal)
    elif step.what == RESTART:
        for peer in others:
            restart(world, peer, rng.choice((0.5, 2, 4, 20)))
    elif step.what == "neighbour freezes" and victim is not None:
        victim.freeze()
        world.callLater(30, victim.thaw)
    elif step.what == "neighbour crashes" and victim is not None:
        victim.kill()


def play(plan: FaultPlan) -> FuzzResult:
    rng, names = random.Random(f"leavers {plan.seed}"), [step.what for step in plan.steps]
    world = _World(plan.seed, latency=plan.latency, at_home=plan.at_home)
    world.compresses, world.reply_share = draw_compression(plan.seed), draw_reply_share(plan.seed)
    peers = build(world, plan.peers)
    world.run(rng.uniform(0, 10))
    count = min(plan.peers - 1, rng.choice((1, 2, 2, 3, plan.peers, plan.peers)))
    leavers = peers if "all leave" in names else rng.sample(peers[1:], count)
    others, hosts = [peer for peer in peers if peer not in leavers], rng.choice((1, 1, 1, 2, 3))
    for host in range(min(hosts, len(leavers))):
        on_host = leavers[host::hosts]
        on_one_line(world, on_host, max(rng.choice(UPLINKS), SLOWEST_UPLINK * len(on_host)))
    world.run(1)
    for step in plan.steps:
        # A peer that crashes after it has confirmed a message may take the only copy with it.
        at = 0.0 if step.what == "neighbour crashes" else step.at
        world.callLater(at, partial(_inject, world, step, leavers, others))
    world.run(rng.choice((0.001, 1.5)))
    for index, peer in enumerate(leavers):
        number, size = rng.choice(BURSTS[:3] if "all leave" in names or index > 2 else BURSTS[1:])
        broadcast_from([peer], number, "x" * size)
    world.run(rng.choice((0, 0.3, 0.3, 1, 6)))
    took = leave_together(world, leavers, rng.choice((0, 0.05, 3, 10)) * ("all leave" not in names))
    found = [f"{peer} has not left" for peer in leavers if not peer.finished]
    if others:
        world.run(61 * any(name in FAULTS for name in names))
        unsettled = settles(world, 300, step=2, checks=(validity, agreement, positions_equal))
        found += unsettled or departed_validity(world, leavers)
    elif took >= LAN.leave_timeout + LAN.ping_timeout and any(peer.core.leaving.handoff.failure for peer in leavers):
        # That is the first timeout that would end a circular wait. Without a timeout, the lines were just slow.
        found.append(f"circular wait: leaving took {took:.1f} s")
    found += unreported_losses(world, leavers)
    if reported(leavers) and not any(name in FAULTS for name in names):
        found.append(f"warning without a fault: {reported(leavers)} messages")
    happened = Counter([*names, *["messages reported"] * bool(reported(leavers)), *["long wait"] * (took > 15)])
    return FuzzResult(plan, found, happened, world.events)


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    sys.exit(run_seeds("tests.sim.leave_fuzz", __doc__, generate_plan, play))
