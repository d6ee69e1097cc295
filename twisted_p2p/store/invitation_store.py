"""Persists the invitation with which a peer joined. It contains the network key and identifies the founder."""

from pathlib import Path

from twisted_p2p.core.invitation import FOUNDER_BYTES, Invitation, read_invitation
from twisted_p2p.errors import BadAddress, DataDirError
from twisted_p2p.store.datadir import data_dir_errors, write_file
from twisted_p2p.store.identity import Ed25519Signer
from twisted_p2p.store.presence import is_present

_INVITATION, _FOUNDER = "invitation", "founder.key"


class InvitationStore:
    """A peer's invitation, and the founder key if this peer created the network.

    Args:
        folder: The data directory. None keeps everything in memory.

    Raises:
        DataDirError: The stored files cannot be read.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self.invitation: Invitation | None = None
        self.founder_key: Ed25519Signer | None = None
        if folder is not None:
            with data_dir_errors(folder):
                file, own = folder / _INVITATION, folder / _FOUNDER
                try:
                    if is_present(file):
                        self.invitation = read_invitation(file.read_text(encoding="ascii", errors="replace"))
                except BadAddress as error:
                    raise DataDirError(f"Cannot read the file {file}. {error}") from None
                if is_present(own):
                    self.founder_key = self._read_founder_key(own)

    @staticmethod
    def _read_founder_key(file: Path) -> Ed25519Signer:
        try:
            return Ed25519Signer.from_seed(bytes.fromhex(file.read_text(encoding="ascii", errors="replace")))
        except ValueError:
            raise DataDirError(f"The key {file} is damaged. Restore it from a backup, or remove it.") from None

    def save(self, invitation: Invitation) -> None:
        """Store the invitation with which this peer joined. After a DataDirError it is held in memory only."""
        is_new, self.invitation = invitation != self.invitation, invitation
        if is_new and self._folder is not None:
            if not invitation.is_readable():  # The file would prevent the next start.
                raise DataDirError("The invitation is too long, or has an invalid field. Ask for a new one.")
            with data_dir_errors(self._folder):
                write_file(self._folder / _INVITATION, f"{invitation.line()}\n", 0o600)

    def founder(self, has_begun: bool) -> bytes:
        """Return the id of the network's founder, or b"" if it is unknown. Raises DataDirError.

        Args:
            has_begun: Whether this peer created the network. If so, the first call generates the founder key.
        """
        if self.invitation is not None:
            return self.invitation.founder
        if self.founder_key is None and has_begun:
            signer = Ed25519Signer()
            if self._folder is not None:
                with data_dir_errors(self._folder):
                    write_file(self._folder / _FOUNDER, f"{signer.seed.hex()}\n", 0o600)
            self.founder_key = signer
        return bytes.fromhex(self.founder_key.peer)[:FOUNDER_BYTES] if self.founder_key else b""
