"""The file `joined-groups`, which lists the groups that `p2p group join` has joined."""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from twisted_p2p.errors import DataDirError
from twisted_p2p.store.datadir import data_dir_errors, write_file

JOINED_GROUPS_FILE = "joined-groups"
GroupKind = Literal["public", "private", "ephemeral"]
_Name = Annotated[str, msgspec.Meta(pattern="^[a-z0-9_-]+$")]


def load_joined_groups(data_dir: Path) -> dict[str, GroupKind]:
    """Return the kind of each joined group by name. Raises DataDirError."""
    file = data_dir / JOINED_GROUPS_FILE
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[_Name, GroupKind])
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
        raise DataDirError(
            f"Cannot read {file}: {error}. Delete the file, and run p2p group join for each group again."
        ) from None


def save_joined_groups(data_dir: Path, groups: Mapping[str, GroupKind]) -> None:
    """Replace the file atomically. Raises DataDirError."""
    with data_dir_errors(data_dir):
        write_file(data_dir / JOINED_GROUPS_FILE, f"{msgspec.json.encode(groups).decode()}\n", 0o600)
