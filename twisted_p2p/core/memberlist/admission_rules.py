"""Decides from the entries of a member list whether a peer is admitted, and names the cause if it is not."""

import enum
from collections.abc import Callable

from twisted_p2p.core.memberlist.entry_kinds import EXPELLED, MEMBER, OPEN_INVITATIONS, PEER_KINDS, REVOKED, USED
from twisted_p2p.core.wire import ListEntry

EntryLookup = Callable[[str], ListEntry | None]
"""Returns the entry that applies to a key."""


class Denial(enum.StrEnum):
    """Why the member list does not admit a peer. The value is sent in the `detail` field of `#BYE`."""

    NOT_A_MEMBER = "not-a-member"
    EXPELLED = "expelled"
    INVITATION_USED = "invitation-used"  # another peer has used the single-use invitation
    INVITATION_REVOKED = "invitation-revoked"
    INVITATION_UNKNOWN = "invitation-unknown"  # the invitation is forged, or the refusing peer's list is older
    INVITATION_VALID = "invitation-valid"  # the peer has only asked whether an invitation is valid
    LIST_FULL = "member-list-full"
    UNPROVEN = "membership-unproven"  # the refusing peer lacks the current list, and received no proof of membership
    LIST_LOST = "member-list-lost"  # the peer is a member, but has stopped enforcing the list


FINAL_DENIALS = (Denial.EXPELLED, Denial.INVITATION_USED, Denial.INVITATION_REVOKED)
"""The denials that only a new invitation can end."""


def listing_denial(peer: str, lookup: EntryLookup) -> Denial | None:
    """Return why the entries do not make `peer` a member, or None if they do."""
    entry = lookup(peer)
    if entry is None or entry.kind not in PEER_KINDS:
        return Denial.NOT_A_MEMBER
    if entry.kind == EXPELLED:
        return Denial.EXPELLED
    invitation = lookup(entry.via) if entry.via else None
    if invitation is not None and (denial := _closed_invitation_denial(invitation, peer)):
        return denial
    return None if entry.kind == MEMBER else Denial.NOT_A_MEMBER


def redemption_denial(peer: str, key: str, lookup: EntryLookup) -> Denial | None:
    """Return why the entries do not let `peer` use the invitation with this key, or None if they do."""
    entry, invitation = lookup(peer), lookup(key)
    if entry is not None and entry.kind not in PEER_KINDS:
        return Denial.NOT_A_MEMBER  # the id is an invitation's key, whose entry must not be replaced
    if invitation is None:
        return Denial.INVITATION_UNKNOWN
    if entry is not None and entry.kind == EXPELLED and invitation.serial <= entry.serial:
        return Denial.EXPELLED
    if invitation.kind in OPEN_INVITATIONS:
        return None
    return _closed_invitation_denial(invitation, peer) or Denial.INVITATION_UNKNOWN


def _closed_invitation_denial(invitation: ListEntry, peer: str) -> Denial | None:
    if invitation.kind == REVOKED:
        return Denial.INVITATION_REVOKED
    return Denial.INVITATION_USED if invitation.kind == USED and invitation.via != peer else None
