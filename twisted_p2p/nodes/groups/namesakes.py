"""Keeps the local state of a private group apart from that of a namesake: another group with the same name.

Both have one network name, so each accepts the other's signatures. The handshake keeps their links apart (see
`core.links.namesakes`). The rules here keep one data directory from serving first one of them and then the other.

No message, dictionary write, file or metadata passes between the two. Members resume their group after an absence of
any length, and list the namesake's peers in `unreachable`. A peer that has met members of a namesake, or has broadcast
in one, cannot use an invitation until that data is set aside. `replacement` does that for a public namesake.
"""

from pathlib import Path

import attrs

from twisted_p2p.core import queries
from twisted_p2p.core.directory.reachability_format import enforces_list_of
from twisted_p2p.core.interfaces import has_had_entries
from twisted_p2p.core.invitation import Invitation, group_of
from twisted_p2p.core.joining import view as join_view
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import JoinError
from twisted_p2p.store.datadir import data_dir_errors, make_durable_folder, write_file
from twisted_p2p.store.dictionary_db import DictionaryDatabase
from twisted_p2p.store.presence import may_be_present

_OTHER_GROUP = (
    "This peer has the data of another group named {name}, and the two must not mix. To use "
    "this invitation, leave the group, move groups/{name} out of the peer's data directory, and join again. The "
    "invitation was not used."
)


@attrs.define(eq=False)
class PrivateMarker:
    """The record that a name belongs to a private group. Without a data directory, it lasts until the peer stops."""

    path: Path | None
    _is_in_memory: bool = False

    def exists(self) -> bool:
        """Return whether the name is marked, or may be. The user may delete the file at any time."""
        return self._is_in_memory or (self.path is not None and may_be_present(self.path))

    def create(self) -> None:
        """Mark the name. After a DataDirError, it is marked in memory only."""
        self._is_in_memory = True
        if self.path is not None:
            with data_dir_errors(self.path.parent):
                make_durable_folder(self.path.parent)
                write_file(self.path, "", 0o600)
            self._is_in_memory = False

    def remove(self) -> None:
        """Delete the mark. Raises DataDirError."""
        self._is_in_memory = False
        if self.path is not None:
            with data_dir_errors(self.path.parent):
                self.path.unlink(missing_ok=True)


def _has_been_member(core: PeerCore) -> bool:
    return queries.is_founder(core) or join_view.has_met_peers(core)


def has_private_files(core: PeerCore) -> bool:
    """Return whether a group's directory has the log of a private group, or a founder's key without its log."""
    has_only_key = queries.roster_of(core).founder_key is not None and not _has_been_member(core)
    return has_only_key or queries.has_had_member_list(core)


def has_group_data(core: PeerCore) -> bool:
    """Return whether this peer has met members of some group of this name, or has broadcast in one."""
    return bool(queries.known_peers(core)) or (has_had_entries(core.log) and _has_been_member(core))


def has_foreign_writes(shell: IPeerShell) -> bool:
    """Return whether a stored dictionary has another peer's write, which can outlast the log. Raises DataDirError."""
    stored: DictionaryDatabase | None = shell.dictionaries
    if stored is None:
        return False
    batches = (rows for name in stored.names_with_entries() for rows in stored.read(name))
    return any(writer != shell.peer for rows in batches for _, _, _, writer, _ in rows)


def has_other_data(shell: IPeerShell, invitation: Invitation) -> bool:
    """Return whether this peer has the data of another group than that of an invitation."""
    core = shell.core
    if founder := queries.roster_of(core).enforced_founder:
        return invitation.founder not in (founder, b"") and _has_been_member(core)
    is_unrelated = bool(invitation.list_version) and not _is_same_group(core, invitation)
    return is_unrelated and (has_group_data(core) or has_foreign_writes(shell))


def check_invitation(shell: IPeerShell, invitation: Invitation) -> None:
    """Raise JoinError if an invitation would take this peer's data from a private group to a namesake, or back."""
    if has_other_data(shell, invitation):
        raise JoinError(_OTHER_GROUP.format(name=group_of(shell.core.network)))


def _is_same_group(core: PeerCore, invitation: Invitation) -> bool:
    """Return whether the directory of a peer without a member list shows that it is in the group of an invitation.

    The peer has then lost the list, or its public group has become private. It is listed, so it needs no ticket.
    """
    entries = queries.directory_of(core).entries
    enforcing = {peer for peer, each in entries.items() if enforces_list_of(each.record.more, invitation.founder)}
    if invitation.ticket is not None and entries.keys() - enforcing - {core.peer}:
        return False
    # A public group's stored directory may list peers that have refused it. Only a neighbour has admitted it.
    return bool(enforcing if queries.has_had_member_list(core) else enforcing & queries.recent_neighbours(core))
