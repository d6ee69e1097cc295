"""The later versions of a published folder that count for `who_has`, because a follower fetches only the newest one."""

from collections.abc import Iterable

import attrs

from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.store.folders.served_folders import HeldFolder

MAX_LATER_VERSIONS = 10_000
"""The versions that one wait remembers. A watcher publishes at most one a second."""


@attrs.define(eq=False, repr=False)
class LaterVersions:
    """The versions that have every file and link of an awaited one, perhaps with newer content.

    Attributes:
        sizes: The size of each manifest by its file id, the newest last.
    """

    awaited: HeldFolder
    sizes: dict[str, int] = attrs.field(factory=dict)

    def consider(self, held: HeldFolder, with_same_id: Iterable[HeldFolder]) -> None:
        """Note that the local peer has begun to serve a version of any folder. `with_same_id` includes it."""
        awaited, manifest = self.awaited, held.offer.manifest
        # An id names only content, so it does not show which of two equal folders a peer has fetched.
        if any(folder_of(each) != folder_of(awaited) for each in with_same_id):
            self.sizes.pop(manifest.id, None)
        elif (
            held.source is not None
            and manifest != awaited.offer.manifest
            and awaited.files.keys() <= held.files.keys()
            and awaited.manifest.links.keys() <= held.manifest.links.keys()
        ):
            put_bounded(self.sizes, manifest.id, manifest.size, MAX_LATER_VERSIONS)


def folder_of(held: HeldFolder) -> tuple[str, str] | None:
    """Return the name and the publisher of a version, or None if it was fetched by id."""
    return None if held.version is None else (held.version.name, held.version.publisher)
