"""Keeps the links of a private group apart from those of a namesake: another group with the same name.

Any peer can advertise a group's name, so members dial peers that they know nothing about. The dialler's HELLO comes
first, before the listener has proven anything.
"""

import msgspec

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability_format import enforces_any_list, enforces_list_of
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.memberlist.signed_list import is_by_founder
from twisted_p2p.core.wire import Hello


def without_private_data(hello: Hello, membership: Membership) -> Hello:
    """Return a HELLO for a peer that may be an outsider: without our metadata, and without our entry on the list.

    A member that we do not know has a newer list or a newer invitation. Its list then admits us without that entry.
    """
    shown = hello.credentials
    credentials = msgspec.structs.replace(shown, proof=None, attestation=None) if shown else shown
    return msgspec.structs.replace(hello, record=membership.own_without_metadata(), credentials=credentials)


def is_from_namesake(hello: Hello, roster: Roster, membership: Membership, is_inbound: bool) -> bool:
    """Return whether a HELLO is from a private group that is not ours."""
    more, proof = hello.record.more, hello.credentials.proof if hello.credentials else None
    if not enforces_any_list(more):
        return False
    if founder := roster.enforced_founder:
        return not enforces_list_of(more, founder) or (proof is not None and not is_by_founder(proof.head, founder))
    # If our public group has become private, its members respond to our HELLO, and their new records reach us. An older
    # record proves nothing: its peer may have left our group for a private one.
    known = membership.entries.get(hello.record.peer)
    return is_inbound and (proof is None or known is None or not enforces_any_list(known.record.more))
