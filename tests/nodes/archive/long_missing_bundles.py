"""The tests of `test_missing_bundles.py` that take too long for the unit suite."""

from tests.nodes.archive.test_missing_bundles import ChangingPageCase
from twisted_p2p.nodes.archive.backfill import START_DELAY


class ChangingPageTests(ChangingPageCase):
    """An archive announces another page size in every block, so none of its pages ever ends."""

    def test_repair_reports_the_archive(self) -> None:
        """Neither its blocks nor its repeated inventory count as progress."""
        archive = self.archive()
        self.network.advance(10)
        faulty = self.mock(self.changing)
        self.wait_for(lambda: archive.node.puller.health.counts["archive", "unknown"], START_DELAY + 80)
        self.wait_for(archive.node.puller.health.problems, 300)
        self.assertEqual([[*each.reasons] for each in archive.node.puller.health.problems()], [[faulty.peer]])
