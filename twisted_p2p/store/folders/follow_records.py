"""Persists how up to date each followed folder is, so that a restart does not hide a stale copy."""

import contextlib
import hashlib
import os
from pathlib import Path

import attrs
import msgspec

from twisted_p2p.store.datadir import make_durable_folder, write_file


class FollowRecord(msgspec.Struct, frozen=True):
    """The content of a `.follow` file. It is only displayed, and never decides what is fetched.

    Attributes:
        folder: NAME@PUBLISHER, as the entry gives it.
        since: The Unix time at which the peer began to follow the folder.
        version: The last version that was fetched completely, or 0.
        confirmed: The Unix time at which the publisher last confirmed that the copy is current, or 0.
        content: The start of that version's folder id.
        published: The first version that had this content, or 0. A restarted publisher signs the same content again.
    """

    folder: str
    since: float
    version: int = 0
    confirmed: float = 0.0
    content: str = ""
    published: int = 0


@attrs.frozen
class FollowRecordFile:
    """The record of one target. Every method blocks on the disk of the data directory."""

    path: Path

    @classmethod
    def of(cls, data_dir: Path, target: str) -> FollowRecordFile:
        """Return the file for an absolute path."""
        return cls(data_dir / "folders" / f"{hashlib.sha256(os.fsencode(target)).hexdigest()[:32]}.follow")

    def load(self, folder: str) -> FollowRecord | None:
        """Return the record, or None if it is missing, damaged, or describes another folder."""
        with contextlib.suppress(OSError, ValueError, RecursionError, msgspec.DecodeError):
            record = msgspec.json.decode(self.path.read_bytes(), type=FollowRecord)
            return record if record.folder == folder else None
        return None

    def save(self, record: FollowRecord) -> None:
        """Replace the record. Raises OSError."""
        make_durable_folder(self.path.parent)
        write_file(self.path, msgspec.json.encode(record), 0o600)
