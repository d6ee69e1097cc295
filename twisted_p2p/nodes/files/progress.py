"""What `share` returns, and what `fetch` reports."""

from __future__ import annotations

import re
from typing import Any

import msgspec

from twisted_p2p.core.files.manifest import FILE_MAX
from twisted_p2p.errors import NoAnswer
from twisted_p2p.nodes.arguments import read_id

_UNITS = ("bytes", "KB", "MB", "GB", "TB")
_NAME_MAX = 1_024
"""Characters of an announced name that are used: the last ones, since it may be a path. Unicode normalisation can take
quadratic time."""


class FileAbsent(NoAnswer):
    __doc__ = "Every live peer has denied having the file. A plain NoAnswer means that this is unknown."


class Progress(msgspec.Struct, frozen=True):
    """How much of a file has been fetched.

    Attributes:
        done: the bytes that have been fetched and checked.
        size: the bytes of the whole file.
        peers: how many peers are sending parts at the moment.
    """

    done: int
    size: int
    peers: int

    def __str__(self) -> str:
        power = min((len(str(self.size)) - 1) // 3, len(_UNITS) - 1)
        digits = 1 if power else 0
        done, size = (f"{number / 1000**power:.{digits}f}" for number in (self.done, self.size))
        return f"{done} of {size} {_UNITS[power]} from {self.peers} peer{'' if self.peers == 1 else 's'}"


class Wanted(msgspec.Struct, frozen=True):
    """Which file is to be fetched: what `share` returned at its origin, as others have passed it on."""

    file: str
    size: int | None = None
    """In bytes; None: unknown. Then the holders tell the size, and the id proves that it is right."""
    name: str = ""


def read_sent(sent: Any) -> str:
    """Read what `who_has` is asked about: the id of a message or a file, or what `share` has returned. Gives the id.

    Raises:
        TypeError, ValueError
    """
    return read_wanted(sent).file if isinstance(sent, dict) else read_id(sent)


def read_wanted(file: Any) -> Wanted:
    """Check what was given to `fetch` or `unshare`: an id, or what `share` returned. Raises TypeError, ValueError."""
    said = file if isinstance(file, dict) else {"file": file}
    identity, size, name = said.get("file"), said.get("size"), said.get("name")
    if not isinstance(identity, str):
        raise TypeError(f"A file is given as what share has returned, or by the id in it, and not as {file!r}.")
    if not re.fullmatch("[0-9a-f]{64}", identity):
        raise ValueError(f"The id of a file has 64 hex digits, as share returns it; {identity!r} has not.")
    if size is not None and (not isinstance(size, int) or isinstance(size, bool) or not 0 <= size <= FILE_MAX):
        raise ValueError(f"The size of a file is a number of bytes, and not {size!r}.")
    return Wanted(identity, size, name[-_NAME_MAX:] if isinstance(name, str) else "")
