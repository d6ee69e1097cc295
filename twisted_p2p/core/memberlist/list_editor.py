"""Prepares and signs the next version of the member list, on a peer that has the founder's key."""

from collections.abc import Callable, Iterable, Mapping
from hashlib import sha256

from msgspec.structs import replace

from twisted_p2p.core.interfaces import ISigner
from twisted_p2p.core.memberlist.admission_rules import listing_denial
from twisted_p2p.core.memberlist.entry_kinds import (
    ACTIVE_KINDS,
    EXPELLED,
    INACTIVE_KINDS,
    LAPSED,
    MAX_MEMBERS,
    MEMBER,
    MULTI_USE,
    PEER_KINDS,
    REVOKED,
    SINGLE_USE,
    USED,
)
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.memberlist.signed_list import MemberList
from twisted_p2p.core.wire import LIST_ENTRIES_MAX, ListEntry, ListHead, find_defect
from twisted_p2p.errors import MembershipError

_SPARE_ENTRIES = 1_000
"""How many inactive entries are dropped beyond the necessary number, because dropping rehashes the whole list."""


def invitation_seed(founder_key: ISigner, name: str, serial: int) -> bytes:
    """Derive the secret of an invitation. Ed25519 signatures are deterministic, and this one is never published."""
    return sha256(founder_key.sign(f"p2p invitation secret\n{serial}\n{name}".encode()).encode()).digest()


def _refuse_defect(defect: str) -> None:
    if defect:
        raise MembershipError(
            f"The member list was not changed, because other peers would reject the new one: {defect}. Report this as "
            "a bug."
        )


class ListEditor:
    """A draft of the next list. It starts as the merger of the roster's lists, with the pending peers as members.

    The result depends only on the roster, so two holders of the key that know the same sign the same list.

    Args:
        is_alive: Returns whether a peer is running. If the list is full, absent members of multi-use invitations make
            room.

    Attributes:
        entries: The entries of the draft, by key.
        version: The version of the draft.
    """

    def __init__(self, roster: Roster, founder_key: ISigner, is_alive: Callable[[str], bool]) -> None:
        self._roster, self._key, self._is_alive = roster, founder_key, is_alive
        self._base = next(iter(roster.lists), None)
        self.entries, self.version = roster.entries(), roster.version + 1
        self._changed: dict[str, ListEntry] = {}
        self._active = sum(entry.kind in ACTIVE_KINDS for entry in self.entries.values())
        self._absent: list[ListEntry] | None = None
        for key in roster.disputed_keys():
            if key in self.entries:
                self._put(self.entries[key])
            elif (dropped := roster.lists[0].get(key)) is not None and dropped.kind in ACTIVE_KINDS:
                self.remove([dropped])
        self._lapse_members_of_closed_invitations()
        for peer, redemption in sorted(roster.pending.items()):
            self._add_invited(peer, self.entries[redemption.invitation])

    @property
    def has_changes(self) -> bool:
        """Whether the draft differs from the roster's only list."""
        return bool(self._changed) or len(self._roster.lists) > 1

    def add_members(self, names: Mapping[str, str]) -> None:
        """Add members without an invitation, from their names by peer id. Raises MembershipError."""
        for peer, name in names.items():
            self._require_room()
            self._put(ListEntry(peer, MEMBER, self.version, self.version, name))

    def require_enforcement(self, peers: Iterable[str]) -> None:
        """Record that these members enforce the list. Those that have used an invitation are known to do so."""
        for peer in peers:
            entry = self.entries.get(peer)
            if entry is not None and entry.kind == MEMBER and not entry.via:
                self._put(replace(entry, via=peer))

    def lapse_fleet_members(self, is_gone: Callable[[str], bool]) -> None:
        """Drop the members of multi-use invitations that are gone. One that returns redeems its invitation again."""
        for entry in self._fleet_members():
            if is_gone(entry.key):
                self._put(replace(entry, kind=LAPSED))

    def _fleet_members(self) -> list[ListEntry]:
        """Return the members of multi-use invitations, apart from those that this draft has added."""
        fleets = {entry.key for entry in self.entries.values() if entry.kind == MULTI_USE}
        members = (entry for entry in self.entries.values() if entry.kind == MEMBER and entry.via in fleets)
        return [entry for entry in members if entry.version < self.version]

    def add_invitation(self, key: str, name: str, is_multi_use: bool) -> None:
        """Add an invitation with this public key. Raises MembershipError."""
        self._require_room()
        self._put(ListEntry(key, MULTI_USE if is_multi_use else SINGLE_USE, self.version, self.version, name))

    def remove(self, entries: Iterable[ListEntry]) -> None:
        """Expel members, and revoke invitations. The members of a revoked invitation need no change of their own."""
        for entry in entries:
            if entry.kind in PEER_KINDS:
                self._put(replace(entry, kind=EXPELLED, serial=self.version))
            else:
                self._put(replace(entry, kind=REVOKED))

    def sign(self) -> MemberList:
        """Return the draft as a signed list. Raises MembershipError if its readers would reject it."""
        floor = max((each.head.floor for each in self._roster.lists), default=0)
        if len(self.entries) > LIST_ENTRIES_MAX:
            inactive = sorted(entry.version for entry in self.entries.values() if entry.kind in INACTIVE_KINDS)
            floor = max([floor, *inactive[: len(self.entries) - LIST_ENTRIES_MAX + _SPARE_ENTRIES]])
        network = self._roster.enrolment.network
        # Members ban a peer that sends an invalid list, and the founder could neither load nor replace it. The
        # unchanged entries have passed this check, or a decoder.
        changes = [*self._changed.values()]
        _refuse_defect(find_defect(changes, list[ListEntry]))
        signed = MemberList.sign(self._key, network, self.version, floor, self._base, changes)
        _refuse_defect(find_defect(signed.head, ListHead))
        return signed

    def _put(self, entry: ListEntry) -> None:
        before = self.entries.get(entry.key)
        self._active += (entry.kind in ACTIVE_KINDS) - (before is not None and before.kind in ACTIVE_KINDS)
        self.entries[entry.key] = self._changed[entry.key] = replace(entry, version=self.version)

    def _lapse_members_of_closed_invitations(self) -> None:
        """Make these members inactive, so that they stay out when their invitation's entry is dropped."""
        for entry in [*self.entries.values()]:
            if entry.kind == MEMBER and listing_denial(entry.key, self.entries.get) is not None:
                self._put(replace(entry, kind=LAPSED))

    def _add_invited(self, peer: str, invitation: ListEntry) -> None:
        """List a peer that has redeemed an invitation. Without room, it stays admitted by its pending redemption."""
        if invitation.kind == SINGLE_USE:
            self._put(replace(invitation, kind=USED, via=peer))
        elif not self._make_room():
            return
        former = self.entries.get(peer)
        serial = max(invitation.serial, former.serial if former else 0)
        self._put(ListEntry(peer, MEMBER, serial, self.version, invitation.name, invitation.key))

    def _require_room(self) -> None:
        if not self._make_room():
            raise MembershipError(
                f"The member list is full: it holds at most {MAX_MEMBERS:,} members and invitations. Expel a member, "
                "or revoke an invitation."
            )

    def _make_room(self) -> bool:
        """Return whether another active entry fits. If necessary, drop an absent member of a multi-use invitation.

        Programs without a data directory have a new id at each start. A dropped peer that returns redeems its
        invitation again.
        """
        if self._active >= MAX_MEMBERS and self._absent is None:
            absent = (entry for entry in self._fleet_members() if not self._is_alive(entry.key))
            self._absent = sorted(absent, key=lambda entry: (entry.version, entry.key), reverse=True)
        while self._active >= MAX_MEMBERS and self._absent:
            self._put(replace(self._absent.pop(), kind=LAPSED))
        return self._active < MAX_MEMBERS
