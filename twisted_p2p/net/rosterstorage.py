"""Keeps a peer's roster in step with its invitation and with its data directory."""

from __future__ import annotations

from pathlib import Path

import attrs
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from twisted_p2p.core.invitation import Invitation, TicketKind
from twisted_p2p.core.memberlist.enrolment import Enrolment
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.memberlist.signedlist import MemberList
from twisted_p2p.errors import DataDirError, JoinError, MembershipError
from twisted_p2p.store.identity import Ed25519Signer, Ed25519Verifier
from twisted_p2p.store.invitationstore import InvitationStore
from twisted_p2p.store.memberlistfiles import MemberListFiles
from twisted_p2p.store.networkstatefile import NetworkStateFile

SAVE_RETRY_DELAY = 10.0
"""Seconds between attempts to store the roster after a failure."""
_MISSING = (
    "{folder} has no usable member list, so this peer connects only to members with version {version} or later. If no "
    "member has that version, restore the file members from a backup, or remove network.json."
)

_log = Logger(namespace="p2p")


class StoredRoster:
    """The roster of one peer on real sockets. Without a data directory, it exists only in memory."""

    def __init__(self) -> None:
        self.roster = Roster("", Ed25519Verifier())
        self._files: MemberListFiles | None = None
        self._state = NetworkStateFile(None)
        self._stored: object = None
        """The lists and the enrolment that were stored last."""
        self._retry: IDelayedCall | None = None

    def open(
        self, folder: Path | None, peer: str, network: str, invited: InvitationStore, state: NetworkStateFile
    ) -> None:
        """Load the roster of the peer with this id. Raises DataDirError."""
        self.roster.peer, self._state = peer, state
        listed_network, listed_founder, version = state.state.member_list
        enforced = bytes.fromhex(listed_founder) if listed_network == network else b""
        self._files = None if folder is None else MemberListFiles(folder)
        if self._files is not None and invited.invitation is None:
            # The list names its founder, so the network stays closed if founder.key was moved away or replaced.
            self.roster.enrol(Enrolment(network, self._files.founder(network) or enforced))
        self.set_founder(network, invited)
        if self._files is not None:
            self._files.load(self.roster)
        enrolment = self.roster.enrolment
        if enforced and enforced == enrolment.founder and not self.roster.lists:
            _log.warn(_MISSING, folder=folder, version=version)
            # An expelled peer could offer an older list, and then read the log.
            self.roster.enrol(attrs.evolve(enrolment, min_version=max(version, enrolment.min_version)))
        self._note_list(self.roster.lists)

    def _note_list(self, lists: tuple[MemberList, ...]) -> None:
        if lists:
            enrolment = self.roster.enrolment
            self._state.update(member_list=(enrolment.network, enrolment.founder.hex(), lists[0].head.version))

    def set_founder(self, network: str, invited: InvitationStore) -> None:
        """Take the founder from the stored invitation or founder key, unless the roster already has a founder."""
        self.roster.stored_key, stored = invited.founder_key, invited.invitation
        if not self.roster.enrolment.founder and (stored is None or stored.network == network):
            version = stored.list_version if stored else 0
            self.roster.enrol(Enrolment(network, invited.founder(has_begun=False), version))

    # --- invitations

    def check(self, invitation: Invitation, settled: Enrolment) -> None:
        """Raise JoinError if this peer cannot use an invitation. `settled` excludes any provisional invitation."""
        if invitation.ticket and invitation.ticket.kind is TicketKind.SINGLE_USE and self._files is None:
            raise JoinError(
                "This invitation can be used only once, so the peer needs a data directory to keep its membership. "
                "Give it --data-dir DIR (in Python: data_dir), or ask for a multi-use invitation. The invitation was "
                "not used."
            )
        if self._has_list(settled) and not settled.covers(invitation):
            raise JoinError(
                "This peer is on the member list of another network. To use this invitation, start a new peer with "
                "another --data-dir. If this peer has started a second list by mistake, stop it, remove founder.key, "
                "members and network.json from its data directory, and use the invitation again."
            )

    def _has_list(self, settled: Enrolment) -> bool:
        return self.roster.is_enforcing and self.roster.enrolment.founder == settled.founder

    def enrol(self, invitation: Invitation, settled: Enrolment) -> None:
        """Use an invitation. One that names no founder replaces ours, unless we enforce that founder's list."""
        base = settled if invitation.founder or self._has_list(settled) else Enrolment()
        self.roster.enrol(base.after(invitation, self.roster.peer, Ed25519Signer.from_seed))

    def without_secret(self, invitation: Invitation) -> Invitation:
        """Return the accepted invitation as it is stored: a thief cannot use it, and release 1.1.0 can read it."""
        enrolment = self.roster.enrolment
        if not self.roster.is_enforcing:
            return invitation
        return attrs.evolve(invitation, ticket=None, founder=enrolment.founder, list_version=enrolment.min_version)

    # --- storing

    def save(self) -> None:
        """Store the roster, if the network has a list. Raises DataDirError."""
        if self._files is not None and self.roster.is_enforcing:
            self._save_lists(self._files, self.roster.lists)
            self._files.save_redemptions(self.roster)

    def _save_lists(self, files: MemberListFiles, lists: tuple[MemberList, ...]) -> None:
        if (lists, self.roster.enrolment) != self._stored:
            files.save_lists(self.roster, lists)
            self._stored = lists, self.roster.enrolment
            self._note_list(lists)

    def save_or_retry(self, clock: IReactorTime) -> None:
        """Store a change that has come from another peer. After a failure, log it once and keep trying."""
        has_failed = self._retry is not None
        self.stop()
        try:
            self.save()
        except DataDirError as error:
            if not has_failed:
                _log.error("Cannot store the member list, so a restart would use an older one. {error}", error=error)
            self._retry = clock.callLater(SAVE_RETRY_DELAY, self.save_or_retry, clock)

    def stop(self) -> None:
        """Stop retrying."""
        retry, self._retry = self._retry, None
        if retry is not None and retry.active():
            retry.cancel()

    def add_own_list(self, signed: MemberList) -> None:
        """Store a list that this peer has signed, and only then add it. Raises DataDirError, MembershipError."""
        if self._files is None:
            raise MembershipError(
                "The founder needs a data directory, because the member list cannot be changed without the key that is "
                "stored there. Create the network with --data-dir DIR (in Python: data_dir)."
            )
        self._save_lists(self._files, self.roster.lists_with(signed))
        self.roster.add_list(signed)
