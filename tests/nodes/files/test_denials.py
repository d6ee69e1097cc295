"""Asking one peer which of several files it lacks."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.files.peers import files_of
from twisted_p2p.nodes.files.serving import MORE_MAX
from twisted_p2p.testing import MemoryNetwork


class DenialTests(SynchronousTestCase):
    """Ann has two of every three files, which need two requests."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.files = [self.network.result(self.ann.share(b"%d" % number))["file"] for number in range(MORE_MAX + 5)]
        for file in self.files[::3]:
            self.ann.unshare(file)

    def denied(self) -> list[str]:
        asking = Deferred.fromCoroutine(files_of(self.bob).finder.denied_by(self.ann.peer, self.files))
        denied: list[str] = self.network.result(asking)
        return denied

    def test_only_the_withdrawn_files_are_denied(self) -> None:
        self.assertEqual(self.denied(), self.files[::3])

    def test_silent_peer_denies_nothing(self) -> None:
        self.network.freeze(self.ann)
        self.assertEqual(self.denied(), [])
