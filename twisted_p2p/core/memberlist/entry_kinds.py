"""The kinds of entries on a member list, and the order that decides between two entries for one key."""

from twisted_p2p.core.wire import ListEntry

MEMBER = "member"
EXPELLED = "expelled"
"""A former member. Only an invitation that was issued after the expulsion admits it again."""
LAPSED = "lapsed"
"""A former member whose invitation was revoked, or that was dropped for lack of room. Any invitation admits it."""
SINGLE_USE, MULTI_USE = "single-use", "multi-use"
USED, REVOKED = "used", "revoked"

OPEN_INVITATIONS = (SINGLE_USE, MULTI_USE)
ACTIVE_KINDS = (MEMBER, *OPEN_INVITATIONS)
PEER_KINDS = (MEMBER, EXPELLED, LAPSED)
INACTIVE_KINDS = (EXPELLED, LAPSED, USED, REVOKED)
"""The kinds that are dropped when the list is too long. Entries of unknown kinds are kept, and have no effect."""

MAX_MEMBERS = 20_000
"""The maximum number of members and open invitations on a list."""
_SEVERITY = {USED: 1, REVOKED: 2, EXPELLED: 2}


def entry_rank(entry: ListEntry) -> tuple[int, int, int, str, str, str]:
    """Return the sort key among the entries for one key. The highest entry applies.

    A member's serial is that of its invitation, however late it was put on a list. An expulsion therefore wins against
    a copy of the founder's key that has not learned of it, and loses only against a later invitation.
    """
    return entry.serial, _SEVERITY.get(entry.kind, 0), entry.version, entry.kind, entry.via, entry.name
