"""Decides when the changes in a watched folder have come to rest, so that no half-written file is published."""

from __future__ import annotations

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


@attrs.define(eq=False, repr=False)
class Settling:
    """The recent changes of one watched folder.

    A path is *restless* once every scan for `MAX_SETTLING` has found it changed. No version waits for such a path.

    Attributes:
        manifest: What the last scan has found, if that was not published.
        files: The hashed files of that scan, which the next one need not hash again.
    """

    manifest: FolderManifest | None = None
    files: Mapping[str, HashedFile] = attrs.field(factory=dict)
    _waiting_since: float | None = None
    _changing: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """For each path that is not at rest, the times of the first and the last scan that have found it changed."""

    @property
    def is_waiting(self) -> bool:
        """Whether changes wait for a further scan."""
        return self.manifest is not None

    def on_scanned(self, changed: Set[str], now: float) -> bool:
        """Record the paths that have changed since the previous scan, and return whether to publish the folder."""
        self._changing = {
            path: (first, last)
            for path, (first, last) in self._changing.items()
            if path in changed or now - last < (RESTLESS_MEMORY if last - first >= MAX_SETTLING else MIN_REST)
        }
        for path in changed:
            first, _ = self._changing.get(path, (now, now))
            self._changing[path] = first, now
        is_overdue = self._waiting_since is not None and now - self._waiting_since >= MAX_SETTLING
        return is_overdue or all(last - first >= MAX_SETTLING for first, last in self._changing.values())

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


def changed_paths(old: FolderManifest, new: FolderManifest) -> set[str]:
    """Return the paths that two manifests list differently."""
    if old.data == new.data:
        return set()
    described = (old.links.items() ^ new.links.items()) | (old.skipped.items() ^ new.skipped.items())
    return {entry.path for entry in {*old.entries} ^ {*new.entries}} | {path for path, _ in described}
