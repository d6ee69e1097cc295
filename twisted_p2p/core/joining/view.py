"""A read-only view of how far a core has come in joining or rejoining its network, for the layers above the core."""

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.links.link_state import Address, Link, LinkPurpose
from twisted_p2p.core.overlay.private_names import hash_of
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.errors import JoinError

# --- what this peer has been


def has_met_peers(core: PeerCore) -> bool:
    """Return whether this peer has known another peer, in this run or an earlier run."""
    return core.restart_state.has_met_peers


def has_shared_baseline(core: PeerCore) -> bool:
    """Return whether this peer belongs to a network with other peers, even if none is connected."""
    return core.baseline.is_member


def has_been_member(core: PeerCore) -> bool:
    """Return whether this peer has ever had a shared baseline, even if its directory is empty now."""
    return core.baseline.has_been_member


def is_returning(core: PeerCore) -> bool:
    """Return whether a long downtime had ended this peer's membership when this run began."""
    return core.baseline.is_returning


def former_peer_ids(core: PeerCore) -> set[str]:
    """Return the peers that the directory has dropped, and whose addresses are kept."""
    return {*core.former_peers.peers}


def is_private_name(core: PeerCore, name: str) -> bool:
    """Return whether the network has had a private group of this name, as far as this peer knows."""
    return hash_of(name) in core.private_names.hashes


def lacks_consent(core: PeerCore) -> bool:
    """Return whether the peer refuses strangers from the Internet only because the user has not opened the network."""
    return core.consent.is_missing


def check_may_create(core: PeerCore) -> None:
    """Raise JoinError if this peer would create a network that is open to the Internet, without the user's consent."""
    if core.consent.is_needed_to_create:
        raise JoinError(
            "A new public network needs --network-key-file FILE or --open (in Python: network_key_file or open=True). "
            "This peer has a public address or maps a port, so with --open, anyone on the Internet can join and read "
            "the messages. To enter an existing network instead, give its address or an invitation, without --genesis."
        )


# --- dials to known peers


def has_links_or_dials(core: PeerCore) -> bool:
    """Return whether any connection exists or is being dialled."""
    return bool(core.links.by_id) or core.links.dials.is_dialling_any()


def has_uplink(core: PeerCore) -> bool:
    """Return whether a neighbour would report the return of a peer. Behind NAT, only a relay does."""
    return bool(core.redial.uplinks)


def may_find_peers(core: PeerCore) -> bool:
    """Return whether a link or a dial exists, or the first dials of this run are still to come."""
    return has_links_or_dials(core) or core.redial.is_scheduled


def is_redialling(core: PeerCore, waited: float) -> bool:
    """Return whether no uplink has sent its positions, and a peer that was redialled `waited` seconds ago still may."""
    flows = (core.sender.flows.get(link.id) for link in core.redial.uplinks)
    return not any(flow is not None and flow.live for flow in flows) and core.redial.is_pending(waited)


# --- dials by address


def is_join_dialling(core: PeerCore) -> bool:
    """Return whether a join is trying its addresses. `has_links_or_dials` counts only the dials to known peers."""
    return core.join_steps.is_dialling


def is_join_hurried(core: PeerCore) -> bool:
    """Return whether the timeout of a pending join is about to end."""
    return core.elders.is_hurried


def has_member_at(core: PeerCore, address: Address) -> bool:
    """Return whether the directory lists a live peer at `address`."""
    return bool(core.membership.live_peers.at(*address))


def is_dialling_seeds(core: PeerCore) -> bool:
    """Return whether a genesis is dialling one of its addresses, or awaits the handshake there."""
    return bool(core.links.pending_seeds(LinkPurpose.PROBE))


def _seed_links(core: PeerCore) -> list[Link]:
    return [link for link in core.links.by_id.values() if link.purpose is LinkPurpose.PROBE and not link.attempt.peer]


def has_seed_contact(core: PeerCore) -> bool:
    """Return whether a connection exists that may still bring a lone genesis into a network."""
    links = _seed_links(core)
    return bool(core.overlay.active) or any(not link.is_open or core.overlay.is_requesting(link.peer) for link in links)


def awaits_contact(core: PeerCore) -> bool:
    """Return whether a dial by address is leading to a neighbour link, or awaits a peer that no neighbour knows."""
    entries = core.membership.entries.values() if core.overlay.view else ()  # A client without a port may end soon.
    # The local registry lists a peer on all interfaces with the loopback address.
    known = {(host, each.record.port) for each in entries for host in (each.record.ip_addr, "127.0.0.1")}
    for link in _seed_links(core):
        is_known = link.attempt.address in known or (link.host, link.attempt.address[1]) in known
        is_synchronising = link.is_neighbour and not core.eager_push.flows[link.id].live
        if (is_synchronising or core.overlay.is_requesting(link.peer)) if link.is_open else not is_known:
            return True
    return False


def lists_itself(core: PeerCore) -> bool:
    """Return whether this peer is a genesis, and one of its seeds leads to itself."""
    return core.baseline.lists_itself()


def seed_failure(core: PeerCore, address: Address) -> tuple[Reason, str] | None:
    """Return why the latest handshake at an address has failed, and the details. None if there was no such failure."""
    return core.links.seeds.failures.get(address)
