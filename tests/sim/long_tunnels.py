"""The paths of tunnel connections between peers behind NAT."""

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.protocol import Factory
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.tunnels.case import Recorder
from tests.sim import long_groups
from twisted_p2p import TunnelClientEndpoint, TunnelServerEndpoint
from twisted_p2p.core.queries import relay_circuit_count
from twisted_p2p.core.trunks.pool import UPGRADE_INTERVAL
from twisted_p2p.sim.nat_routers import NatPortPolicy


class PathTests(SynchronousTestCase):
    build, join, wait = (getattr(long_groups.TrunkScenarioTests, name) for name in ("build", "join", "wait"))

    def start(self, nat):
        self.relay, self.ann, self.bob = self.build(3, nat=nat)

    def connect(self, serving=None, connecting=None):
        """Return the protocols of both ends, and the path."""
        serving, connecting = serving or self.ann, connecting or self.bob
        client, server, ports = Recorder(), Recorder(), []
        endpoint = TunnelServerEndpoint(serving.node, "db", allow=[connecting.peer])
        endpoint.listen(Factory.forProtocol(lambda: server)).addCallback(ports.append)
        TunnelClientEndpoint(connecting.node, serving.peer, "db").connect(Factory.forProtocol(lambda: client))
        self.wait(lambda: client.transport, 10)
        ports[0].stopListening()
        return client, server, client.transport._channel.path

    def test_tunnel_punches_before_its_nat_is_known_to_allow_that_but_a_group_does_not_wait(self):
        for is_tunnel in True, False:
            self.start(NatPortPolicy.KEEPS)
            for host in self.ann, self.bob:
                host.core.punching._failures = 10
            if is_tunnel:
                self.connect()
            else:
                self.join([self.ann, self.bob], "video")
                self.wait(lambda: self.bob.trunks, 10)
            self.assertEqual({trunk.is_relayed for trunk in self.bob.trunks.values()}, {not is_tunnel})

    def test_public_peer_reaches_a_server_behind_nat_without_a_relay(self):
        self.start(NatPortPolicy.DRAWS)
        self.assertEqual(self.connect(self.ann, self.relay)[2], "direct")

    def test_relayed_connection_moves_to_a_direct_trunk_and_frees_its_circuit(self):
        self.start(NatPortPolicy.DRAWS)
        client, server, path = self.connect()
        self.world.routers.usual = NatPortPolicy.KEEPS
        self.wait(lambda: len(self.bob.trunks) == 2, 4 * UPGRADE_INTERVAL)
        self.world.run(10)
        self.assertEqual(
            (path, client.transport._channel.path, relay_circuit_count(self.relay.core)), ("relayed", "direct", 0)
        )
        client.transport.write(b"still open")
        client.transport.loseConnection()
        self.world.run(10)
        self.assertEqual(
            (server.data, server.end, relay_circuit_count(self.relay.core)), (b"still open", ConnectionDone, 0)
        )

    def test_lasting_loss_of_the_relay_is_a_reset(self):
        self.start(NatPortPolicy.DRAWS)
        client, server, _ = self.connect()
        self.relay.kill()
        self.world.run(120)
        self.assertEqual((client.end, server.end), (None, None))
        self.world.run(15)
        self.assertEqual((client.end, server.end), (ConnectionLost, ConnectionLost))
