"""A lone peer's `setdefault` replaces no value that it has not seen."""

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.cluster import DictionaryCluster
from twisted_p2p import LAN


class LoneDefaultTests(SynchronousTestCase):
    """The office and the till are partitioned."""

    def setUp(self):
        self.cluster = cluster = DictionaryCluster(2, config=LAN)
        self.office, self.till = cluster[0], cluster[1]
        cluster.network.partition(cluster.nodes[:1], cluster.nodes[1:])
        cluster.network.advance(40)

    def set_default(self):
        self.cluster.network.advance(1)
        self.assertEqual(self.till.setdefault("tea", "default"), "default")
        self.cluster.network.advance(1)

    def assert_merged(self, value):
        self.assertIsNotNone(self.cluster.converge())
        self.assertEqual([self.office.get("tea"), self.till.get("tea")], [value, value])

    def test_unseen_value_wins(self):
        self.office["tea"] = "price"
        self.set_default()
        self.assert_merged("price")

    def test_earlier_default_wins(self):
        self.office.setdefault("tea", "first")
        self.set_default()
        self.assert_merged("first")

    def test_default_follows_an_unseen_earlier_deletion(self):
        self.office["tea"] = "price"
        del self.office["tea"]
        self.set_default()
        self.assert_merged("default")

    def test_unseen_later_deletion_wins(self):
        self.office["tea"] = "price"
        self.set_default()
        del self.office["tea"]
        self.assert_merged(None)

    def test_assignment_after_the_default_wins(self):
        self.office["tea"] = "price"
        self.set_default()
        self.till["tea"] = "assigned"
        self.assert_merged("assigned")
