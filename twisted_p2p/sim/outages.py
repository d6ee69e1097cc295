"""The ways in which a host is offline. Unlike `World.unplug`, most of them make sockets fail."""

import enum

from twisted_p2p.core.actions import Dial
from twisted_p2p.sim.connection import SimConnection, SimPipe
from twisted_p2p.sim.peer import Address, SimPeer
from twisted_p2p.sim.world import World

ADDRESS_CHECK_INTERVAL = 5.0
"""The seconds within which a peer notices that its address is gone, as `net.own_address` does."""
_OFFLINE_HOST = "127.0.0.1"


class OutageKind(enum.Enum):
    """What happens to the packets of a host that is offline."""

    SILENCE = enum.auto()  # They are dropped.
    NO_ROUTE = enum.auto()  # Dials fail at once, and connections are silent.
    NO_ADDRESS = enum.auto()  # Likewise, and the peer aborts its sockets without notifying their remote ends.
    ICMP_ERRORS = enum.auto()  # Dials are refused. For an established connection, TCP ignores the errors.
    RESETS = enum.auto()  # The router responds to each outgoing packet with a reset.
    RESETS_BOTH_WAYS = enum.auto()  # It also does so for incoming packets.
    LOGIN_PAGE = enum.auto()  # The router accepts each dial, and forwards nothing.


_RESETTING = OutageKind.RESETS, OutageKind.RESETS_BOTH_WAYS


class Outage:
    """Takes the host of a peer offline, from its creation until `end`."""

    def __init__(self, world: World, peer: SimPeer, kind: OutageKind) -> None:
        self._world, self._peer, self._kind = world, peer, kind
        self._half_open: list[tuple[SimConnection[SimPeer], SimPeer, int]] = []
        """The connections that one end has lost without the other's knowledge, with that end and its link."""
        self._has_noticed = False
        world.unplug(peer)
        world.outages[peer] = self
        if kind is OutageKind.NO_ADDRESS:
            world.callLater(world.rng.uniform(0, ADDRESS_CHECK_INTERVAL), self._notice_lost_address)

    def end(self, address: Address | None = None, public_ip: str = "") -> None:
        """Reconnect the host to its previous network, or to another one in which it has `address`.

        Args:
            public_ip: The public address of the other network's NAT router, if it has one.
        """
        world, peer = self._world, self._peer
        del world.outages[peer]
        if address is not None:
            if public_ip:
                world.routers.public_ips[peer] = public_ip
            peer.move(address)
        else:
            if self._has_noticed:
                peer.do(lambda now: peer.core.moved(peer.address, now))
            for connection, end, link in self._half_open:  # Its kernel responds to the next packet with a reset.
                world.close(connection, end, link)
        world.plug(peer)

    def _notice_lost_address(self) -> None:
        peer = self._peer
        if self._world.outages.get(peer) is self:
            self._has_noticed = True
            peer.do(lambda now: peer.core.moved((_OFFLINE_HOST, peer.port), now))
            for link in [*peer.connections]:
                self._break_socket(peer, link)

    def _break_socket(self, end: SimPeer, link: int) -> None:
        if (connection := end.connections.pop(link, None)) is not None:
            for pipe in connection.ends:
                pipe.closed = True
            self._half_open.append((connection, end, link))
            end.on_link_down(link)

    def on_write(self, writer: SimPeer, link: int) -> None:
        """Handle data that the host sends, or that another host sends to it."""
        if self._kind is OutageKind.RESETS_BOTH_WAYS or (self._kind is OutageKind.RESETS and writer is self._peer):
            self._world.callLater(self._world.delay(), self._reset, writer, link)

    def _reset(self, writer: SimPeer, link: int) -> None:
        if self._world.outages.get(self._peer) is self:
            self._break_socket(writer, link)

    def intercept_dial(self, dialler: SimPeer, dial: Dial) -> bool:
        """Respond to a dial of the host, or of another host to it. Return False if its packets are just dropped."""
        kind, world, run_id = self._kind, self._world, dialler.lives
        if kind is OutageKind.SILENCE or (dialler is not self._peer and kind is not OutageKind.RESETS_BOTH_WAYS):
            return False

        def respond() -> None:
            if not dialler.running or dialler.lives != run_id:
                return
            dialler.note_dial(dial, is_refused=kind in (OutageKind.ICMP_ERRORS, *_RESETTING))
            if kind is OutageKind.LOGIN_PAGE:
                self._connect_to_login_page(dial)
            else:
                world.report(dialler, lambda now: dialler.core.dial_failed(dial.dial, now))

        world.callLater(world.delay(), respond)
        return True

    def _connect_to_login_page(self, dial: Dial) -> None:
        peer, link, unused = self._peer, self._world.next_link_number(), self._world.next_link_number()
        peer.connections[link] = SimConnection((SimPipe(peer, link, closed=True), SimPipe(peer, unused, closed=True)))
        ports = dial.source or 0, dial.port
        self._world.report(peer, lambda now: peer.core.link_up(link, dial.dial, now, dial.host, ports=ports))
