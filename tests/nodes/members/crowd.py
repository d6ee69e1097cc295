"""Fills a simulated founder's list with members that are not running."""

from tests.core.memberlist.founder import key_of
from twisted_p2p.core.memberlist.entry_kinds import MEMBER, USED
from twisted_p2p.core.memberlist.signed_list import MemberList
from twisted_p2p.core.wire import ListEntry
from twisted_p2p.sim.peer import SimPeer


def add_absent_members(founder: SimPeer, count: int) -> None:
    """Sign a list as if `count` peers, named "member 0" and so on, had each joined by a single-use invitation."""
    roster, entries = founder.roster, []
    for number in range(count):
        name, serial = f"member {number}", roster.version + 2 * number + 1
        peer, invitation = key_of(name), key_of(f"invitation {number}")
        entries.append(ListEntry(peer, MEMBER, serial, serial + 1, name, invitation))
        entries.append(ListEntry(invitation, USED, serial, serial + 1, name, peer))
    network, version = roster.enrolment.network, roster.version + 2 * count
    founder.publish_member_list(MemberList.sign(roster.founder_key, network, version, 0, roster.lists[0], entries))
