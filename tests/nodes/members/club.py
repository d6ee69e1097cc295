"""A simulated network with a member list, whose founder is Ann."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import Kind, Node
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.testing import MemoryNetwork


class Club:
    """Nodes by name. `behind_nat` is the share of nodes, apart from the founder, that cannot be dialled."""

    def __init__(self, seed: int = 0, behind_nat: float = 0.0, config: Config = LAN) -> None:
        self.network = MemoryNetwork(seed, config)
        self.world = self.network.world
        self.world.at_home = behind_nat
        self.nodes = {"ann": self.network.node(about={"nick": "ann"})}
        self.peers = {"ann": self.world.peers[0]}
        self.lines: dict[str, str] = {}

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    def run(self, seconds: float = 5.0) -> None:
        self.network.advance(seconds)

    def invite(self, name: str, by: str = "ann", **options: Any) -> str:
        self.lines[name] = self[by].invite(name=name, **options)
        return self.lines[name]

    def start(self, name: str, line: str | None = None, through: str = "ann") -> Node:
        """Start a new node that joins at the address of `through`, with an invitation if there is one."""
        node = self.network.node(join=[self[through]], start=False, about={"nick": name})
        self.nodes[name], self.peers[name] = node, self.world.peers[-1]
        if line is not None:
            self.peers[name].adopt(read_invitation(line))
        node.startService()
        return node

    def discover(self, name: str) -> Node:
        """Start a new node that finds Ann without an address, and so does not learn the founder."""
        node = self.nodes[name] = self.network.node(join=None, about={"nick": name})
        self.peers[name] = self.world.peers[-1]
        self.peers[name].near = [self["ann"].address]
        self.network.result(node.join_network())
        self.run(1)
        return node

    def add(self, *names: str) -> None:
        """Invite these nodes, and let them join."""
        for name in names:
            self.start(name, self.invite(name))
            self.run(1)
        self.run()

    def kill(self, *names: str) -> None:
        for name in names:
            self.network.kill(self[name])

    def restart(self, *names: str) -> None:
        for name in names:
            self.nodes[name] = self.network.restart(self[name])

    def partition(self, left: str, right: str) -> None:
        """Separate two groups, each given as names with spaces between them."""
        self.world.partition(*([self.peers[name] for name in side.split()] for side in (left, right)))

    def copy_founder_key(self, name: str) -> None:
        self.peers[name].roster.stored_key = self.peers["ann"].roster.stored_key

    def member_names(self, at: str) -> list[str]:
        return [member.name for member in self[at].members() if member.peer]

    def linked(self, name: str) -> set[str]:
        """Return the nodes with which a node has an open link of any kind, as seen by either end."""
        own = self.peers[name]
        return {other for other, peer in self.peers.items() if _has_link(own, peer) or _has_link(peer, own)}

    def changes(self, name: str, kind: Kind) -> list[Any]:
        return [change for change in self.peers[name].changes if change.kind is kind]

    def receivers(self, sender: str, seconds: float = 5.0) -> set[str]:
        """Broadcast a message, and return the nodes that receive it."""
        text, found = f"{sender} at {self.world.now}", set()
        for name, node in self.nodes.items():
            node.on_message(lambda message, name=name: found.add(name) if message.message == text else None)
        self[sender].broadcast(text)
        self.run(seconds)
        return {*found}


def _has_link(peer: SimPeer, other: SimPeer) -> bool:
    return peer.running and any(link.is_open and link.peer == other.peer for link in peer.core.links.by_id.values())


class ClubCase(SynchronousTestCase):
    def assert_shut_out(self, club: Club, name: str, member: str = "bob") -> None:
        """Check that a node neither has links, nor exchanges broadcasts with the members."""
        self.assertNotIn(name, club.receivers(member))
        self.assertEqual(club.receivers(name), set())
        self.assertEqual(club.linked(name), set())

    def assert_refused(self, club: Club, name: str, why: str) -> None:
        """Check that a node has not joined, and was last told `why`."""
        club.run()
        self.assertEqual(club.changes(name, Kind.READY), [])
        self.assertEqual(club.changes(name, Kind.RETRY)[-1].met, why)
        self.assertEqual(club.linked(name), set())
