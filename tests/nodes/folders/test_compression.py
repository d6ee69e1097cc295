"""A closed network does not compress several files together, because the length reveals text that they share."""

import attrs

from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import write_tree
from twisted_p2p.core.config import LAN
from twisted_p2p.core.files.compression import HAS_ZSTD
from twisted_p2p.testing import MemoryNetwork

SIZE = 20_000


class BatchCompressionTests(FolderCase):
    skip = None if HAS_ZSTD else "needs Zstandard"

    def close_network(self) -> None:
        self.ann.invite(name="spare")
        self.network.advance(2)

    def is_compressed(self, *names: str) -> bool:
        """Transfer new files, and return whether far fewer bytes were sent than one of them has."""
        write_tree(self.source, {name: name.encode() * SIZE for name in names})
        sent = self.ann.serving.meter.sent
        before = sum(each.total for each in sent.values())
        self.fetch(self.share())
        self.assert_equal_trees()
        return sum(each.total for each in sent.values()) - before < SIZE / 2

    def test_several_files_are_compressed_only_until_the_network_has_a_member_list(self) -> None:
        self.assertTrue(self.is_compressed("a", "b"))
        self.close_network()
        self.assertFalse(self.is_compressed("c", "d"))

    def test_closed_network_compresses_a_batch_of_one_file(self) -> None:
        self.close_network()
        self.fetch(self.share())
        self.assertTrue(self.is_compressed("a"))

    def test_closed_network_compresses_several_files_on_request(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, compression=3))
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.close_network()
        self.assertTrue(self.is_compressed("a", "b"))
