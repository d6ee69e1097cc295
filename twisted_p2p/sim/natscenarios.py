"""Scenarios with peers behind NAT and their relays.

Any other scenario can also run with such peers: `python -m twisted_p2p.sim run third-dies --at-home 0.6`.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted_p2p.core.actions import Kind
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenarios import scenario
from twisted_p2p.sim.stage import JOIN_LIMIT, Violated, say
from twisted_p2p.sim.world import World

SETTLED = 15
"""Virtual seconds within which every peer has a link, counted from the first join or from a relay's restart."""
SPEAKERS = 10
MINUTE = 60


def build(world: World, peers: int, public: int = 1) -> tuple[list[SimPeer], list[SimPeer]]:
    """Build a network of `public` public peers, with each remaining peer behind its own NAT."""
    doors = [world.genesis(address=("30.0.0.1", 5050))]
    doors += [world.newcomer(address=(f"30.{number}.0.1", 5050)) for number in range(1, public)]
    homes = [world.newcomer(home=f"20.{number >> 8}.{number & 255}.1") for number in range(peers - public)]
    world.run(SETTLED)
    return doors, homes


def talk(world: World, seconds: int, *away: SimPeer, besides: Sequence[SimPeer] = ()) -> None:
    """Broadcast from some peers every second. Check that all peers have links and none is falsely declared failed.

    Args:
        away: Peers that are down or partitioned. They may have no link, and may be declared failed.
        besides: Other peers that may have no link.
    """
    seen = {peer: len(peer.changes) for peer in world.peers}
    for _ in range(seconds):
        there = [peer for peer in world.running if peer not in away]
        say(world.rng.sample(there, min(SPEAKERS, len(there))))
        world.run(1)
        alone = [peer for peer in there if not peer.core.overlay.active and peer not in besides]
        if alone:
            raise Violated(f"{len(alone)} of {len(there)} have no link, {alone[0]} among them")
    living = {peer.peer for peer in world.running if peer not in away}
    for peer, first in seen.items():
        accused = [change.peer for change in peer.changes[first:] if change.kind is Kind.FAILED]
        if living.intersection(accused):
            raise Violated(f"{peer} falsely reported {len(living.intersection(accused))} running peers as failed")


def knows_all(peer: SimPeer, others: Sequence[SimPeer]) -> bool:
    """Return whether `peer` considers all `others` alive."""
    return all(other is peer or peer.core.membership.is_alive(other.peer) for other in others)


def ends(world: World) -> int:
    """Return how many neighbour links have closed so far."""
    return sum(change.kind is Kind.LINK_DOWN for peer in world.peers for change in peer.changes) // 2


@scenario
def friends_at_home(world: World, peers: int) -> float:
    """All peers but one are behind NAT and broadcast for two minutes; few links close and none is declared failed."""
    build(world, peers)
    talk(world, 120)
    if ends(world) >= peers:
        raise Violated(f"{ends(world)} links have ended")
    return 10


@scenario
def few_at_home(world: World, peers: int) -> float:
    """A quarter of the peers are behind NAT, and one of them crashes; only that peer is declared failed."""
    _, homes = build(world, peers, public=peers - peers // 4)
    talk(world, 30)
    homes[0].kill()
    talk(world, 30, homes[0])
    return 10


@scenario
def only_door_comes_back(world: World, peers: int) -> float:
    """The only public peer is down for a minute; soon after its restart, all surviving peers have reconnected."""
    [door], homes = build(world, peers)
    talk(world, 5)
    door.kill()
    world.run(30)
    homes[-1].kill()
    world.run(30)
    door.restart()
    world.run(SETTLED)
    talk(world, 30, homes[-1])
    return 30


@scenario
def only_door_dies(world: World, peers: int) -> float:
    """The only public peer fails permanently; the NATed peers keep broadcasting, and none is declared failed."""
    [door], _ = build(world, peers)
    talk(world, 5)
    door.kill()
    talk(world, 60, door)
    return 10


@scenario
def home_comes_back(world: World, peers: int) -> float:
    """The only public peer fails while a NATed peer is down; that peer restarts, finds the others and catches up."""
    [door], homes = build(world, peers)
    homes[0].kill()
    world.run(10)
    door.kill()
    talk(world, 30, door, homes[0])
    homes[0].restart()
    if not world.run_until(lambda: homes[0].core.overlay.active, MINUTE):
        raise Violated(f"{homes[0]} has not found any peer")
    world.run(SETTLED)
    talk(world, 30, door)
    return 30


@scenario
def homes_meet_again(world: World, peers: int) -> float:
    """With no public peer, the NATed peers are partitioned for two minutes; the two halves then merge again."""
    [door], homes = build(world, peers)
    door.kill()
    half = len(homes) // 2
    world.partition(homes[:half], homes[half:])
    world.run(2 * MINUTE)
    world.heal()
    if not world.run_until(lambda: all(knows_all(peer, homes) for peer in homes), 2 * MINUTE):
        raise Violated("the two halves have not merged")
    world.run(SETTLED)
    talk(world, 30, door)
    return 30


@scenario
def one_of_two_doors_dies(world: World, peers: int) -> float:
    """The genesis, one of two public peers, crashes; no NATed peer is ever left without a link."""
    doors, _ = build(world, peers, public=2)
    talk(world, 10)
    doors[0].kill()
    talk(world, 60, doors[0])
    return 10


@scenario
def one_home_cut_off(world: World, peers: int) -> float:
    """Three peers behind one NAT lose their uplink for a minute; they keep broadcasting, and then catch up."""
    doors, homes = build(world, peers)
    family = [world.newcomer(home="20.99.0.1") for _ in range(3)]
    world.run(SETTLED)
    world.partition(family, [*doors, *homes])
    for _ in range(60):
        say([*family, *doors])
        world.run(1)
    heard = [sum(bundle.origin == family[1].peer for bundle in peer.received) for peer in family]
    if min(heard[0], heard[2]) < 50:
        raise Violated(f"the peers behind one NAT received {heard} of 60 messages")
    world.heal()
    world.run(SETTLED)
    talk(world, 30)
    return 30


@scenario
def port_is_opened(world: World, peers: int) -> float:
    """A NAT starts forwarding a peer's port; within a minute that peer is reachable and acts as a relay."""
    _, homes = build(world, peers)
    talk(world, 5)
    lucky = homes[0]
    router = world.routers.homes[lucky]
    world.routers.opened[router, lucky.address[1]] = lucky

    def is_found() -> bool:
        return any(change.kind is Kind.REACHABLE for change in lucky.changes)

    if not world.run_until(is_found, 60):
        raise Violated(f"{lucky} was not detected as reachable")
    newcomers = [world.newcomer(home=f"20.98.{number}.1") for number in range(3)]
    world.run(SETTLED)
    if not all(lucky.peer in peer.core.overlay.active for peer in newcomers):
        raise Violated(f"{lucky} does not act as a relay")
    talk(world, 30)
    return JOIN_LIMIT
