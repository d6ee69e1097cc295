"""Determines the current files of a topic from its announcements, for `GET /api/files?topic=`.

Files with the same name are either *versions* of one file, of which only the newest is listed, or *namesakes*, such as
the IMG_0001.JPG of two cameras. A file is an earlier version in these cases:

- A later announcement names it in `replaces`, because it was at the same path on that sender.
- Its sender has announced the name again without `replaces`, as a plain broadcast of a descriptor does.

A file is *withdrawn* if its sender has announced the name again, and now denies having it. It may be either kind, so it
is not fetched, but a copy of it is not overwritten either.
"""

from collections.abc import Iterable
from math import inf
from typing import Any

import attrs

from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.files.result_types import FileDescriptor
from twisted_p2p.store.safe_filenames import safe_name

REPLACES = "replaces"
"""The field of an announcement that lists the ids that the file's path has had before."""
_MAX_REPLACED = 64
"""The number of ids in `replaces` that are read."""


@attrs.define
class _NameHistory:
    """The announcements of one file name.

    Attributes:
        current: By origin and file id, the time and content of each announcement that its origin has not replaced.
            The newest of an origin comes last.
        authors: By file id, the origin that announced it first. In log order.
        replaced_at: By file id, the time of the last announcement that replaced it.
        withdrawn: By file id, the announcements that have left `current` because their files are withdrawn.
    """

    current: dict[str, dict[str, tuple[float, FileDescriptor]]] = attrs.field(factory=dict)
    authors: dict[str, str] = attrs.field(factory=dict)
    replaced_at: dict[str, float] = attrs.field(factory=dict)
    withdrawn: dict[str, tuple[float, FileDescriptor]] = attrs.field(factory=dict)

    def add(self, message: Message, wanted: FileDescriptor) -> None:
        """Record an announcement."""
        own = self.current.setdefault(message.origin, {})
        time = max(message.time, own[next(reversed(own))][0]) if own else message.time
        named = message.message.get(REPLACES) if isinstance(message.message, dict) else None
        replaced = [each for each in named[:_MAX_REPLACED] if type(each) is str] if isinstance(named, list) else [*own]
        for file in {*replaced} - {wanted.file}:
            own.pop(file, None)
            self.replaced_at[file] = max(time, self.replaced_at.get(file, time))
        own.pop(wanted.file, None)
        own[wanted.file] = time, wanted
        self.authors.setdefault(wanted.file, message.origin)

    def newest(self) -> FileDescriptor:
        """Return the last announcement of the origin that has sent one most recently."""
        last = ((origin, *own[next(reversed(own))]) for origin, own in self.current.items())
        return max((time, origin, wanted) for origin, time, wanted in last)[2]

    def namesakes(self, newest: str) -> list[dict[str, Any]]:
        """List the other files that have not been replaced since their last announcement."""
        current = self._unreplaced(each for own in self.current.values() for each in own.values())
        withdrawn = {
            file: each | {"withdrawn": True} for file, each in self._unreplaced(self.withdrawn.values()).items()
        }
        return [each for file, each in (withdrawn | current).items() if file != newest]

    def _unreplaced(self, announced: Iterable[tuple[float, FileDescriptor]]) -> dict[str, dict[str, Any]]:
        return {each.file: listed(each) for time, each in announced if time >= self.replaced_at.get(each.file, -inf)}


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
        self._names.setdefault(safe_name(wanted.name, wanted.file[:16]), _NameHistory()).add(message, wanted)
        if wanted.name:
            self._named_files.add(wanted.file)

    def earlier_files(self) -> dict[str, list[str]]:
        """Return, by origin, the files after which it has announced another one of that name, from another path."""
        found = dict[str, list[str]]()
        for history in self._names.values():
            for origin, own in history.current.items():
                if len(own) > 1:
                    found.setdefault(origin, []).extend([*own][:-1])
        return found

    def withdraw(self, origin: str, files: Iterable[str]) -> None:
        """Record that an origin no longer has some of its `earlier_files`."""
        gone = {*files}
        for history in self._names.values():
            own = history.current.get(origin, {})
            for file in gone.intersection([*own][:-1]):
                history.withdrawn[file] = own.pop(file)

    def current_versions(self) -> list[dict[str, Any]]:
        """Return the response to `GET /api/files?topic=`: one entry for each name."""
        entries = []
        for history in self._names.values():
            wanted = history.newest()
            if wanted.name or wanted.file not in self._named_files:
                versions = [{"file": file, "own": author == self.peer} for file, author in history.authors.items()]
                namesakes = history.namesakes(wanted.file)
                entry = listed(wanted) | {"versions": versions}
                entries.append(entry | ({"namesakes": namesakes} if namesakes else {}))
        return entries


def listed(wanted: FileDescriptor) -> dict[str, Any]:
    """Return the fields with which an announced file is listed."""
    private = {"private": wanted.source_privacy} if wanted.source_privacy else {}
    return {"file": wanted.file, "name": wanted.name, **private}
