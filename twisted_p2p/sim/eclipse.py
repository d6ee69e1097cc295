"""Simulates an eclipse attack, in which an attacker with many keys tries to fill every peer's active view.

Each honest peer has its own address range, and honest peers broadcast throughout. During the attack, one honest peer
joins and another crashes and restarts. Every second, the simulation samples each peer's neighbours and checks that the
honest peers are connected without the attacker. At the end it checks their deliveries and directories.
"""

from collections.abc import Sequence

import attrs

from twisted_p2p.core.config import LAN, Config
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.message_index import delivered
from twisted_p2p.sim.peer import Address, SimPeer
from twisted_p2p.sim.scenario_helpers import JOIN_LIMIT, MAX_SENDERS, InvariantViolated, broadcast_from
from twisted_p2p.sim.sybil import SybilAttacker
from twisted_p2p.sim.world import World

JOIN_TIME, CRASH_TIME, RESTART_TIME = 10, 15, 20
"""Seconds into the attack at which a new honest peer joins, an existing one crashes, and that peer restarts."""
CATCH_UP = 30.0
"""Seconds that the honest peers have at the end to receive the last messages, while the attack continues."""


def own_range(number: int) -> Address:
    """Return the address of honest peer `number`, in a /16 that no other peer uses."""
    return f"{20 + number // 200}.{number % 200}.1.1", 5050


@attrs.define(eq=False)
class ViewStatistics:
    """Statistics over samples of the active views of a group of peers.

    Attributes:
        hostile: For each sample, the fraction of neighbours that belong to the attacker, or 0 if there were none.
        lost: The number of samples in which a peer had no honest neighbour.
        longest: The longest run of consecutive samples in which one peer had no honest neighbour.
    """

    hostile: list[float] = attrs.field(factory=list)
    lost: int = 0
    longest: int = 0
    _row: dict[str, int] = attrs.field(factory=dict)

    def sample(self, peer: SimPeer, ids: set[str]) -> None:
        """Sample the active view of `peer`. `ids` are the attacker's peer ids."""
        active = peer.core.overlay.active
        hostile = sum(other in ids for other in active)
        is_lost = hostile == len(active)
        self.hostile.append(hostile / max(1, len(active)))
        self._row[peer.name] = self._row.get(peer.name, 0) + 1 if is_lost else 0
        self.lost += is_lost
        self.longest = max(self.longest, self._row[peer.name])

    def text(self) -> str:
        """Format the statistics as one line."""
        mean, worst = 100 * sum(self.hostile) / max(1, len(self.hostile)), 100 * max(self.hostile, default=0.0)
        return (
            f"hostile {mean:.0f} % on average, {worst:.0f} % at worst; no honest neighbour in {self.lost} of "
            f"{len(self.hostile)} samples, for {self.longest} s at most"
        )


@attrs.define(eq=False)
class EclipseAttack:
    """One eclipse attack and its results.

    Attributes:
        members: The honest peers that were in the network before the attack.
        joined: The honest peer that joins during the attack.
        returned: The honest peer that crashes and restarts during the attack.
        old, new, back: The views of the other honest peers, of `joined`, and of `returned` after its restart.
        disconnected: The number of samples in which the honest peers were not connected without the attacker.
    """

    world: World
    swarm: SybilAttacker
    members: list[SimPeer]
    joined: SimPeer
    returned: SimPeer
    old: ViewStatistics = attrs.field(factory=ViewStatistics)
    new: ViewStatistics = attrs.field(factory=ViewStatistics)
    back: ViewStatistics = attrs.field(factory=ViewStatistics)
    samples: int = 0
    disconnected: int = 0

    @property
    def honest(self) -> list[SimPeer]:
        """The honest peers that are running and have joined."""
        return [peer for peer in self.world.running if peer.member_since is not None]

    def sample(self) -> None:
        """Sample the active views and the connectivity of the honest peers."""
        ids, honest = self.swarm.ids, self.honest
        for peer in self.world.running:
            if peer is self.joined:
                self.new.sample(peer, ids)
            elif peer is self.returned and peer.lives > 1:
                self.back.sample(peer, ids)
            elif peer is not self.returned:
                self.old.sample(peer, ids)
        self.samples += 1
        self.disconnected += not is_connected(honest)

    def missing(self) -> tuple[int, int]:
        """Return the number of expected deliveries between honest peers, and how many of them are missing."""
        wanted = lacking = 0
        for peer in self.honest:
            received = delivered(peer)
            for origin in self.honest:
                if origin is not peer:
                    has = {message for stream in received if stream[0] == origin.peer for message in received[stream]}
                    due = [message for at, message in origin.sent if at > (peer.member_since or 0.0)]
                    wanted += len(due)
                    lacking += sum(message not in has for message in due)
        return wanted, lacking

    def directories(self) -> tuple[float, int]:
        """Return the attacker's mean share of the honest peers' directories (0 to 1), and the missing entries.

        The second value counts the honest peers that are absent, summed over the directories of all other honest peers.
        """
        ids, honest = self.swarm.ids, {peer.peer for peer in self.honest}
        share, lacking = 0.0, 0
        for peer in self.honest:
            known = {record.peer for record in peer.core.membership.others()}
            share += len(known & ids) / max(1, len(known)) / len(honest)
            lacking += len(honest - known) - 1
        return share, lacking

    @property
    def is_withstood(self) -> bool:
        """Whether the attack failed: no honest peer was isolated, or lacks a message or directory entry."""
        return not (self.disconnected or self.missing()[1] or self.old.lost or self.directories()[1])

    def text(self) -> str:
        """Format the results as a report."""
        wanted, lacking = self.missing()
        share, unknown = self.directories()
        accepted = sum(puppet.neighbours for puppet in self.swarm.puppets)
        return "\n".join(
            (
                f"{len(self.members)} honest peers; {self.swarm.keys} hostile keys in {self.swarm.ranges} /24 of one"
                f" /16, which were neighbours {accepted} times",
                f"  views of the existing members: {self.old.text()}",
                f"  view of the peer that joined: {self.new.text()}",
                f"  view of the peer that restarted: {self.back.text()}",
                f"  the honest overlay was disconnected in {self.disconnected} of {self.samples} samples",
                f"  delivered among honest peers: {wanted - lacking} of {wanted}",
                f"  directories: {100 * share:.0f} % hostile, lacking {unknown} entries of honest peers",
            )
        )


def is_connected(peers: Sequence[SimPeer]) -> bool:
    """Return whether `peers` are connected using only the links between them."""
    by_id = {peer.peer: peer for peer in peers}
    seen, queue = dict.fromkeys(list(by_id)[:1]), list(by_id)[:1]
    while queue:
        for other in by_id[queue.pop()].core.overlay.active:
            if other in by_id and other not in seen:
                seen[other] = None
                queue.append(other)
    return len(seen) == len(by_id)


def eclipse(
    peers: int, keys: int, ranges: int = 1, seed: int = 0, seconds: int = 60, config: Config = LAN
) -> EclipseAttack:
    """Run an eclipse attack on a network of honest peers.

    Args:
        peers: The initial number of honest peers.
        keys: The number of attacker keys.
        ranges: The number of /24 ranges in which the attacker has addresses.
        seconds: The duration of the attack.

    Raises:
        InvariantViolated: The network did not settle before the attack.
    """
    world = World(seed, config)
    world.genesis(address=own_range(0))
    for number in range(1, peers):
        world.newcomer(address=own_range(number))
    found = settles(world, JOIN_LIMIT)
    if found:
        raise InvariantViolated(*found)
    members = list(world.peers)
    swarm = SybilAttacker(world, keys, ranges)
    victim = world.add(address=own_range(peers))
    result = EclipseAttack(world, swarm, members, victim, members[-1])
    swarm.attack(*members)
    for second in range(seconds):
        if second == JOIN_TIME:
            victim.start()
            victim.join([members[0].address])
            swarm.attack(victim)
        elif second == CRASH_TIME:
            result.returned.kill()
        elif second == RESTART_TIME:
            result.returned.restart()
        broadcast_from(world.rng.sample(result.honest, min(MAX_SENDERS, len(result.honest))))
        world.run(1)
        result.sample()
    world.run(CATCH_UP)
    return result
