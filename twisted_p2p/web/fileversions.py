"""Determines the current version of each file name from the announcements on a topic."""

from __future__ import annotations

from typing import Any

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.nodes.files.resulttypes import FileDescriptor
from twisted_p2p.nodes.messagecodec import Message
from twisted_p2p.store.safefilenames import safe_name


@attrs.define
class _NameHistory:
    """The announcements of one file name.

    Attributes:
        newest: by origin, the time and content of its last announcement.
        authors: by file id, the origin that announced this version first. In log order.
    """

    newest: dict[str, tuple[float, FileDescriptor]] = attrs.field(factory=dict)
    authors: dict[str, str] = attrs.field(factory=dict)


@attrs.define
class AnnouncementIndex:
    """Collects announcements by the name that the file gets in a folder.

    The log orders the announcements of one origin, whatever its clock does. Different origins are compared by send
    time, because each peer's log interleaves them differently.

    Attributes:
        peer: the id of the local peer.
    """

    peer: str
    _names: dict[str, _NameHistory] = attrs.field(factory=dict)
    _named_files: set[str] = attrs.field(factory=set)

    def add(self, message: Message, wanted: FileDescriptor) -> None:
        """Record an announcement. Call this in log order."""
        history = self._names.setdefault(safe_name(wanted.name, wanted.file[:16]), _NameHistory())
        earlier, _ = history.newest.get(message.origin, (message.time, wanted))
        history.newest[message.origin] = max(earlier, message.time), wanted
        history.authors.setdefault(wanted.file, message.origin)
        if wanted.name:
            self._named_files.add(wanted.file)

    def current_versions(self) -> list[dict[str, Any]]:
        """Return the response to `GET /api/files?topic=`: one entry for each name."""
        entries = []
        for history in self._names.values():
            _, _, wanted = max((time, origin, wanted) for origin, (time, wanted) in history.newest.items())
            if wanted.name or wanted.file not in self._named_files:
                versions = [{"file": file, "own": author == self.peer} for file, author in history.authors.items()]
                entries.append({"file": wanted.file, "name": wanted.name, "versions": versions})
        return entries
