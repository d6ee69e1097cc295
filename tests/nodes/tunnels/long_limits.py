"""Limits and outages: a tunnel connection fails alone, and outlasts what a group's link does not."""

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.python.failure import Failure

from tests.nodes.tunnels.case import TunnelTestCase
from twisted_p2p import TunnelRefused
from twisted_p2p.core.trunks.trunk import IDLE_TIMEOUT, MAX_TUNNEL_CHANNELS, TUNNEL_OPEN_BURST
from twisted_p2p.core.trunks.tunnel_channel import BUDGET, MAX_WINDOW, MIN_WINDOW, PROOF_BYTES
from twisted_p2p.nodes.node import internals_of


def failures(results):
    return [each for each in results if isinstance(each, Failure)]


class LimitTests(TunnelTestCase):
    def stall(self, count):
        for _ in range(count):
            client, server = self.pair()
            server.transport.pauseProducing()
            client.transport.write(bytes(MAX_WINDOW // 2))
        self.network.advance(5)

    def test_stalled_readers_share_a_budget_and_harm_no_group(self):
        sender, receiver = self.join(self.bob), self.join(self.ann)
        self.stall(40)
        sender.broadcast("through")
        self.network.advance(1)
        self.assertLess(self.table(self.ann).unread, BUDGET + 40 * MIN_WINDOW)
        self.assertEqual(({each.end for each in self.servers}, self.received[receiver]), ({None}, ["through"]))

    def test_long_transfer_gets_a_whole_window_beside_stalled_readers(self):
        self.stall(40)
        client, server = self.pair()
        client.transport.write(bytes(PROOF_BYTES + MIN_WINDOW))
        self.network.advance(30)
        before = self.table(self.ann).unread
        server.transport.pauseProducing()
        client.transport.write(bytes(2 * MAX_WINDOW))
        self.network.advance(5)
        self.assertApproximates(self.table(self.ann).unread - before, MAX_WINDOW, MIN_WINDOW)

    def test_connection_beyond_the_limit_fails_alone_and_a_group_still_joins(self):
        self.connect()
        results = self.connect_many(MAX_TUNNEL_CHANNELS)
        self.network.advance(2)
        (refused,) = failures(results)
        self.assertIn("limit on tunnel connections", str(refused.value))
        self.join(self.ann), self.join(self.bob)
        self.assertEqual(({each.end for each in self.servers}, self.bob.groups[0].members), ({None}, 2))
        self.servers[0].transport.loseConnection()
        self.network.advance(1)
        self.assertIsNone(self.connect().end)

    def test_short_and_refused_connections_do_not_close_the_trunk(self):
        lasting, opened = self.connect(), []
        for _ in range(6):
            results = self.connect_many(800)
            self.network.advance(0.1)
            for each in results:
                if not isinstance(each, Failure):
                    each.transport.abortConnection()
            opened += results
        self.network.advance(1)
        self.assertEqual({isinstance(each.value, TunnelRefused) for each in failures(opened)}, {True})
        self.assertApproximates(len(opened) - len(failures(opened)), TUNNEL_OPEN_BURST + 500, 100)
        self.assertIsNone(lasting.end)


class OutageTests(TunnelTestCase):
    def test_connection_and_its_data_survive_an_outage_of_a_minute(self):
        client, server = self.pair()
        self.network.freeze(self.ann)
        client.transport.write(b"during")
        self.network.advance(60)
        self.network.thaw(self.ann)
        client.transport.loseConnection()
        self.network.advance(10)
        self.assertEqual((server.data, server.end), (b"during", ConnectionDone))

    def test_connection_is_reset_after_two_minutes_of_silence(self):
        client = self.connect()
        self.network.freeze(self.ann)
        self.network.advance(125)
        self.assertIsNone(client.end)
        self.network.advance(12)
        self.assertIs(client.end, ConnectionLost)

    def test_group_leaves_a_silent_trunk_that_a_connection_keeps_open(self):
        self.join(self.ann), self.join(self.bob)
        client = self.connect()
        pool = internals_of(self.bob).trunks.pool
        trunk = pool.trunk_to(self.ann.id)
        self.network.freeze(self.ann)
        self.network.advance(25)
        self.assertEqual(([each.is_tunnel for each in trunk.channels.values()], client.end), ([True], None))
        self.assertIsNone(pool.trunk_to(self.ann.id))

    def test_trunk_closes_once_its_connections_have_ended(self):
        self.connect().transport.loseConnection()
        self.network.advance(IDLE_TIMEOUT + 5)
        self.assertEqual([internals_of(each).trunks.pool.trunks for each in (self.ann, self.bob)], [{}, {}])
