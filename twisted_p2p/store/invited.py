"""What a peer keeps of the invitation by which it has joined: the network's key, and who has founded the network."""

from __future__ import annotations

from pathlib import Path

from twisted_p2p.core.invitation import FOUNDER_BYTES, Invitation, read_invitation
from twisted_p2p.errors import BadAddress, DataDirError
from twisted_p2p.store.datadir import ours, write_file
from twisted_p2p.store.identity import Ed25519Signer

_INVITATION, _FOUNDER = "invitation", "founder.key"


class Invited:
    """The invitation of one peer, and the key of the founder if that is this peer.

    Args:
        folder: the data directory; None: all is forgotten at the end.
    Raises:
        DataDirError: what was kept can't be read.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self.invitation: Invitation | None = None
        self._own = b""
        if folder is not None:
            with ours(folder):
                file, own = folder / _INVITATION, folder / _FOUNDER
                try:
                    if file.exists():
                        self.invitation = read_invitation(file.read_text(encoding="ascii", errors="replace"))
                except BadAddress as error:
                    raise DataDirError(f"The file {file} can't be read. {error}") from None
                if own.exists():
                    self._own = self._name_of(own)

    @staticmethod
    def _name_of(file: Path) -> bytes:
        try:
            signer = Ed25519Signer.from_seed(bytes.fromhex(file.read_text(encoding="ascii", errors="replace")))
        except ValueError:
            raise DataDirError(f"The key {file} is damaged: put back a copy of it, or remove it.") from None
        return bytes.fromhex(signer.peer)[:FOUNDER_BYTES]

    def keep(self, invitation: Invitation) -> None:
        """Store the invitation by which this peer has joined. After a DataDirError it is kept in memory only."""
        is_new, self.invitation = invitation != self.invitation, invitation
        if is_new and self._folder is not None:
            with ours(self._folder):
                write_file(self._folder / _INVITATION, f"{invitation.line()}\n", 0o600)

    def founder(self, has_begun: bool) -> bytes:
        """Who has founded the network; b"" if that is not known.

        Args:
            has_begun: whether this peer has begun the network. Then it draws the founder's key, once.
        Raises:
            DataDirError
        """
        if self.invitation is not None:
            return self.invitation.founder
        if not self._own and has_begun:
            signer = Ed25519Signer()
            if self._folder is not None:
                with ours(self._folder):
                    write_file(self._folder / _FOUNDER, f"{signer.seed.hex()}\n", 0o600)
            self._own = bytes.fromhex(signer.peer)[:FOUNDER_BYTES]
        return self._own
