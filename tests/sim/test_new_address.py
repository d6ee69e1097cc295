"""A link that has died with a NAT router's public address closes soon, although a newer link to its peer is busy."""

from itertools import product

from twisted.internet.protocol import Factory
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.tunnels.case import Recorder
from tests.scale import sized
from tests.sim.group_hosts import HostWorld
from twisted_p2p import LAN, TunnelClientEndpoint, TunnelServerEndpoint
from twisted_p2p.sim.nat_routers import NatPortPolicy


class BusyTrunkTests(SynchronousTestCase):
    def start(self, nat, is_server_public, seed):
        self.world = HostWorld(seed, LAN, network="p2p", at_home=1.0)
        self.world.routers.usual = nat
        relay, home, self.laptop = self.world.launch(3)
        self.server = relay if is_server_public else home
        for host in self.laptop, self.server:
            host.node.on_direct(lambda request: request.value)
        self.ends = ()
        self.world.run(30)

    def renumber(self):
        """Give the laptop's router a new public address, which silently ends its connections."""
        for connection in self.laptop.connections.values():
            for pipe in connection.ends:
                pipe.closed = True
        self.world.routers.public_ips[self.laptop] = "99.1.1.1"

    def open_tunnel(self):
        self.ends = client, server = Recorder(), Recorder()
        served = TunnelServerEndpoint(self.server.node, "db", allow={self.laptop.peer}.__contains__)
        served.listen(Factory.forProtocol(lambda: server))
        TunnelClientEndpoint(self.laptop.node, self.server.peer, "db").connect(Factory.forProtocol(lambda: client))

    def seconds_until_responses(self):
        """Keep the tunnel busy, and send requests in both directions until each peer has received a response."""
        began, answered = self.world.now, set()
        while len(answered) < 2 and self.world.now < began + 140:
            for end in self.ends:
                if end.transport:
                    end.transport.write(bytes(8_000))
            self.world.run(1)
            for caller, callee in (self.laptop, self.server), (self.server, self.laptop):
                caller.node.ask(callee.peer, caller.name, timeout=1).addCallbacks(answered.add, lambda failure: None)
        return self.world.now - began

    def test_requests_succeed_within_12_s_although_a_new_trunk_is_busy(self):
        cases = product((NatPortPolicy.KEEPS, NatPortPolicy.DRAWS), (True, False), range(4))
        for case in sized([(NatPortPolicy.KEEPS, True, 0)], [*cases]):
            self.start(*case)
            self.seconds_until_responses()
            self.world.run(5)
            self.renumber()
            self.open_tunnel()  # Its trunk opens before the next PING of the dead link.
            self.assertLessEqual(self.seconds_until_responses(), 12, case)
            self.assertTrue(all(end.data for end in self.ends), case)
