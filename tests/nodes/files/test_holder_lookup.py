"""Finding the holders of many small files, in virtual time."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.files.peers import files_of, intercept
from twisted_p2p.testing import MemoryNetwork


class SeekingCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `SeekingTests`."""

    def create(self, holders: int, files: int) -> list[dict[str, Any]]:
        """Create a network whose holders share files in turn. Return the files."""
        self.network = MemoryNetwork()
        self.holders, self.fetcher = [self.network.node() for _ in range(holders)], self.network.node()
        self.network.settle()
        return [self.network.result(self.holders[number % holders].share(b"%d" % number)) for number in range(files)]

    def fetch_all(self, files: list[dict[str, Any]]) -> float:
        """Fetch files one after the other. Return the virtual seconds."""
        began = self.network.world.now
        for file in files:
            self.network.result(self.fetcher.fetch(file))
        return float(self.network.world.now - began)


class SeekingTests(SeekingCase):
    """Requests to all peers are rate limited, so known holders are asked directly."""

    def test_holders_that_take_turns_are_found_without_rate_limit(self) -> None:
        """Sixty files from six peers in turn take seconds, not a second each."""
        network = MemoryNetwork()
        holders, fetcher = [network.node() for _ in range(6)], network.node()
        network.settle()
        files = [network.result(holders[number % 6].share(b"%d" % number)) for number in range(60)]
        began = network.world.now
        for number, file in enumerate(files):
            self.assertEqual(network.result(fetcher.fetch(file)), b"%d" % number)
        self.assertLess(network.world.now - began, 10)

    def test_silent_holder_delays_one_lookup(self) -> None:
        """A holder that has timed out does not delay the next look-ups."""
        self.fetch_all(self.create(3, 3)[:1])
        intercept(self.holders[0], lambda _: Deferred())
        files = [self.network.result(node.share(node.peer.encode())) for node in self.holders[1:]]
        self.assertGreater(self.fetch_all(files[:1]), 1)
        self.assertLess(self.fetch_all(files[1:]), 0.5)

    def test_peer_that_copied_its_own_file_does_not_ask_itself(self) -> None:
        """A local copy causes no invalid request in the next look-up."""
        files = self.create(1, 1)
        self.fetch_all([self.network.result(self.fetcher.share(b"own")), *files])
        self.assertEqual(files_of(self.fetcher).puller.health.counts["file", "bad_replies"], 0)

    def test_wrong_index_costs_one_round_trip(self) -> None:
        """A file is found although the index of a peer that has withdrawn it still lists it."""
        files = self.create(2, 8)
        self.fetch_all(files[:6])
        self.holders[0].unshare(files[6])
        self.network.result(self.holders[1].share(b"6"))
        self.assertLess(self.fetch_all(files[6:7]), 0.1)
