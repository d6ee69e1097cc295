"""Runs the table of misbehaving peers against the download of a file."""

from __future__ import annotations

from tests.nodes.files.peers import files_of
from tests.nodes.files.test_misbehaving import DATA, STAGES, MisbehavingHolderCase
from tests.nodes.pull.misbehaviours import CASES
from twisted_p2p.nodes.files.pulljobtypes import FEATURE


class MisbehavingHolderTests(MisbehavingHolderCase):
    """A fetcher, a healthy peer and a faulty one."""

    def test_file_arrives_beside_each_faulty_holder(self) -> None:
        """One faulty holder costs some seconds at most, whether or not it is the preferred source."""
        for stage in STAGES:
            for behaviour, is_first in CASES:
                with self.subTest(stage=stage, behaviour=behaviour.name, is_first=is_first):
                    self.setUp()
                    file = self.share(DATA, self.healthy, self.faulty)["file"]
                    first = self.faulty if is_first else self.healthy
                    files_of(self.fetcher).puller.sources.promote(FEATURE, first.peer)
                    self.misbehave(behaviour, stage)
                    self.assertEqual(self.network.result(self.fetcher.fetch(file), limit=8), DATA)
                    self.assertEqual(files_of(self.fetcher).puller.health.running, {})
