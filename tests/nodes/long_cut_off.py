"""What the application sees on a peer that has lost its network connection."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import Kind
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.overview import NodeOverview


class CutOffTests(SynchronousTestCase):
    def begin(self, seed=0):
        self.network = MemoryNetwork(seed)
        *self.others, self.node = [self.network.node() for _ in range(8)]
        self.network.settle()
        self.network.advance(20 + seed)
        self.ids, self.changes = sorted(other.peer for other in self.others), []
        self.node.on_change(self.changes.append)

    def cut_off(self):
        self.network.partition(self.others, [self.node])
        self.network.advance(30)

    def changed(self, kind):
        return sorted(change.peer for change in self.changes if change.kind is kind)

    def test_peers_is_empty_within_30_seconds_with_one_event_for_each(self):
        for seed in range(4):
            self.begin(seed)
            self.cut_off()
            self.assertEqual(self.node.peers, [])
            self.network.advance(60)
            self.assertEqual(self.changed(Kind.FAILED), self.ids)
            self.assertEqual({each.reason for each in self.changes if each.kind is Kind.FAILED}, {"cut-off"})

    def test_peers_return_with_a_link_and_no_failure_claim_spreads(self):
        self.begin()
        seen = []
        self.others[0].on_change(seen.append)
        self.cut_off()
        self.network.advance(60)
        self.network.heal()
        self.network.advance(40)
        self.assertEqual(([each.id for each in self.node.peers], self.changed(Kind.JOINED)), (self.ids, self.ids))
        self.assertEqual([each.peer for each in seen if each.kind is Kind.FAILED], [self.node.peer])

    def test_peer_that_restarts_without_a_connection_stops_listing_the_stored_peers(self):
        self.begin()
        self.cut_off()
        self.network.kill(self.node)
        self.node = self.network.restart(self.node)
        self.network.advance(15)
        self.assertEqual(self.node.peers, [])

    def test_receipt_and_page_show_the_other_peers_as_gone(self):
        self.begin()
        overview = NodeOverview(self.node, self.network.world.seconds, None)
        self.cut_off()
        receipt = self.network.result(self.node.who_has(self.network.result(self.node.broadcast("lonely")), timeout=5))
        self.assertEqual((receipt.has, receipt.waiting, sorted(receipt.gone)), ((), (), self.ids))
        self.assertEqual([each["state"] for each in overview.peers()], ["here", *["failed"] * 7])
        self.assertEqual(overview.status()["peers"], 1)
        self.assertEqual(overview.describe_departure(self.node)["others"], 7)  # so that `p2p leave` reports no success

    def test_short_interruption_or_suspension_reports_no_failure(self):
        self.begin()
        self.network.partition(self.others, [self.node])
        self.network.advance(5)
        self.network.heal()
        self.network.advance(20)
        self.network.freeze(self.node)
        self.network.advance(100)
        self.network.thaw(self.node)
        self.network.advance(30)
        self.assertEqual(self.changed(Kind.FAILED), [])

    def test_change_of_about_is_one_update_and_a_restart_is_one_join(self):
        self.begin()
        other = self.others[0]
        self.network.kill(other)
        other = self.network.restart(other)
        self.network.advance(15)
        self.assertEqual(self.changed(Kind.UPDATED), [])
        abouts = []
        self.node.on_change(lambda each: each.kind is Kind.UPDATED and abouts.append(self.node.about(each.peer)))
        other.set_about({"role": "leader"})
        self.network.advance(15)
        self.assertEqual((abouts, self.changed(Kind.JOINED)), ([{"role": "leader"}], [other.peer]))
