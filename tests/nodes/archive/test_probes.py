"""When the probes of skipped archives let a reader end, or compare again."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import NoAnswer
from twisted_p2p.nodes.archive.probes import ArchiveProbes


class ProbeTests(SynchronousTestCase):
    def setUp(self):
        self.pending, self.node = {}, SimpleNamespace(shell=SimpleNamespace(clock=Clock()))
        self.probes = ArchiveProbes(self, 30, lambda archive: None)
        self.probes.start("ab")

    def probe(self, archive, timeout):
        self.pending[archive] = Deferred()
        return self.pending[archive]

    def test_comparison_waits_for_the_first_probe_of_each_archive(self):
        self.pending["a"].callback(None)
        self.assertFalse(self.probes.is_comparison_due)
        self.pending["b"].errback(NoAnswer())
        self.assertTrue(self.probes.is_comparison_due)

    def test_archive_that_has_failed_is_awaited_again_only_after_a_reset(self):
        for archive in "ab":
            self.pending[archive].errback(NoAnswer())
        self.probes.start("a")
        self.assertFalse(self.probes.is_undecided)
        self.probes.reset()
        self.probes.start("a")
        self.assertTrue(self.probes.is_undecided)
