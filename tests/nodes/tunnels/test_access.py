"""Names in a tunnel's access rules follow the member list."""

from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.tunnels.case import Recorder, TunnelTestCase
from twisted_p2p import AskError, PeerAway, TunnelClientEndpoint, TunnelRefused, TunnelServerEndpoint
from twisted_p2p.core.direct.piece_links import MAX_BUSY_TRUNKS_PER_PEER
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.tunnels import access
from twisted_p2p.nodes.tunnels.forwarding import ForwardedPort
from twisted_p2p.nodes.tunnels.sockets import LocalSockets
from twisted_p2p.testing import MemoryNetwork


class NameTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()
        self.founder = self.network.node()
        self.shell = self.founder.shell

    def admit(self, name, **options):
        node = self.network.node(join=[])
        self.network.result(node.join_network(self.founder.invite(name=name, **options)))
        self.network.advance(2)
        return node.id

    def test_name_means_the_member_that_has_it_now(self):
        allow = access.make_allow(self.shell, [" Laptop", "", "A" * 64], False)
        old = self.admit("laptop")
        self.assertEqual([*map(allow, (old, "a" * 64, "b" * 64, self.founder.id))], [True, True, False, False])
        self.founder.expel("laptop")
        self.assertRaises(PeerAway, access.find_server, self.shell, "laptop")
        new = self.admit("laptop")
        self.assertEqual((allow(old), allow(new), access.find_server(self.shell, "laptop")), (False, True, new))

    def test_warning_explains_a_list_that_was_written_as_one_name(self):
        self.admit("laptop, old")
        self.assertEqual(access.missing_names_warning(self.shell, ["laptop, old"]), "")
        for words, is_explained in (["laptop, phone"], True), (["laptop, old", "desk", "phone"], False):
            self.assertEqual("comma" in access.missing_names_warning(self.shell, words), is_explained)

    def test_founder_cannot_pass_a_rule_of_ids_by_assigning_a_name(self):
        laptop = self.admit("laptop")
        allow = access.make_allow(self.shell, [laptop], False)
        namesake = self.admit(laptop)
        self.assertEqual([*map(allow, (laptop, namesake, self.founder.id))], [True, False, False])

    def test_name_of_several_members_admits_all_but_selects_none(self):
        ids = [self.admit("fleet", multi_use=True) for _ in range(2)]
        self.assertTrue(all(map(access.make_allow(self.shell, ["fleet"], False), ids)))
        self.assertRaises(TunnelRefused, access.find_server, self.shell, "fleet")

    def test_forward_keeps_its_total_bytes_and_is_unreachable_once_the_member_stops(self):
        def state():
            [row] = manager.describe()
            return row["connections"], row["total_sent"], row["total_received"], row.get("unreachable", False)

        laptop, manager = self.network.node(join=[]), internals_of(self.founder).tunnel_manager()
        self.network.result(laptop.join_network(self.founder.invite(name="laptop")))
        TunnelServerEndpoint(laptop, "ssh", allow=[self.founder.id]).listen(Factory.forProtocol(Recorder))
        manager.sockets = LocalSockets(MemoryReactorClock())
        ForwardedPort(manager, laptop.id, "ssh", 2222)
        for total in 5, 10:
            endpoint = TunnelClientEndpoint(self.founder, laptop.id, "ssh")
            transport = self.network.result(endpoint.connect(Factory.forProtocol(Recorder))).transport
            transport.write(b"hello")
            self.network.advance(1)
            self.assertEqual(state(), (1, total, 0, False))
            transport.loseConnection()
            self.network.advance(1)
            self.assertEqual(state(), (0, total, 0, False))
        self.network.result(laptop.stopService())
        self.network.advance(1)
        self.assertEqual(state(), (0, 10, 0, True))

    def test_allow_all_admits_peers_only_once_the_network_is_closed(self):
        allow = access.make_allow(self.shell, [], True)
        self.assertFalse(allow("a" * 64))
        self.assertTrue(allow(self.admit("laptop")))

    def test_network_key_closes_the_network(self):
        self.patch(access.queries, "network_keys", lambda core: [b"key"])
        self.assertTrue(access.make_allow(self.shell, [], True)("a" * 64))

    def test_server_warns_once_a_minute_if_it_does_not_enforce_the_list(self):
        discovered, laptop = self.network.node(join=None), self.network.node()
        self.network.world.peers[-2].near = [self.founder.address]
        self.network.result(discovered.join_network())
        self.network.advance(5)
        self.admit("phone")
        for server, warnings in (discovered, 1), (self.founder, 0):
            TunnelServerEndpoint(server, "ssh", allow=[laptop.id]).listen(factory := Factory.forProtocol(Recorder))
            with capturedLogs() as events:
                for _ in range(2):
                    self.network.result(TunnelClientEndpoint(laptop, server.id, "ssh").connect(factory))
            self.assertEqual(sum("still admit expelled" in formatEvent(each) for each in events), warnings)


class ServerTests(TunnelTestCase):
    def test_refused_peer_is_logged_once_and_only_for_an_existing_tunnel(self):
        with capturedLogs() as events:
            for name in "test", "test", "none":
                self.assertRaises(TunnelRefused, self.network.result, self.endpoint(name, self.cat).connect(Factory()))
        refusals = [line for line in map(formatEvent, events) if "Refused" in line]
        self.assertEqual(refusals, [f"Refused the peer {self.cat.id}, which the tunnel test does not allow."])

    def test_connection_resumes_after_its_port_has_stopped_listening(self):
        client, server = self.pair()
        self.port.stopListening()
        internals_of(self.bob).trunks.pool.trunk_to(self.ann.id).close()
        client.transport.write(b"moved")
        self.network.advance(3)
        self.assertEqual((server.data, server.end), (b"moved", None))

    def test_core_knows_which_trunks_have_connections(self):
        client, transfers = self.connect(), self.ann.shell.core.transfers
        [link] = transfers._trunks
        self.assertTrue(transfers.has_connections(self.bob.id, link))
        client.transport.abortConnection()
        self.network.advance(1)
        self.assertFalse(transfers.has_connections(self.bob.id, link))

    def test_request_trunks_with_connections_are_never_evicted_but_limited(self):
        trunks = internals_of(self.ann).trunks._request_trunks
        for number in range(MAX_BUSY_TRUNKS_PER_PEER):
            trunks._accept(self.bob.id, number)
            trunks.wires[self.bob.id, number, False].trunk.tunnel_count = 1
        self.assertRaises(AskError, trunks._accept, self.bob.id, 99)
        self.assertEqual(len(trunks.wires), MAX_BUSY_TRUNKS_PER_PEER)
