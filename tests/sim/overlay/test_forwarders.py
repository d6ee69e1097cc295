"""Tests for peers that are reached at another address than the one that they advertise."""

from functools import partial
from itertools import permutations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Dial, Kind, RequestReceived
from twisted_p2p.core.ip_ranges import is_this_machine
from twisted_p2p.core.status_snapshot import state_of
from twisted_p2p.sim.nat_routers import NatRouters
from twisted_p2p.sim.peer import Address, SimPeer
from twisted_p2p.sim.world import World

PUBLIC = "30.0.0.1"


@attrs.define(eq=False)
class ForwardingRouters(NatRouters):
    """Routers whose `forwarded` gives the addresses that both ends of the next connection observe."""

    forwarded: dict[SimPeer, str] = attrs.field(factory=dict)

    def observed_ip(self, peer: SimPeer, by: SimPeer) -> str:
        return self.forwarded.pop(peer, "") or super().observed_ip(peer, by)


class ForwardingWorld(World):
    """A world with TCP forwarders, in which a loopback address leads only to the dialler's own machine."""

    routers: ForwardingRouters

    def __init__(self) -> None:
        super().__init__()
        self.routers = ForwardingRouters()
        self.forwarders: dict[Address, tuple[SimPeer, str]] = {}
        """The target of each forwarder, and the source address that it observes; "" for the dialler's."""
        self.blocked: set[Address] = set()
        self.same_machine: set[SimPeer] = set()

    def dial(self, peer: SimPeer, action: Dial) -> None:
        address = action.host, action.port
        target, source = self.forwarders.get(address, (None, ""))
        is_remote = is_this_machine(action.host) and not {peer, self.listening.get(address)} <= self.same_machine

        def connect() -> None:
            if target is not None and target.running:
                self.routers.forwarded = {target: action.host, peer: source}
                self._connect(peer, target, action)
            else:
                peer.do(lambda now: peer.core.dial_failed(action.dial, now))

        if target is not None or is_remote:
            self.callLater(self.delay(), connect)
        elif address in self.blocked:
            self.callLater(action.timeout, connect)
        else:
            super().dial(peer, action)


def answer(peer: SimPeer, asked: RequestReceived) -> None:
    peer.run(lambda core, now: core.answer(asked.peer, asked.number, asked.value, "", now))


def probe(peer: SimPeer, target: SimPeer) -> None:
    """Make `peer` dial `target`, as it would for a group or a file."""
    record = peer.core.membership.entries[target.peer].record
    peer.run(lambda core, now: core._run_turn(now, core.detection._probe, record))


class ForwarderTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.world = ForwardingWorld()

    def serve(self, advertised: Address, entry: Address, source: str = "") -> SimPeer:
        """Start a genesis that other peers reach only at `entry`."""
        server = self.world.genesis(address=advertised)
        self.world.blocked.add(advertised)
        self.world.forwarders[entry], self.entry = (server, source), entry
        return server

    def join(self, address: Address | None = None, home: str = "") -> SimPeer:
        peer = self.world.add(address=address, home=home)
        peer.start()
        peer.join([self.entry])
        self.world.run(1)
        return peer

    def join_from_two_homes(self) -> list[SimPeer]:
        return [self.join(home=f"20.0.{number}.1") for number in (1, 2)]

    def assert_network_works(self) -> None:
        """Check that all peers can ask each other and dial the server, and that none was reported as failed."""
        world, server = self.world, self.world.peers[0]
        world.run(40)
        for asker, asked in permutations(world.running, 2):
            asked.on_asked = partial(answer, asked)
            asker.ask(asked.peer, 10)
        world.run(10)
        for peer in world.running:
            faults = [outcome.fault for [outcome] in peer.request_results.values()]
            self.assertEqual(faults, [None] * (len(world.running) - 1), peer)
            self.assertEqual([change for change in peer.changes if change.kind is Kind.FAILED], [])
            if peer is not server:
                self.assert_probe_reaches(peer, server)

    def assert_probe_reaches(self, peer: SimPeer, server: SimPeer) -> None:
        known = set(peer.core.links.by_id)
        probe(peer, server)

        def is_reached() -> bool:
            return any(n not in known and link.peer == server.peer for n, link in peer.core.links.by_id.items())

        self.assertTrue(self.world.run_until(is_reached, 1), peer)

    def test_peer_that_responds_at_the_address_of_another_peer_gets_no_working_address(self) -> None:
        first = self.world.genesis()
        second, third = self.world.newcomer(), self.world.newcomer()
        self.world.run(1)
        self.world.forwarders[second.address] = third, ""
        self.world.blocked.add(third.address)
        probe(first, second)
        self.world.run(0.1)
        self.assertEqual(first.core.membership.live_peers.working, {})

    def test_published_container_port_serves_clients_behind_nat(self) -> None:
        server = self.serve(("172.17.0.2", 5050), (PUBLIC, 5050))
        self.join_from_two_homes()
        self.assert_network_works()
        state = state_of(server.core)
        self.assertEqual((state.is_reached, state.other_address), (False, (PUBLIC, 5050)))
        self.assertEqual(server.core.reachable(3), [("172.17.0.2", 5050), (PUBLIC, 5050)], "an invitation has both")
        self.assertEqual(server.core.membership.own.ip_addr, "172.17.0.2")

    def test_container_with_another_outer_port_never_advertises_a_port_that_was_not_dialled(self) -> None:
        server = self.serve(("172.17.0.2", 5050), (PUBLIC, 8000))
        self.join(("30.1.0.1", 5050))
        self.join_from_two_homes()
        self.assert_network_works()
        self.assertNotIn(Kind.REACHABLE, [change.kind for change in server.changes])
        self.assertEqual(server.core.membership.own.ip_addr, "172.17.0.2")

    def test_forwarder_that_hides_the_source_address_serves_clients_behind_nat(self) -> None:
        server = self.serve((PUBLIC, 5050), (PUBLIC, 443), source=PUBLIC)
        self.join_from_two_homes()
        self.assert_network_works()
        self.assertEqual(state_of(server.core).other_address, (PUBLIC, 443))

    def test_tunnelled_peers_reach_each_other_through_their_relay(self) -> None:
        """Two of them share a machine, and so connect to each other, which must not count as reachability."""
        server = self.serve(("127.0.0.1", 5050), ("127.0.0.1", 6000), source="127.0.0.1")
        self.world.same_machine = {self.join(("127.0.0.1", port)) for port in (5051, 5052)}
        self.join(("127.0.0.1", 5053))
        self.assert_network_works()
        self.assertIsNone(state_of(server.core).other_address)

    def test_peer_with_a_public_address_uses_its_tunnel_again(self) -> None:
        self.serve((PUBLIC, 5050), ("127.0.0.1", 6000), source="127.0.0.1")
        self.join(("30.1.0.1", 5050))
        self.assert_network_works()

    def test_working_address_survives_a_restart_without_seeds(self) -> None:
        server = self.serve(("172.17.0.2", 5050), (PUBLIC, 5050))
        client = self.join(home="20.0.1.1")
        client.kill()
        client.forget_seeds()
        client.restart()
        self.world.run(3)
        self.assertIn(server.peer, client.core.overlay.active)

    def test_load_balancer_is_not_used_for_a_peer_whose_advertised_address_works(self) -> None:
        server = self.serve((PUBLIC, 5050), ("30.9.0.1", 5050))
        self.world.blocked.clear()
        client = self.join(home="20.0.1.1")
        self.world.forwarders[self.entry] = self.world.newcomer(address=("30.1.0.1", 5050)), ""
        self.world.run(1)
        self.assert_probe_reaches(client, server)
        state = state_of(server.core)
        self.assertEqual((state.is_reached, state.other_address), (True, None))

    def test_advertised_address_is_used_once_it_works_and_the_forwarder_does_not(self) -> None:
        server = self.serve((PUBLIC, 5050), (PUBLIC, 443))
        client = self.join(home="20.0.1.1")
        self.world.run(10)
        self.world.blocked.clear()
        self.world.forwarders.clear()
        probe(client, server)
        self.world.run(1)
        self.assert_probe_reaches(client, server)

    def test_neighbour_that_answers_is_not_declared_failed_although_no_dial_reaches_it(self) -> None:
        server = self.serve((PUBLIC, 5050), (PUBLIC, 443))
        client = self.join(home="20.0.1.1")
        self.world.forwarders.clear()
        for _ in range(10):
            probe(client, server)
            self.world.run(6)
        self.assertNotIn(Kind.FAILED, [change.kind for change in client.changes])

    def test_crashed_server_is_still_declared_failed(self) -> None:
        server = self.serve(("172.17.0.2", 5050), (PUBLIC, 5050))
        client = self.join(home="20.0.1.1")
        server.kill()
        self.assertTrue(self.world.run_until(lambda: client.core.membership.has_failed(server.peer), 30))

    def test_crashed_server_behind_nat_is_declared_failed_although_no_witness_can_dial_it(self) -> None:
        server = self.serve(("172.17.0.2", 5050), (PUBLIC, 5050))
        relay = self.join(("30.1.0.1", 5050))
        self.entry = "30.1.0.1", 5050
        self.join(home="20.0.1.1")
        self.world.run(10)
        self.assertTrue(server.core.membership.reachability.has_relay(relay.peer))
        server.kill()
        self.assertTrue(self.world.run_until(lambda: relay.core.membership.has_failed(server.peer), 30))

    def test_neighbour_that_answers_refutes_a_claim_without_being_reported_as_failed(self) -> None:
        server = self.serve((PUBLIC, 5050), (PUBLIC, 443))
        neighbour = self.join(("30.1.0.1", 5050))
        self.entry = "30.1.0.1", 5050
        accuser = self.join(home="20.0.1.1")
        self.world.run_until(lambda: accuser.core.membership.is_alive(server.peer), 10)
        accuser.run(lambda core, now: core._run_turn(now, core.membership.accuse, server.peer))
        self.world.run(0.5)
        self.assertNotIn(Kind.FAILED, [change.kind for change in neighbour.changes])
        self.assertEqual(server.core.turn.counts["refuted"], 1)
        self.assertTrue(accuser.core.membership.is_alive(server.peer))
