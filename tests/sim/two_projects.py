"""Two open networks of one name, whose members move between a few shared addresses, as on a developer's machine."""

import random

import attrs

from twisted_p2p.core.directory.reachability_format import Traits
from twisted_p2p.core.invitation import NETWORK
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

HOST = "10.0.0.1"
SETTLING_SECONDS = 120


@attrs.define
class Project:
    """One network. `place` is that of its genesis, whose address its members were given."""

    world: World
    place: str
    address: tuple[str, int]
    peers: list[SimPeer] = attrs.field(factory=list)
    """All peers that it has ever had."""

    def start_genesis(self, place: str | None = None, is_open: bool = False) -> SimPeer:
        peer = self._add(self.address, Traits("g", self.place if place is None else place), [], is_open)
        peer.join([], genesis=True)
        return peer

    def start_member(self, port: int) -> SimPeer:
        peer = self._add((HOST, port), Traits("m", f"{len(self.world.peers):04x}"), [self.address])
        peer.join([self.address])
        return peer

    def _add(self, address: tuple[str, int], traits: Traits, given: list, is_open: bool = False) -> SimPeer:
        peer = self.world.add(address=address)
        peer.set_traits(traits, given, is_open)
        peer.start()
        self.peers.append(peer)
        return peer

    @property
    def running(self) -> list[SimPeer]:
        return [peer for peer in self.peers if peer.running]

    @property
    def is_whole(self) -> bool:
        """Whether all running peers list each other as alive."""
        return all(one.core.membership.is_alive(other.peer) for one in self.running for other in self.running)

    def knows(self, other: Project) -> bool:
        """Return whether a peer, running or not, has one of the other project in its directory."""
        return any(theirs.peer in ours.core.membership.entries for ours in self.peers for theirs in other.peers)


def two_projects(seed: int = 0) -> tuple[World, Project, Project]:
    """Return two projects that have no peers yet."""
    world = World(seed, network=NETWORK)
    return world, Project(world, "aaaa", (HOST, 5050)), Project(world, "bbbb", (HOST, 6050))


def play(seed: int, steps: int = 12) -> str:
    """Stop, start and reinstall peers at random. Return how the networks have merged or split, or ""."""
    world, *projects = two_projects(seed)
    rng, ports = random.Random(seed), range(5051, 5057)
    for project in projects:
        project.start_genesis()
    for number, port in enumerate(ports[:4]):
        projects[number % 2].start_member(port)
    world.run(10)
    for _ in range(steps):
        project, free = rng.choice(projects), [port for port in ports if (HOST, port) not in world.listening]
        peer = rng.choice(project.running)
        if free and rng.random() < 0.5:
            project.start_member(rng.choice(free))
        else:
            rng.choice([peer.kill, peer.leave])()
            world.run_until(lambda peer=peer: not peer.running, 30)
            if peer.address == project.address:
                world.run(rng.choice([0, 20, 100]))
                rng.choice([peer.restart, project.start_genesis])()
        world.run(rng.choice([5, 30]))
    if not world.run_until(lambda: all(each.is_whole for each in projects), SETTLING_SECONDS):
        return f"A network has split, with seed {seed}."
    world.run(SETTLING_SECONDS)
    one, other = projects
    return f"The networks have merged, with seed {seed}." if one.knows(other) or other.knows(one) else ""
