"""Decides when the changes in a watched folder have come to rest, so that no half-written file is published.

A steady stream of new files yields one version per `MAX_SETTLING`. A pattern that is added to a pattern file takes
effect at the next scan, even if other files are changing. One that is removed still applies until a second scan agrees.

A change is published once two scans agree. The second scan begins one to three seconds after the first.
"""

from collections.abc import Mapping, Set

import attrs

from twisted_p2p.core.folders.manifest import FolderManifest
from twisted_p2p.store.folders.file_hashing import HashedFile

MAX_SETTLING = 60.0
"""Seconds after which a folder that keeps changing is published as it is. This guess covers most exports."""
MIN_REST = 0.9
"""Seconds between two scans, below which their agreement means nothing. A watcher's shortest pause is just longer."""
RESTLESS_MEMORY = 10.0
"""Seconds without a change after which a restless file is waited for again. A log has shorter gaps now and then."""


@attrs.frozen
class Changes:
    """The paths that two scans have found different, and those of them that are files and have grown."""

    paths: Set[str] = frozenset()
    grown: Set[str] = frozenset()

    @classmethod
    def between(cls, old: FolderManifest, new: FolderManifest, unstable: Set[str]) -> Changes:
        """Compare two manifests. `unstable` are the files that kept changing while the second scan read them."""
        if old.data == new.data:
            return cls(unstable)
        described = (old.links.items() ^ new.links.items()) | (old.skipped.items() ^ new.skipped.items())
        before, after = {*old.entries}, {*new.entries}
        old_sizes = {entry.path: entry.size for entry in before - after}
        new_sizes = {entry.path: entry.size for entry in after - before}
        grown = {path for path, size in new_sizes.items() if size > old_sizes.get(path, size)}
        return cls({*old_sizes, *new_sizes, *(path for path, _ in described), *unstable}, grown)


@attrs.define(eq=False, repr=False)
class Settling:
    """The recent changes of one watched folder.

    A path is *restless* once every scan for `MAX_SETTLING` has found it changed, or once it has only grown for that
    long, with gaps below `RESTLESS_MEMORY`. No version waits for such a path. The second rule covers several logs, of
    which at least one changes in every scan. It excludes a repeated export, which truncates its file.

    Attributes:
        manifest: What the last scan has found, if that was not published.
        files: The hashed files of that scan, which the next one need not hash again.
    """

    manifest: FolderManifest | None = None
    files: Mapping[str, HashedFile] = attrs.field(factory=dict)
    _waiting_since: float | None = None
    _changing: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """For each path that is not at rest, the times of the first and the last scan that have found it changed."""
    _growing: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """For each file whose recent changes have all made it larger, the times of the first and the last of them."""

    @property
    def is_waiting(self) -> bool:
        """Whether changes wait for a further scan."""
        return self.manifest is not None

    def on_scanned(self, changes: Changes, now: float) -> bool:
        """Record what has changed since the previous scan, and return whether to publish the folder."""
        changed = changes.paths
        self._changing = {
            path: (first, last)
            for path, (first, last) in self._changing.items()
            if path in changed or now - last < (RESTLESS_MEMORY if last - first >= MAX_SETTLING else MIN_REST)
        }
        for path in changed:
            first, _ = self._changing.get(path, (now, now))
            self._changing[path] = first, now
        self._track_growth(changes, now)
        is_overdue = self._waiting_since is not None and now - self._waiting_since >= MAX_SETTLING
        return is_overdue or all(map(self._is_restless, self._changing))

    def _track_growth(self, changes: Changes, now: float) -> None:
        self._growing = {
            path: (first, last)
            for path, (first, last) in self._growing.items()
            if now - last < RESTLESS_MEMORY and (path in changes.grown or path not in changes.paths)
        }
        for path in changes.grown:
            first, _ = self._growing.get(path, (now, now))
            self._growing[path] = first, now

    def _is_restless(self, path: str) -> bool:
        periods = self._changing[path], self._growing.get(path, (0.0, 0.0))
        return any(last - first >= MAX_SETTLING for first, last in periods)

    def hold_back(self, manifest: FolderManifest, files: Mapping[str, HashedFile], now: float) -> None:
        """Keep the result of a scan that is not published, to compare the next one with it."""
        self.manifest = manifest
        self.files = files
        if self._waiting_since is None:
            self._waiting_since = now

    def on_published(self) -> None:
        """Note that the current version is what the last scan has found."""
        self.manifest = self._waiting_since = None
        self.files = {}
