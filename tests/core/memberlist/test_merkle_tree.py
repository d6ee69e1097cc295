"""Merkle roots and inclusion proofs."""

from hashlib import sha256

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.memberlist.merkle_tree import leaf_hash, merkle_path, merkle_root, root_of_path


def leaves(count: int) -> list[bytes]:
    return [leaf_hash(b"%d" % number) for number in range(count)]


class MerkleTreeTests(SynchronousTestCase):
    def test_roots_of_small_trees_follow_the_specification(self) -> None:
        first, second, third = (sha256(b"\0%d" % number).digest() for number in range(3))
        pair = sha256(b"\1" + min(first, second) + max(first, second)).digest()
        triple = sha256(b"\1" + min(pair, third) + max(pair, third)).digest()
        self.assertEqual([merkle_root(leaves(count)) for count in range(4)], [bytes(32), first, pair, triple])

    def test_each_path_leads_to_the_root_from_its_own_leaf_only(self) -> None:
        for count in range(1, 19):
            level = leaves(count)
            root = merkle_root(level)
            for index, leaf in enumerate(level):
                path = merkle_path(level, index)
                self.assertLessEqual(len(path), (count - 1).bit_length())
                self.assertEqual([each for each in level if root_of_path(each, path) == root], [leaf])

    def test_inner_node_cannot_pose_as_a_leaf(self) -> None:
        level = leaves(2)
        self.assertNotEqual(leaf_hash(b"".join(sorted(level))), merkle_root(level))
