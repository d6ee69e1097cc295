"""Determines a peer's network and access rules from its settings, its data directory and invitations.

A data directory belongs to one network once it has messages or members. Accepting an invitation is a transaction: the
peer uses the invitation's name and key provisionally, and stores them only when the join has succeeded.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from twisted.logger import Logger

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.interfaces import has_had_entries
from twisted_p2p.core.invitation import NETWORK, Invitation, member_prefix
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.core.links.samenetworkcheck import Screening
from twisted_p2p.core.memberlist.enrolment import Enrolment
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.queries import has_shared_baseline, known_peers
from twisted_p2p.errors import JoinError
from twisted_p2p.net.rosterstorage import StoredRoster
from twisted_p2p.settings import Settings
from twisted_p2p.store.accesscontrolfiles import AccessFiles
from twisted_p2p.store.invitationstore import InvitationStore
from twisted_p2p.store.networkstatefile import NetworkStateFile, fingerprint

MAX_FINGERPRINTS = 32
_OTHER_NETWORK = (
    "This peer already belongs to another network. To use this invitation, start a new peer with another --data-dir."
)
_ROTATED = " If its own network has a new key, ask for an invitation from a member that this peer has met."
_MERGE = " To merge the two open networks instead, join by address, with --join HOST:PORT."
_HAD_KEY = " Its network has a key: start it with --network-key-file."
_RETIRED = (
    "The invitation has an earlier key of this network, so this peer continues with its current key. If the network "
    "has returned to the earlier key, remove network.json from the data directory, and use the invitation again."
)

_log = Logger(namespace="p2p")


@attrs.define
class _PendingInvitation:
    """An invitation that is accepted but not yet stored.

    Attributes:
        network, keys, unverified_keys, enrolment: The values to restore on rollback.
        was_unused: The peer had no messages and no members when it accepted the invitation.
    """

    invitation: Invitation
    network: str
    keys: tuple[bytes, ...] = attrs.field(repr=False)
    unverified_keys: tuple[bytes, ...] = attrs.field(repr=False)
    enrolment: Enrolment
    was_unused: bool = True


class NetworkAdmission:
    """The network of one peer, and the rules for joining it.

    Attributes:
        network: The name of the network.
        access: The keys and the allow and deny lists.
        screening: The rules for unknown peers.
        state: The file `network.json`.
        members: The member lists.
        is_unsettled: Whether `settle` has an invitation or a key to store.
    """

    def __init__(self, settings: Settings) -> None:
        """Read the files that the user has named. Raises AccessError."""
        self._files = AccessFiles(settings.network_key_file, settings.allow_file, settings.deny_file)
        key_file = settings.network_key_file
        self._key_file = "" if key_file is None else fingerprint(os.fsencode(key_file))
        self.network = settings.network
        self.access = self._files.read(self.network)
        self.screening = Screening()
        self.state = NetworkStateFile(None)
        self.is_unsettled = False
        self.members = StoredRoster()
        self._invited = InvitationStore(None)
        self._pending: _PendingInvitation | None = None

    def open(self, folder: Path | None, peer: str) -> None:
        """Load the state of a data directory, if any, and continue in the network of its stored invitation.

        Raises:
            AccessError, DataDirError
        """
        self._invited, self.state = InvitationStore(folder), NetworkStateFile(folder)
        stored = self._invited.invitation
        if stored is not None and self.network in (NETWORK, stored.network):
            self.network, self.screening.inviters = stored.network, stored.members
            self.access = self.read()
            if stored.key and not (self._has_used([stored.key]) or len(self.state.state.keys) >= MAX_FINGERPRINTS):
                # Release 1.1.0 kept no key history, and a crash can come between the two writes of `settle`.
                self.state.update(keys=(*self.state.state.keys, fingerprint(stored.key)))
        self.members.open(folder, peer, self.network, self._invited, self.state)

    def read(self) -> AccessRules:
        """Read the access rules again. A key file takes precedence over an invitation. Raises AccessError."""
        access, stored = self._files.read(self.network, known=self.access.keys), self._invited.invitation
        if access.keys:
            return access
        if self._pending is not None:
            return attrs.evolve(access, keys=self.access.keys)
        if stored is not None and stored.key and stored.network == self.network:
            return attrs.evolve(access, keys=(stored.key,))
        return access

    def use(self, access: AccessRules) -> None:
        """Apply rules that `read` has returned. A key that changes in the key file of a running peer is a rotation."""
        self.access = access
        if self._pending is None and self.screening.unverified_keys:
            self.screening.unverified_keys = () if self._has_used(access.keys) else access.keys
        elif self._pending is None and self._key_file:
            self._record_keys()

    def check_start(self, core: PeerCore) -> None:
        """Compare the configuration with the log that the core has just loaded, before the core makes a connection.

        Raises:
            JoinError: An invitation that was accepted before the start is for another network.
        """
        early = self._pending
        self.roll_back()
        if not core.is_unused:
            self.network = core.network  # the log has confirmed the name
        state, keys = self.state.state, self.access.keys
        is_other_key = keys and state.keys and not self._has_used(keys) and self._key_file != state.key_file
        if is_other_key and not core.is_unused:
            self.screening.unverified_keys, self.is_unsettled = keys, True
        elif keys and (self._key_file or core.is_unused):
            self._record_keys(is_new_network=core.is_unused)
        if early is not None:
            self.accept(early.invitation, core)

    # --- invitations

    @property
    def pending(self) -> Invitation | None:
        """The invitation that is accepted but not yet stored."""
        return None if self._pending is None else self._pending.invitation

    def has_joined(self, invitation: Invitation) -> bool:
        """Return whether this peer has already had the name and key of the invitation, now or before a key rotation."""
        stored = self._invited.invitation
        if stored is not None and (stored.network, stored.key) == (invitation.network, invitation.key):
            return True
        return self._has_used([invitation.key])

    def accept(self, invitation: Invitation, core: PeerCore | None) -> None:
        """Use the name and key of an invitation until `settle` stores them or `roll_back` restores the previous ones.

        Args:
            core: The running core. None before the start: `check_start` then repeats the checks that need the log.
        Raises:
            JoinError: The invitation is for another network. Nothing has changed.
        """
        before = self._pending or _PendingInvitation(
            invitation, self.network, self.access.keys, self.screening.unverified_keys, self.members.roster.enrolment
        )
        self.members.check(invitation, before.enrolment)
        has_key = invitation.key in before.keys if before.keys else not invitation.key
        is_unused = core is None or core.is_unused
        is_retired = not (has_key or is_unused) and self._is_retired(invitation.key, before.keys)
        keys, unverified, is_stored = before.keys, before.unverified_keys, not is_retired
        if invitation.network == before.network and (has_key or is_retired):
            if core is not None and not (is_unused or invitation.key):
                is_stored = self._check_open_network(invitation, core)
            elif is_retired:
                _log.warn(_RETIRED)
        elif self._files.network_key is not None:
            if core is not None or not self._has_used([invitation.key]):
                raise JoinError(_OTHER_NETWORK)
        elif core is None or is_unused:
            keys = (invitation.key,) if invitation.key else ()
        elif invitation.network != before.network or not self._is_key_worth_trying(invitation, core):
            raise JoinError(_OTHER_NETWORK + _ROTATED * (invitation.network == before.network))
        else:
            # The previous keys stay valid, so that a wrong invitation does not end existing links.
            keys = (invitation.key, *before.keys) if invitation.key else ()
            unverified = () if self._has_used([invitation.key]) else (invitation.key,)
        self.network, self.access = invitation.network, attrs.evolve(self.access, keys=keys)
        self.screening.unverified_keys = unverified
        self.screening.add_invitation(invitation)
        if is_stored or (invitation.founder and before.enrolment.covers(invitation)):
            self.members.enrol(invitation, before.enrolment)
        self._set_pending(attrs.evolve(before, invitation=invitation, was_unused=is_unused) if is_stored else None)

    def _check_open_network(self, invitation: Invitation, core: PeerCore) -> bool:
        """Return whether an open network's invitation is recognised as ours; False if there is no evidence either way.

        Raises:
            JoinError: Its ids or its founder show that the network is not ours.
        """
        if self._is_recognised(invitation, core):
            return True
        if core.lacks_key:
            raise JoinError(_OTHER_NETWORK + _HAD_KEY)
        if not self._known_prefixes(core):
            return True  # a peer that has always been alone takes its messages to its first network
        if invitation.members or (invitation.founder and self._invited.founder(has_begun=False)):
            raise JoinError(_OTHER_NETWORK + _MERGE)
        return False

    def _is_key_worth_trying(self, invitation: Invitation, core: PeerCore) -> bool:
        """Return whether a known member might prove the invitation's key. Those of release 1.1.0 name no members."""
        if self._has_used([invitation.key]):
            return True
        return bool(self._known_prefixes(core)) and (not invitation.members or self._is_recognised(invitation, core))

    def _is_recognised(self, invitation: Invitation, core: PeerCore) -> bool:
        """Return whether an invitation names our founder or a known member. It is unsigned, so this proves nothing."""
        if invitation.founder and invitation.founder == self._invited.founder(has_begun=False):
            return True
        known = {*self._known_prefixes(core), member_prefix(core.peer)}
        return invitation == self._invited.invitation or not known.isdisjoint(invitation.members)

    def _known_prefixes(self, core: PeerCore) -> set[str]:
        stored = self._invited.invitation
        peers = known_peers(core)
        return {*map(member_prefix, peers), *(stored.members if stored is not None else ())}

    def settle(self, core: PeerCore) -> bool:
        """Store the pending invitation or the unverified key, if the join has succeeded. Returns whether it has.

        A broadcast also commits a new peer to the invitation's network: the message is signed and meant for it.

        Raises:
            DataDirError: The invitation can't be stored. The peer stays in its network until it stops.
        """
        pending = self._pending
        if self.screening.unverified_keys:
            return False
        if pending is not None and not (
            has_shared_baseline(core) or (pending.was_unused and has_had_entries(core.log))
        ):
            return False
        self._set_pending(None)
        if pending is None:
            self._record_keys()
            return True
        invitation = pending.invitation
        if invitation.key and self._files.network_key is None:
            self.access = attrs.evolve(self.access, keys=(invitation.key,))
        self.screening.inviters = invitation.members
        # The next start can add the stored invitation's key to the history, but not the reverse.
        try:
            self.members.save()  # first, because the stored invitation lacks the secret for this peer's redemption
        finally:
            self._invited.save(self.members.without_secret(invitation))
        self._record_keys(is_new_network=pending.was_unused)
        return True

    def roll_back(self) -> None:
        """Discard the pending invitation, if there is one."""
        pending = self._pending
        if pending is not None:
            self.network, self.access = pending.network, attrs.evolve(self.access, keys=pending.keys)
            self.screening.unverified_keys = pending.unverified_keys
            self.members.roster.enrol(pending.enrolment)
            self._set_pending(None)

    def _set_pending(self, pending: _PendingInvitation | None) -> None:
        self._pending = pending
        self.screening.is_provisional = pending is not None
        self.is_unsettled = pending is not None or bool(self.screening.unverified_keys)

    def invitation(
        self, addresses: Sequence[tuple[str, int]], last_day: int, is_founder: bool, members: Sequence[str] = ()
    ) -> Invitation:
        """Make an invitation. Raises DataDirError.

        Args:
            addresses: Where newcomers can join.
            last_day: As in `Invitation`.
            is_founder: This peer has created the network.
            members: The ids of this peer and some other members.
        """
        pending = self._pending
        keys = self.access.keys if pending is None or pending.was_unused else pending.keys
        roster, prefixes = self.members.roster, tuple(map(member_prefix, members))
        founder = self._invited.founder(has_begun=is_founder and not roster.is_enforcing)
        if pending is None:
            self.members.set_founder(self.network, self._invited)
        founder, version = roster.enforced_founder or founder, max(roster.version, roster.enrolment.min_version)
        return Invitation(addresses, self.network, next(iter(keys), b""), founder, last_day, prefixes, version)

    # --- key history

    def _has_used(self, keys: Sequence[bytes]) -> bool:
        return any(fingerprint(key) in self.state.state.keys for key in keys)

    def _is_retired(self, key: bytes, current: Sequence[bytes]) -> bool:
        """Return whether one of the current keys has replaced this key."""
        history = self.state.state.keys
        later = history[history.index(fingerprint(key)) + 1 :] if self._has_used([key]) else ()
        return any(fingerprint(each) in later for each in current)

    def _record_keys(self, is_new_network: bool = False) -> None:
        history = () if is_new_network else self.state.state.keys
        current = [fingerprint(key) for key in reversed(self.access.keys)]
        merged = (*(each for each in history if each not in current), *current)
        self.state.update(keys=merged[-MAX_FINGERPRINTS:], key_file=self._key_file)
