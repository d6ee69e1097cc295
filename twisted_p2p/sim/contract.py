"""Checks the contract of docs/reference/guarantees.md: what the applications of simulated peers were handed, and in which order.

Each check returns what is wrong, as sentences. `members`: the peers that are checked.

The contract does not protect what a hostile peer broadcasts: only checks that compare seqs look at its streams.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted_p2p.core.interfaces import Stream
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.streams import Spoken, delivered, spoken
from twisted_p2p.sim.world import World

# What must be true of every honest peer at any time.


def integrity(world: World, members: Sequence[SimPeer]) -> list[str]:
    """No peer is handed a message twice, nor a message that its origin did not broadcast."""
    found: list[str] = []
    said = {stream: {message for _, message in of.said} for stream, of in spoken(world.peers).items()}
    honest = world.honest_ids
    for peer in world.all_honest:
        for stream, messages in delivered(peer).items():
            if stream[0] == peer.peer:
                found.append(f"integrity: {peer} was handed its own messages")
            if stream[0] not in honest:
                continue
            if len(set(messages)) < len(messages):
                found.append(f"integrity: {peer} was handed {len(messages) - len(set(messages))} messages twice")
            strange = [message for message in messages if message not in said.get(stream, ())]
            if strange:
                found.append(f"integrity: {peer} was handed {len(strange)} that {stream[0][:6]} never broadcast")
    return found


def fifo(world: World, members: Sequence[SimPeer]) -> list[str]:
    """Every peer is handed the messages of an origin in the order in which the origin broadcast them."""
    found: list[str] = []
    honest = world.honest_ids
    place = {
        stream: {message: n for n, (_, message) in enumerate(of.said)}
        for stream, of in spoken(world.peers).items()
        if not of.is_forked and stream[0] in honest
    }
    for peer in world.all_honest:
        for stream, messages in delivered(peer).items():
            places = [place[stream].get(message, -1) for message in messages] if stream in place else []
            if places != sorted(places):
                found.append(f"fifo: {peer} was handed messages of {stream[0][:6]} out of order")
    return found


def no_silent_loss(world: World, members: Sequence[SimPeer]) -> list[str]:
    """No seq is missing in the bundles of a stream that a peer is handed, unless the peer was told of a gap there."""
    found: list[str] = []
    for peer in world.all_honest:
        told = {(gap.origin, gap.epoch, gap.first): gap.last for gap in peer.gaps}
        last: dict[tuple[str, int], int] = {}
        for bundle in peer.received:
            stream = (bundle.origin, bundle.epoch)
            expected = last.get(stream, bundle.seq - 1) + 1
            while (hole := (*stream, expected)) in told:
                expected = told[hole] + 1
            if bundle.seq != expected:
                found.append(
                    f"silent loss: {peer} was handed bundle {bundle.seq} of {bundle.origin[:6]}, not {expected}"
                )
            last[stream] = bundle.seq
    return found


# What must be true of the members once the network is at rest.


def validity(world: World, members: Sequence[SimPeer]) -> list[str]:
    """Every member has each message that a member broadcast after both had joined, or was told of a gap there.

    Messages are left out that may be missing on the disk of their origin, since an old copy has replaced it: they may
    never have been sent.
    """
    said = spoken(members)
    for of in said.values():
        of.said = [(at, message) for at, message in of.said if message not in of.origin.doubtful]
    return _missing("validity", members, said, _forked(spoken(world.peers)))


def agreement(world: World, members: Sequence[SimPeer]) -> list[str]:
    """If one member was handed a message, of any origin, all have it that were members when it was broadcast."""
    known: dict[Stream, dict[bytes, None]] = {}
    for peer in members:
        for stream, messages in delivered(peer).items():
            known.setdefault(stream, {}).update(dict.fromkeys(messages))
    everything, honest = spoken(world.peers), world.honest_ids
    said = {stream: of for stream, of in everything.items() if stream[0] in honest}
    for stream, of in said.items():
        of.said = [(at, message) for at, message in of.said if message in known.get(stream, ())]
    return _missing("agreement", members, said, _forked(everything))


def _missing(name: str, members: Sequence[SimPeer], said: dict[Stream, Spoken], forked: set[Stream]) -> list[str]:
    """Which members lack messages that they should have.

    A forked stream is left out: for one seq, some peers may have one bundle, and other peers another bundle.
    """
    found: list[str] = []
    for peer in members:
        if peer.member_since is None:
            found.append(f"{name}: {peer} has not joined")
            continue
        handed = delivered(peer)
        for stream, of in said.items():
            if stream[0] != peer.peer and stream not in forked:
                has = set(handed.get(stream, ()))
                lacks = [
                    at
                    for at, message in of.said
                    if at > peer.member_since and message not in has and not _told_of(peer, of.origin, message)
                ]
                if lacks:
                    since = lacks[0] - peer.member_since
                    found.append(f"{name}: {peer} lacks {len(lacks)} of {of.origin}, from {since:.2f} s after its join")
    return found


def _told_of(peer: SimPeer, origin: SimPeer, message: bytes) -> bool:
    """Whether the peer's application was told of a gap that includes this message."""
    stream, seqs = origin.places[message]
    return any(
        (gap.origin, gap.epoch) == stream and gap.first < seqs.stop and seqs.start <= gap.last for gap in peer.gaps
    )


def _forked(said: dict[Stream, Spoken]) -> set[Stream]:
    return {stream for stream, of in said.items() if of.is_forked}


# What must be true of honest peers while other peers are hostile.


def no_gaps(world: World, members: Sequence[SimPeer]) -> list[str]:
    """No member is told of a gap in the stream of an honest peer."""
    honest = world.honest_ids
    return [
        f"gaps: {peer} was told of a gap in the stream of {gap.origin[:6]}, from {gap.first} to {gap.last}"
        for peer in members
        for gap in peer.gaps
        if gap.origin in honest
    ]


def no_invented_gaps(world: World, members: Sequence[SimPeer]) -> list[str]:
    """No member is told of a gap in an honest peer's stream where this peer has not broadcast anything yet.

    Only streams of peers are checked that are up, have lost nothing from their disks, and share their key with no other
    process.
    """
    of = {peer.stream: peer for peer in world.honest if not (peer.is_old_copy or _has_twin(world, peer))}
    return [
        f"gaps: {peer} was told of a gap in the stream of {of[gap.origin, gap.epoch]}, up to {gap.last}"
        for peer in members
        for gap in peer.gaps
        if (gap.origin, gap.epoch) in of
        and gap.last >= of[gap.origin, gap.epoch].core.positions.of((gap.origin, gap.epoch))
    ]


def _has_twin(world: World, peer: SimPeer) -> bool:
    """Whether another process has the same key as this peer."""
    return any(other is not peer and other.peer == peer.peer for other in world.peers)
