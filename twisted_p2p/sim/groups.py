"""Groups in the simulator. Their links are channels of real trunks, which run over simulated connections."""

from collections.abc import Callable
from functools import partial
from typing import Any

from twisted_p2p.core.actions import Dial, HandOver, PauseReading, Reason, WriteLines
from twisted_p2p.core.queries import is_expelled
from twisted_p2p.core.trunks.naming import address_of, network_of
from twisted_p2p.core.trunks.pool import CHANNEL_BINDING, GroupPort, TrunkPool
from twisted_p2p.core.trunks.trunk import Channel
from twisted_p2p.settings import Settings
from twisted_p2p.sim.clocks import SimDelayedCall
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World
from twisted_p2p.store.delivery_positions import MemoryPositions

_SEGMENT = 2**16
"""The largest part of a trunk's byte stream that the simulated connection carries as one unit."""


class _SimWire:
    """A simulated connection, as the wire of a trunk."""

    def __init__(self, peer: SimPeer, link: int) -> None:
        self._peer, self._link = peer, link

    def write(self, data: bytes) -> None:
        peer = self._peer
        if peer.frozen:
            peer.when_thawed(partial(self.write, data))
            return
        peer.core.count_raw(self._link, len(data), False, peer.steady.seconds())
        for at in range(0, len(data), _SEGMENT):
            peer.world.write(peer, WriteLines(self._link, [data[at : at + _SEGMENT]]))

    def abort(self) -> None:
        peer = self._peer
        if (connection := peer.connections.pop(self._link, None)) is not None:
            connection.out_of(self._link).is_reset = True
            peer.world.close(connection, peer, self._link)
            peer.world.callLater(0, peer.on_link_down, self._link)


def attach_trunk(pool: TrunkPool, peer: SimPeer, handover: HandOver) -> None:
    """Turn a connection into a trunk, or report that the dial has failed."""
    if handover.link in peer.connections:
        peer.trunks[handover.link] = trunk = pool.attach(handover, _SimWire(peer, handover.link))
        pool.start(trunk)
    else:
        pool.on_dial_failed(handover.peer)


class _ChannelLink:
    """Reports the events of a channel to a member's core."""

    def __init__(self, member: SimPeer, channel: Channel, number: int) -> None:
        self._member, self.channel, self._number = member, channel, number
        self._tail = b""

    def on_data(self, data: bytes) -> None:
        *lines, self._tail = (self._tail + data).split(b"\n")
        self._member.traffic.bytes_in += len(data)
        if lines:
            self._member.receive_within_limits(self._number, lines, sum(map(len, lines)))

    def on_congested(self) -> None:
        self._member.world.callLater(0, self._member.set_congested, self._number, True)

    def on_drained(self) -> None:
        self._member.world.callLater(0, self._member.set_congested, self._number, False)

    def on_connection_lost(self) -> None:
        if self._member.connections.pop(self._number, None) is not None:
            self._member.on_link_down(self._number)


class GroupWorld(World):
    """The members of one group, in the time of the main world. The checkers accept it like any other world."""

    def __init__(self, main: World, name: str) -> None:
        self._main, self.compresses, self.reply_share = main, main.compresses, main.reply_share
        super().__init__(main.seed, main.config, network_of(name), verifier=main.verifier)
        self._ports: dict[SimPeer, GroupPort] = {}

    @property
    def now(self) -> float:
        """The time of the main world."""
        return self._main.now

    @now.setter
    def now(self, _: float) -> None:
        """Ignore the initial time, because the main world has its own."""

    def at(self, when: float, function: Callable[[], object]) -> SimDelayedCall:
        """Schedule a call in the main world."""
        return self._main.at(when, function)

    def run_until(self, condition: Callable[[], object], limit: float) -> bool:
        """Run the main world."""
        return self._main.run_until(condition, limit)

    def separates(self, one: str, other: str) -> bool:
        """Apply the cuts of the main world."""
        return self._main.separates(one, other)

    def open_member(self, host: SimPeer, port: GroupPort, settings: Settings, is_ephemeral: bool) -> SimPeer:
        """Return the member of `host`, not yet started. Unless it is ephemeral, it has the log of its previous run."""
        member = host.groups.get(port.name)
        if member is not None and not is_ephemeral:
            member.config = settings.config
            member.forget_seeds()
            member.load()
        else:
            name = f"{host.name}/{port.name}/{len(self.peers)}"
            member = host.groups[port.name] = self.add(name, settings.config, host.signer, address_of(host.peer))
            member.delivered = None if is_ephemeral or host.delivered is None else MemoryPositions()
        if settings.history is not None:
            member.history = settings.history
        member.clock_error, member.boot = host.clock_error, host.boot
        self._ports[member] = port
        port.listen(lambda channel: self._adopt(member, channel, None, member.lives))
        return member

    def dial(self, peer: SimPeer, action: Dial) -> None:
        """Open a channel."""
        life = peer.lives

        def on_failed(reason: Reason) -> None:
            if peer.lives == life:
                self.report(peer, lambda now: peer.core.dial_failed(action.dial, now, reason))

        self._ports[peer].dial(action.host, lambda channel: self._adopt(peer, channel, action.dial, life), on_failed)

    def _adopt(self, member: SimPeer, channel: Channel, dial: int | None, life: int) -> None:
        if not member.running or member.lives != life:
            channel.close()
            return
        member.core.set_main_rules(self._ports[member].main_policy)  # a restart replaces the core
        number = next(self._order)
        link: Any = _ChannelLink(member, channel, number)
        channel.handler = member.connections[number] = link
        self.report(member, lambda now: member.core.link_up(number, dial, now, proves=True))
        self.report(member, lambda now: member.core.link_secured(number, channel.trunk.peer, now, CHANNEL_BINDING))

    def write(self, peer: SimPeer, action: WriteLines) -> None:
        """Write lines to a channel."""
        link: Any = peer.connections.get(action.link)
        if link is not None:
            data = b"\n".join([*action.lines, b""])
            peer.traffic.bytes_out += len(data)
            link.channel.write(data)

    def pause(self, peer: SimPeer, action: PauseReading) -> None:
        """Pause reading from a channel."""
        link: Any = peer.connections.get(action.link)
        if link is not None:
            link.channel.set_paused(True)
            self.callLater(action.seconds, link.channel.set_paused, False)

    def close(self, connection: Any, peer: SimPeer, link: int) -> None:
        """Close a channel."""
        connection.channel.close()


def memberships(group: World) -> list[list[SimPeer]]:
    """Return a group's running members, divided into the sets that can merge: those with the same member list."""
    by_founder = dict[bytes, list[SimPeer]]()
    for member in group.running:
        if member.member_since is not None and not is_expelled(member.core):
            by_founder.setdefault(member.roster.enforced_founder, []).append(member)
    return [*by_founder.values()]
