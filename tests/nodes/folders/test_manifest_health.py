"""The request for a manifest's differences is optional, so its failure is no problem of the node."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.nodes.files.peers import files_of, intercept
from tests.nodes.folders.test_sharing import FolderCase
from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.core.folders.differences import SUMS
from twisted_p2p.nodes.folders.manifest_download import download_manifest
from twisted_p2p.nodes.pull.jobs import FAILURES_REPORTED

EARLIER = b"".join(b"%05d %s\n" % (number, b"x" * 1000) for number in range(MIN_PIECE_SIZE // 1000))
CURRENT = EARLIER.replace(b"00001 ", b"edited")
"""Two pieces, of which the first has changed."""


class ManifestHealthTests(FolderCase):
    def test_failed_requests_for_differences_leave_no_warning(self) -> None:
        file, files, ignored = self.network.result(self.ann.share(CURRENT))["file"], files_of(self.bob), []

        def ignore_blocks(request: dict[str, Any]) -> Deferred[None] | None:
            if not str(request.get("part")).startswith(SUMS):
                return None
            ignored.append(request)
            return Deferred()

        intercept(self.ann, ignore_blocks)
        for _ in range(FAILURES_REPORTED):
            self.network.result(files.start_operation(download_manifest(files, file, EARLIER, 60.0)), 200)
        self.assertGreaterEqual(len(ignored), FAILURES_REPORTED)
        self.assertEqual(files.puller.health.problems(), [])
