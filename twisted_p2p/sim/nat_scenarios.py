"""Scenarios with peers behind NAT and their relays.

Any other scenario can also run with such peers: `python -m twisted_p2p.sim run third-dies --at-home 0.6`.
"""

from collections.abc import Sequence

from twisted_p2p.core.actions import Kind
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import JOIN_LIMIT, InvariantViolated, broadcast_from
from twisted_p2p.sim.scenarios import scenario
from twisted_p2p.sim.world import World

CONNECT_LIMIT = 15
"""Virtual seconds within which every peer has a link, counted from the first join or from a relay's restart."""
MAX_SENDERS = 10
MINUTE = 60


def build(world: World, peers: int, public: int = 1) -> tuple[list[SimPeer], list[SimPeer]]:
    """Build a network of `public` public peers, with each remaining peer behind its own NAT."""
    relays = [world.genesis(address=("30.0.0.1", 5050))]
    relays += [world.newcomer(address=(f"30.{number}.0.1", 5050)) for number in range(1, public)]
    nat_peers = [world.newcomer(home=f"20.{number >> 8}.{number & 255}.1") for number in range(peers - public)]
    world.run(CONNECT_LIMIT)
    return relays, nat_peers


def broadcast_and_check(world: World, seconds: int, *away: SimPeer, besides: Sequence[SimPeer] = ()) -> None:
    """Broadcast from some peers every second. Check that all peers have links and none is falsely declared failed.

    Args:
        away: Peers that are down or partitioned. They may have no link, and may be declared failed.
        besides: Other peers that may have no link.
    """
    seen = {peer: len(peer.changes) for peer in world.peers}
    for _ in range(seconds):
        there = [peer for peer in world.running if peer not in away]
        broadcast_from(world.rng.sample(there, min(MAX_SENDERS, len(there))))
        world.run(1)
        alone = [peer for peer in there if not peer.core.overlay.active and peer not in besides]
        if alone:
            raise InvariantViolated(f"{len(alone)} of {len(there)} have no link, {alone[0]} among them")
    living = {peer.peer for peer in world.running if peer not in away}
    for peer, first in seen.items():
        accused = [change.peer for change in peer.changes[first:] if change.kind is Kind.FAILED]
        if living.intersection(accused):
            raise InvariantViolated(
                f"{peer} falsely reported {len(living.intersection(accused))} running peers as failed"
            )


def knows_all(peer: SimPeer, others: Sequence[SimPeer]) -> bool:
    """Return whether `peer` considers all `others` alive."""
    return all(other is peer or peer.core.membership.is_alive(other.peer) for other in others)


def closed_links(world: World) -> int:
    """Return how many neighbour links have closed so far."""
    return sum(change.kind is Kind.LINK_DOWN for peer in world.peers for change in peer.changes) // 2


@scenario
def friends_at_home(world: World, peers: int) -> float:
    """All peers but one are behind NAT and broadcast for two minutes; few links close and none is declared failed."""
    build(world, peers)
    broadcast_and_check(world, 120)
    if closed_links(world) >= peers:
        raise InvariantViolated(f"{closed_links(world)} links have ended")
    return 10


@scenario
def few_at_home(world: World, peers: int) -> float:
    """A quarter of the peers are behind NAT, and one of them crashes; only that peer is declared failed."""
    _, nat_peers = build(world, peers, public=peers - peers // 4)
    broadcast_and_check(world, 30)
    nat_peers[0].kill()
    broadcast_and_check(world, 30, nat_peers[0])
    return 10


@scenario
def only_door_comes_back(world: World, peers: int) -> float:
    """The only public peer is down for a minute; soon after its restart, all surviving peers have reconnected."""
    [relay], nat_peers = build(world, peers)
    broadcast_and_check(world, 5)
    relay.kill()
    world.run(30)
    nat_peers[-1].kill()
    world.run(30)
    relay.restart()
    world.run(CONNECT_LIMIT)
    broadcast_and_check(world, 30, nat_peers[-1])
    return 30


@scenario
def only_door_dies(world: World, peers: int) -> float:
    """The only public peer fails permanently; the NATed peers keep broadcasting, and none is declared failed."""
    [relay], _ = build(world, peers)
    broadcast_and_check(world, 5)
    relay.kill()
    broadcast_and_check(world, 60, relay)
    return 10


@scenario
def home_comes_back(world: World, peers: int) -> float:
    """The only public peer fails while a NATed peer is down; that peer restarts, finds the others and catches up."""
    [relay], nat_peers = build(world, peers)
    nat_peers[0].kill()
    world.run(10)
    relay.kill()
    broadcast_and_check(world, 30, relay, nat_peers[0])
    nat_peers[0].restart()
    if not world.run_until(lambda: nat_peers[0].core.overlay.active, MINUTE):
        raise InvariantViolated(f"{nat_peers[0]} has not found any peer")
    world.run(CONNECT_LIMIT)
    broadcast_and_check(world, 30, relay)
    return 30


@scenario
def homes_meet_again(world: World, peers: int) -> float:
    """With no public peer, the NATed peers are partitioned for two minutes; the two halves then merge again."""
    [relay], nat_peers = build(world, peers)
    relay.kill()
    half = len(nat_peers) // 2
    world.partition(nat_peers[:half], nat_peers[half:])
    world.run(2 * MINUTE)
    world.heal()
    if not world.run_until(lambda: all(knows_all(peer, nat_peers) for peer in nat_peers), 2 * MINUTE):
        raise InvariantViolated("the two halves have not merged")
    world.run(CONNECT_LIMIT)
    broadcast_and_check(world, 30, relay)
    return 30


@scenario
def one_of_two_doors_dies(world: World, peers: int) -> float:
    """The genesis, one of two public peers, crashes; no NATed peer is ever left without a link."""
    relays, _ = build(world, peers, public=2)
    broadcast_and_check(world, 10)
    relays[0].kill()
    broadcast_and_check(world, 60, relays[0])
    return 10


@scenario
def one_home_cut_off(world: World, peers: int) -> float:
    """Three peers behind one NAT lose their uplink for a minute; they keep broadcasting, and then catch up."""
    relays, nat_peers = build(world, peers)
    lan_peers = [world.newcomer(home="20.99.0.1") for _ in range(3)]
    world.run(CONNECT_LIMIT)
    world.partition(lan_peers, [*relays, *nat_peers])
    for _ in range(60):
        broadcast_from([*lan_peers, *relays])
        world.run(1)
    received = [sum(bundle.origin == lan_peers[1].peer for bundle in peer.received) for peer in lan_peers]
    if min(received[0], received[2]) < 50:
        raise InvariantViolated(f"the peers behind one NAT received {received} of 60 messages")
    world.heal()
    world.run(CONNECT_LIMIT)
    broadcast_and_check(world, 30)
    return 30


@scenario
def port_is_opened(world: World, peers: int) -> float:
    """A NAT starts forwarding a peer's port; within a minute that peer is reachable and acts as a relay."""
    _, nat_peers = build(world, peers)
    broadcast_and_check(world, 5)
    forwarded = nat_peers[0]
    router = world.routers.public_ips[forwarded]
    world.routers.opened[router, forwarded.address[1]] = forwarded

    def is_found() -> bool:
        return any(change.kind is Kind.REACHABLE for change in forwarded.changes)

    if not world.run_until(is_found, 60):
        raise InvariantViolated(f"{forwarded} was not detected as reachable")
    newcomers = [world.newcomer(home=f"20.98.{number}.1") for number in range(3)]
    world.run(CONNECT_LIMIT)
    if not all(forwarded.peer in peer.core.overlay.active for peer in newcomers):
        raise InvariantViolated(f"{forwarded} does not act as a relay")
    broadcast_and_check(world, 30)
    return JOIN_LIMIT
