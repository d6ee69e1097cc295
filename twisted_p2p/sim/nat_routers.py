"""Simulated NAT routers, which allow outgoing connections and block incoming ones."""

import enum
from collections.abc import Sequence

import attrs

lazy from twisted_p2p.sim.peer import Address, SimPeer


class NatPortPolicy(enum.Enum):
    """How a NAT chooses the public port for connections from one private port.

    RFC 4787, section 4.1, calls `KEEPS` and `CHOOSES` endpoint-independent.
    """

    KEEPS = enum.auto()  # preserves the private port
    CHOOSES = enum.auto()  # a different port, the same for all destinations
    FORGETS = enum.auto()  # like CHOOSES, but the mapping expires after one idle second
    DRAWS = enum.auto()  # a new port for each connection (symmetric NAT)


_MAPPING_LIFETIME = 1.0


@attrs.define(eq=False)
class NatRouters:
    """The NAT routers of a simulated network, and the peers behind them.

    A peer with a public address behind a firewall is modelled in the same way.

    Attributes:
        public_ips: The public IP address of the router of each NATed peer.
        usual: The port policy of routers that are not in `ports`.
        refuse: Whether routers refuse unsolicited connections, instead of silently dropping them.
        ports: The port policies of individual routers, by public IP address.
    """

    public_ips: dict[SimPeer, str] = attrs.field(factory=dict)
    opened: dict[Address, SimPeer] = attrs.field(factory=dict)
    """The forwarded ports, each with the peer that it leads to."""
    usual: NatPortPolicy = NatPortPolicy.KEEPS
    refuse: bool = False
    ports: dict[str, NatPortPolicy] = attrs.field(factory=dict)
    _chosen: dict[tuple[SimPeer, int], tuple[int, float]] = attrs.field(factory=dict)
    """The public port for each private port, and when the mapping was last used."""
    _last: int = 0

    def public_port(self, peer: SimPeer, port: int, now: float) -> int:
        """Return the public source port of a connection that `peer` opens from `port`."""
        public_ip = self.public_ips.get(peer)
        kind = NatPortPolicy.KEEPS if public_ip is None else self.ports.get(public_ip, self.usual)
        if kind is NatPortPolicy.KEEPS:
            return port
        chosen, used = self._chosen.get((peer, port), (0, 0.0))
        if (
            not chosen
            or kind is NatPortPolicy.DRAWS
            or (kind is NatPortPolicy.FORGETS and now - used > _MAPPING_LIFETIME)
        ):
            self._last += 1
            chosen = 1024 + self._last % 15_000
        self._chosen[peer, port] = chosen, now
        return chosen

    def lets_in(self, dialler: SimPeer, target: SimPeer, dialled: Sequence[Address]) -> bool:
        """Return whether a connection reaches `target`, which was found at one of the `dialled` addresses."""
        public_ip = self.public_ips.get(target)
        is_forwarded = any(self.opened.get(address) is target for address in dialled)
        return public_ip is None or public_ip == self.public_ips.get(dialler) or is_forwarded

    def observed_ip(self, peer: SimPeer, by: SimPeer) -> str:
        """Return the IP address of `peer` as observed by the peer `by`."""
        public_ip = self.public_ips.get(peer)
        return peer.address[0] if public_ip is None or public_ip == self.public_ips.get(by) else public_ip
