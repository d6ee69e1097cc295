"""The file `network.json` in a data directory: the peer's ports, its trusted LANs, and fingerprints of its keys."""

import hmac
from pathlib import Path
from typing import Annotated, Any

import msgspec
from twisted.logger import Logger

from twisted_p2p.core.wire import Number
from twisted_p2p.errors import DataDirError
from twisted_p2p.store.datadir import data_dir_errors, write_file
from twisted_p2p.store.presence import is_present

FILE_NAME = "network.json"
_FounderHex = Annotated[str, msgspec.Meta(pattern=r"^(?:[0-9a-f]{32})?\Z")]

_log = Logger(namespace="p2p")


def fingerprint(key: bytes) -> str:
    """Return a short identifier of a network key that does not reveal the key."""
    return hmac.digest(key, b"p2p key fingerprint", "sha256")[:8].hex()


class PublicPort(msgspec.Struct, frozen=True):
    """The first port that a router has mapped, with the peer's `--port` and `--advertise` at that time, as text."""

    port: Annotated[int, msgspec.Meta(ge=1, le=65_535)]
    options: str


class NetworkState(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of the file (format 1). Readers ignore unknown fields.

    Attributes:
        port: The port that the system chose at the last start with port 0.
        lans: The trusted LANs, oldest first, each as (subnet, gateway, gateway's MAC address).
        keys: Fingerprints of the keys that this directory's network has had, oldest first.
        key_file: Fingerprint of the path of the key file from which the newest keys were read.
        member_list: The network, the founder and the version of the stored member list, in case that file is lost.
        public_port: A `PublicPort`. It is validated on use, so that a damaged value does not prevent the start.
    """

    port: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0
    lans: tuple[tuple[str, str, str], ...] = ()
    keys: tuple[str, ...] = ()
    key_file: str = ""
    member_list: tuple[str, _FounderHex, Number] = ("", "", 0)
    public_port: Any = None

    def public_port_for(self, options: str) -> int:
        """Return the stored public port, or 0 if it is missing or damaged, or belongs to other options."""
        try:
            stored = msgspec.convert(self.public_port, PublicPort, from_attributes=True)
        except msgspec.ValidationError:
            return 0
        return stored.port if stored.options == options else 0


class NetworkStateFile:
    """Reads and updates the state.

    Args:
        folder: The data directory; None keeps the state in memory.
    Raises:
        DataDirError: The file can't be read.
    """

    def __init__(self, folder: Path | None) -> None:
        self.path = None if folder is None else folder / FILE_NAME
        self.state = NetworkState()
        if self.path is not None:
            with data_dir_errors(self.path.parent):
                if is_present(self.path):
                    self.state = _decode(self.path)

    def update(self, **changes: object) -> None:
        """Change fields of the state. A failed write is only logged, so that a peer can start on a full disk."""
        before, self.state = self.state, msgspec.structs.replace(self.state, **changes)
        if self.path is not None and self.state != before:
            try:
                with data_dir_errors(self.path.parent):
                    write_file(self.path, msgspec.json.encode(self.state).decode() + "\n", 0o600)
            except DataDirError as error:
                _log.warn("Cannot update {path}. {error}", path=str(self.path), error=error)


def _decode(path: Path) -> NetworkState:
    try:
        return msgspec.json.decode(path.read_text("utf-8-sig"), type=NetworkState)
    except ValueError, RecursionError, msgspec.MsgspecError:
        raise DataDirError(
            f"The file {path} is damaged. Remove it; the peer then trusts the LAN and the key of its next start."
        ) from None
