"""Checks what an ephemeral group guarantees beyond the delivery contract. Each check returns its violations."""

from collections.abc import Sequence
from pathlib import Path

from tests.sim.group_hosts import EPHEMERAL, GroupHost
from twisted_p2p.sim.message_index import delivered, sent_streams
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

EXPIRY_DELAY = 5.0
"""Seconds after which a message must have expired: the documented three, and one interval of the timer, with slack."""


def streams_distinct(world: World) -> list[str]:
    """Check that a returning member starts a new stream. The delivery checks would skip a stream that it reused."""
    return [
        f"fork: a later member has reused the stream of {sent.origin}"
        for sent in sent_streams(world.peers).values()
        if sent.is_forked
    ]


def live_messages_delivered(members: Sequence[SimPeer]) -> list[str]:
    """Check that each member's last message has been delivered to all the others. A gap does not count."""
    return [
        f"live: {peer} has not received the last message of {sender}"
        for sender in members
        for peer in members
        if peer is not sender and sender.sent[-1][1] not in delivered(peer).get(sender.stream, ())
    ]


def no_backlog(members: Sequence[SimPeer]) -> list[str]:
    """Check that an idle group retains only the newest bundle of each stream, which proves the stream's length."""
    return [
        f"backlog: {peer} retains expired messages of {stream[0][:6]}"
        for peer in members
        for stream in peer.core.positions.streams()
        if (oldest := peer.log.floor(stream)) and peer.log.floor(stream, oldest + 1)
    ]


def nothing_stored(hosts: Sequence[GroupHost]) -> list[str]:
    """Check that the group has no files, and no data directory, in which a real shell would store its log."""
    return [
        f"disk: {host} stores data of {EPHEMERAL}"
        for host in hosts
        if EPHEMERAL in host.stored_groups or any(Path(str(host.node.data_dir)).rglob(f"*{EPHEMERAL}*"))
    ]
