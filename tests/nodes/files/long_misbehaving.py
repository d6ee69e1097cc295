"""Runs the table of misbehaving peers against the download of a file."""

from tests.nodes.files.peers import files_of
from tests.nodes.files.test_misbehaving import DATA, STAGES, MisbehavingHolderCase
from tests.nodes.pull.misbehaviours import CASES, MISBEHAVIOURS
from twisted_p2p import FileAbsent, NoAnswer
from twisted_p2p.nodes.files.jobs import FEATURE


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

    def test_only_holder_is_faulty_and_fetch_ends_naming_it(self) -> None:
        """The fetch succeeds or names the holder. It never reports an absence, and junk does not keep it running."""
        for behaviour in MISBEHAVIOURS:
            with self.subTest(behaviour=behaviour.name):
                self.setUp()
                file = self.share(DATA, self.faulty)
                self.misbehave(behaviour, "pieces")
                try:
                    self.assertEqual(self.network.result(self.fetcher.fetch(file), limit=240), DATA)
                except NoAnswer as error:
                    # The restarted node has lost what it shared from memory.
                    self.assertEqual(isinstance(error, FileAbsent), behaviour.name == "restart in the middle")
                    self.assertEqual(self.faulty.peer in str(error), not isinstance(error, FileAbsent))
