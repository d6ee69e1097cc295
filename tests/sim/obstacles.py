"""A world in which some peers cannot dial each other, and the invariant that they can still ask each other."""

import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import attrs

from twisted_p2p.core.actions import Dial, RequestReceived
from twisted_p2p.sim.core_checks import views_symmetric
from twisted_p2p.sim.nat_routers import NatRouters
from twisted_p2p.sim.peer import Address, SimPeer
from twisted_p2p.sim.world import World

BALANCER = "30.9.0.1", 5050
"""The public address of the pods' load balancer. Its host is also that of their NAT."""
BALANCER_INSIDE = "10.42.255.1"
ASK_TIMEOUT = 30.0


@attrs.define(eq=False)
class _Routers(NatRouters):
    """Routers whose `seen_as` gives the addresses that both ends of the next connection observe."""

    seen_as: dict[SimPeer, str] = attrs.field(factory=dict)

    def observed_ip(self, peer: SimPeer, by: SimPeer) -> str:
        return self.seen_as.pop(peer, "") or super().observed_ip(peer, by)


class ObstacleWorld(World):
    """A world with pods behind a TCP load balancer, and with firewalls between pairs of addresses.

    Attributes:
        balance: Chooses one of the running pods for a client.
        source: The source address of the balancer's connections; "" if it preserves that of the client.
        is_blocked: Returns whether a firewall stops a peer's dials to an address. Open connections are not affected.
        refuses: Whether the firewalls refuse connections, instead of dropping them.
    """

    routers: _Routers
    has_firewalls = True

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.routers = _Routers()
        self.balance: Callable[[SimPeer, list[SimPeer]], SimPeer] = lambda client, pods: self.rng.choice(pods)
        self.source, self.refuses = BALANCER_INSIDE, False
        self.is_blocked: Callable[[SimPeer, Address], bool] = lambda peer, address: False

    def pod_options(self) -> dict[str, Any]:
        """Return the arguments of `add` for the next pod."""
        return {"address": (f"10.42.0.{len(self.peers) + 1}", 5050), "home": BALANCER[0]}

    def is_pod(self, peer: SimPeer) -> bool:
        return self.routers.public_ips.get(peer) == BALANCER[0]

    def joined(self, seed: Address, **options: Any) -> SimPeer:
        """Add a peer, and give it a second to join."""
        peer = self.add(**options)
        peer.start()
        peer.join([seed])
        self.run(1)
        return peer

    def dial(self, peer: SimPeer, action: Dial) -> None:
        address, life = (action.host, action.port), peer.lives

        def connect() -> None:
            pods = [each for each in self.running if self.is_pod(each)] if address == BALANCER else []
            target = self.balance(peer, pods) if pods else None
            if peer.lives != life or not peer.running:
                return
            if target is not None and self._is_open((peer, target)) and self._is_open((target, peer)):
                self.routers.seen_as = {target: action.host, peer: self.source}
                self._connect(peer, target, action)
            else:
                peer.do(lambda now: peer.core.dial_failed(action.dial, now))

        if address == BALANCER:
            self.callLater(2 * self.delay(), connect)
        elif self.is_blocked(peer, address):
            self.callLater(2 * self.delay() if self.refuses else action.timeout, connect)
        else:
            super().dial(peer, action)


def answer(peer: SimPeer, asked: RequestReceived) -> None:
    peer.run(lambda core, now: core.answer(asked.peer, asked.number, asked.value, "", now))


def all_members_can_ask(world: World, members: Sequence[SimPeer]) -> list[str]:
    """Check that each member of a quiet network gets a response from every other, and that none is asked twice."""
    found, lives = list[str](), {peer: peer.lives for peer in members}
    for peer in members:
        peer.on_asked = partial(answer, peer)
    for asker in members:
        keys = {}
        for other in members:
            if other is not asker:
                asker.ask(other.peer, ASK_TIMEOUT)
                keys[other] = len(asker.request_results)
        world.run_until(partial(_have_results, asker, [*keys.values()]), ASK_TIMEOUT + 1)
        for other, key in keys.items():
            results = asker.request_results[key]
            if [result.fault for result in results] != [None]:
                found.append(f"reach: {asker} cannot ask {other}: {[(each.fault, each.why) for each in results]}")
    # A commit failure that was scheduled earlier can still stop a peer, and the network is then not quiet.
    if not all(peer.running and peer.lives == life for peer, life in lives.items()):
        return []
    return found + [f"reach: {peer} was asked twice" for peer in members if {*peer.request_counts.values()} - {1}]


def _have_results(asker: SimPeer, keys: list[int]) -> bool:
    return all(asker.request_results[key] for key in keys)


def deploy(seed: int, pods: int = 6, dns_delay: float = 5.0) -> World:
    """Start the pods of docs/operate/kubernetes.yaml at once. The service's name lists each after `dns_delay`."""
    world, rng = World(seed), random.Random(f"deploy {seed}")
    listed = world.names["p2p"] = []

    def start(pod: SimPeer) -> None:
        pod.start()
        pod.join([("p2p", 5050)], genesis=True)
        world.callLater(dns_delay, listed.append, pod.address[0])

    for _ in range(pods):
        world.callLater(rng.uniform(0, 1), start, world.add())
    return world


def is_one_network(world: World) -> bool:
    """Return whether every peer lists all other peers as live, and the overlay is connected."""
    are_known = all(peer.core.membership.living == len(world.peers) - 1 for peer in world.peers)
    return are_known and not views_symmetric(world, world.peers)
