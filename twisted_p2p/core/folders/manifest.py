"""The manifest of a folder: its encoding, and the validation of one that another peer has sent."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import attrs
import msgspec

from twisted_p2p.core.files.manifest import FILE_MAX
from twisted_p2p.errors import FileError

HEADER = b"p2p folder 1\n"
MAX_ENTRIES = 1_000_000
"""The maximum number of files and directories in a folder."""
MAX_DEPTH = 128
"""The maximum number of components in a path."""
MAX_PATH_LENGTH = 4_096
"""The maximum length of a path, in characters."""
MAX_MANIFEST_BYTES = 2**28
STATE_DIRECTORY = ".p2p-sync"
"""The directory in which a target keeps its state. No manifest may contain this name."""


class FolderEntry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A file or directory.

    Attributes:
        path: Relative to the folder, with "/" as the separator.
        file: The file id, or "" for a directory.
        modified: The mtime in nanoseconds since 1970.
    """

    path: Annotated[str, msgspec.Meta(max_length=MAX_PATH_LENGTH)]
    file: Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{64})?\Z")] = ""
    size: Annotated[int, msgspec.Meta(ge=0, le=FILE_MAX)] = 0
    modified: Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)] = 0
    executable: bool = False


_decode_entry = msgspec.json.Decoder(FolderEntry).decode
_encode = msgspec.json.Encoder().encode


@attrs.frozen(eq=False, repr=False)
class FolderManifest:
    """The entries of a folder, each directory before its contents, and their encoding."""

    entries: list[FolderEntry]
    data: bytes

    @classmethod
    def of(cls, entries: Iterable[FolderEntry]) -> FolderManifest:
        """Encode entries. The same entries in any order give the same bytes."""
        ordered = sorted(entries, key=lambda entry: entry.path)
        lines = [_encode(entry if entry.file else [entry.path]) for entry in ordered]
        return cls(ordered, HEADER + b"\n".join([*lines, b""]))

    @classmethod
    def parse(cls, data: bytes) -> FolderManifest:
        """Decode and validate an untrusted manifest. Raises FileError."""
        if not (data.startswith(HEADER) and data.endswith(b"\n")):
            raise FileError("The id does not belong to a folder, or the folder needs a newer release of this program.")
        if len(data) > MAX_MANIFEST_BYTES or data.count(b"\n") > MAX_ENTRIES + 1:
            raise _invalid(f"it exceeds {MAX_ENTRIES:,} entries or {MAX_MANIFEST_BYTES >> 20} MiB")
        try:
            entries = [_decode_entry(line) for line in data.split(b"\n")[1:-1]]
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise _invalid(str(error)[:200]) from None
        _check_tree(entries)
        return cls(entries, data)


def path_problem(path: str) -> str:
    """Return why a path is not allowed in a manifest, or ""."""
    names = path.split("/")
    if len(names) > MAX_DEPTH or len(path) > MAX_PATH_LENGTH:
        return f"it has more than {MAX_DEPTH} levels or {MAX_PATH_LENGTH:,} characters"
    if "" in names or "." in names or ".." in names or "\0" in path:
        return "it is not a plain relative path"
    if STATE_DIRECTORY in path.casefold().split("/"):
        return f"the name {STATE_DIRECTORY} is reserved"
    return ""


def _check_tree(entries: list[FolderEntry]) -> None:
    directories, sizes, previous = {""}, dict[str, int](), ""
    for entry in entries:
        problem = path_problem(entry.path)
        if not problem and entry.path <= previous:
            problem = "it is repeated or out of order"
        if not problem and entry.path.rpartition("/")[0] not in directories:
            problem = "its parent is not listed as a directory"
        if not problem and entry.size != (sizes.setdefault(entry.file, entry.size) if entry.file else 0):
            problem = "its size does not match its id"
        if problem:
            raise _invalid(f"the path {entry.path[:200]!r} is not allowed, because {problem}")
        if not entry.file:
            directories.add(entry.path)
        previous = entry.path


def _invalid(cause: str) -> FileError:
    return FileError(f"The folder's manifest is invalid, and nothing was written: {cause}.")
