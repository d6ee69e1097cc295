"""A trunk learns whether the remote peer has closed its socket, through TLS and through a relay."""

import errno
from functools import partial

from twisted.internet.error import ConnectError, ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net
from twisted_p2p.core.actions import Dial
from twisted_p2p.core.directory.reachability_format import behind_nat
from twisted_p2p.core.overlay.reachability_check import ReachabilityMonitor
from twisted_p2p.core.trunks.pool import TrunkPool
from twisted_p2p.net import link
from twisted_p2p.net.groups import attach_trunk
from twisted_p2p.net.tls import record_write_result


def inner_factory(protocol):
    while hasattr(protocol, "wrappedProtocol") or hasattr(protocol, "_wrappedProtocol"):
        protocol = getattr(protocol, "wrappedProtocol", None) or protocol._wrappedProtocol
    return protocol.factory


class TrunkEndingTests(SynchronousTestCase):
    def start(self, is_relayed=False):
        """Return the dialler's end of a new trunk."""
        self.patch(ReachabilityMonitor, "_is_from_outside", lambda reach, link: False)
        self.net = net = Net()
        services = [net.service(5050 + number, plaintext=False) for number in range(2 + is_relayed)]
        for service in services:
            service.start()
            service.join([("127.0.0.1", 5050)] if service is not services[0] else [], genesis=service is services[0])
            net.run(3)
        self.remote, self.local = services[-2:]
        pools = [TrunkPool(net.reactor, each.peer, print, print) for each in services[-2:]]
        for service, pool in zip(services[-2:], pools, strict=True):
            service.connections.on_trunk = partial(attach_trunk, pool)
            if is_relayed:
                service.core.membership.set_reachability(behind_nat([services[0].peer]), service.address)
        if is_relayed:
            self.local.connections.links[self.local.core.overlay.active[self.remote.peer].id].hang_up(abort=False)
            net.run(5)
        self.local.run(lambda core, now: core.open_trunk(self.remote.peer, now, False))
        net.run(2)
        trunk = pools[1].trunk_to(self.remote.peer)
        self.assertEqual(trunk.is_relayed, is_relayed)
        return trunk

    def end_socket(self, owner, error, at_other_end=False):
        """End the newest connection of a peer at one of its ends."""
        factories = [each.factory for each in owner.connections.links.values()]
        ends = [(wire, way) for wire in self.net.wires for way in (0, 1) if not wire.lost[way]]
        wire, way = [(wire, way) for wire, way in ends if inner_factory(wire.protocols[way]) in factories][-1]
        wire.cut = wire.lost[way ^ at_other_end] = True
        wire.protocols[way ^ at_other_end].connectionLost(Failure(error()))
        self.net.run(0.1)

    def test_only_an_end_of_file_shows_that_the_remote_peer_has_closed(self):
        for error in ConnectionDone, ConnectionLost, ConnectionAborted:
            trunk = self.start()
            self.end_socket(self.local, error)
            self.assertEqual((trunk.is_closed, trunk.abandoned_at is not None), (True, error is ConnectionDone))

    def test_end_of_file_after_a_failed_direct_write_may_have_been_a_reset(self):
        trunk = self.start()
        for each in self.local.connections.links.values():
            record_write_result(each.transport.transport, ConnectionLost())
        self.end_socket(self.local, ConnectionDone)
        self.assertEqual((trunk.is_closed, trunk.abandoned_at), (True, None))

    def test_reset_on_this_machine_comes_from_the_remote_peer_but_an_abort_does_not(self):
        self.patch(link, "is_this_machine", lambda host: True)
        for error in ConnectionLost, ConnectionAborted:
            trunk = self.start()
            self.end_socket(self.local, error)
            self.assertEqual((trunk.is_closed, trunk.abandoned_at is not None), (True, error is ConnectionLost))

    def test_relay_passes_on_whether_the_remote_peer_has_closed(self):
        for error in ConnectionDone, ConnectionLost:
            trunk = self.start(is_relayed=True)
            self.end_socket(self.remote, error, at_other_end=True)
            self.assertEqual((trunk.is_closed, trunk.abandoned_at is not None), (True, error is ConnectionDone))

    def test_relay_keeps_reading_after_a_failure_so_that_no_reset_discards_its_last_data(self):
        self.start(is_relayed=True)
        self.end_socket(self.remote, ConnectionLost, at_other_end=True)
        self.assertEqual(sum(each.is_half_closed for wire in self.net.wires for each in wire.transports), 1)

    def test_end_of_the_relay_is_no_close_by_the_remote_peer(self):
        trunk = self.start(is_relayed=True)
        self.end_socket(self.local, ConnectionDone)
        self.assertEqual((trunk.is_closed, trunk.abandoned_at), (True, None))

    def test_accepted_dial_ends_an_earlier_refusal(self):
        self.start()
        connections, address = self.local.connections, ("127.0.0.1", 5050)
        connections._dial_errors.record_failure(Failure(ConnectError(errno.ECONNREFUSED)), Dial(0, *address, 5.0))
        self.assertTrue(connections.was_refused(address))
        self.local.run(lambda core, now: core.open_trunk(self.remote.peer, now, False))
        self.net.run(1)
        self.assertFalse(connections.was_refused(address))
